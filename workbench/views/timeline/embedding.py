"""A timeline in HTML that needs no server and no network."""

import json
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from markupsafe import Markup

from workbench.views.markup import html
from workbench.views.palette import QUIET, THEMES
from workbench.views.timeline.model import HEAT_MAP_FROM, TimelineData, WhatIfLine

FOLDER = Path(__file__).parent
SCRIPTS = ("scales", "tracks", "staleness", "lanes", "why", "effect", "interventions", "logged", "input", "timeline")
WHAT_IF = {"light": "#8250df", "dark": "#c4a3ff"}
"""Colour of a what-if, which no learner has."""
FAULT = {"light": "#cf222e", "dark": "#ff7b72"}
"""Colour of a fault, by theme."""


def timeline_script() -> str:
    """Return the script that defines ``createTimeline(element, options)``."""
    palettes = {
        name: {**theme._asdict(), "quiet": QUIET[name], "whatIf": WHAT_IF[name], "fault": FAULT[name]}
        for name, theme in THEMES.items()
    }
    constants = f"const PALETTES = {json.dumps(palettes)}, HEAT_MAP_FROM = {HEAT_MAP_FROM};\n"
    return constants + "".join((FOLDER / f"{name}.js").read_text(encoding="utf-8") for name in SCRIPTS)


def timeline_css() -> str:
    return (FOLDER / "timeline.css").read_text(encoding="utf-8")


def timeline_assets() -> Markup:
    """Return style and script for all timelines of a page; they stand once, after the last `timeline_html`."""
    script = f"(() => {{\n{timeline_script()}\nmountTimelines(document);\n}})();"
    css = Markup(timeline_css())
    return html(t"<style>{css}</style><script>{Markup(script)}</script>")


def timeline_html(
    data: TimelineData,
    *,
    what_ifs: Sequence[WhatIfLine] = (),
    cursor_s: float | None = None,
    view: tuple[float, float] | None = None,
    learner: int = -1,
    play: bool = False,
) -> Markup:
    """Return the element of one timeline, with its data.

    Parameters
    ----------
    data : TimelineData
    what_ifs : sequence of WhatIfLine
        Computed beforehand; the first is drawn as a second line. Effects are part of the data.
    cursor_s : float, optional
        By default the first merge that lacks a learner.
    view : (float, float), optional
        The part that is shown at first [s]; by default the window of the data.
    learner : int
        The chosen learner, -1 for none.
    play : bool
        Whether it plays at once.

    Returns
    -------
    markupsafe.Markup
        An element that the script of `timeline_assets` turns into the timeline.
    """
    state = {
        "data": data,
        "what_ifs": list(what_ifs),
        "cursor_s": cursor_s,
        "view": view,
        "learner": learner,
        "playing": play,
    }
    # Without a literal "<", no text of a user can end the element.
    text = json.dumps(state, separators=(",", ":"), allow_nan=False).replace("<", "\\u003c")
    return html(t'<div data-timeline><script type="application/json">{Markup(text)}</script></div>')


def timeline_page(data: TimelineData, title: str, **options: Any) -> str:
    """Return a whole page with one timeline, light or dark as the system is; ``options`` are of `timeline_html`."""
    return html(
        t'<!doctype html><html lang="en"><head><meta charset="utf-8">'
        t'<meta name="viewport" content="width=device-width"><link rel="icon" href="data:,"><title>{title}</title>'
        t"<style>:root {{ color-scheme: light; font-family: system-ui, sans-serif; }} "
        t"@media (prefers-color-scheme: dark) {{ :root {{ color-scheme: dark; }} }} "
        t"h1 {{ font-size: 20px; }}</style></head><body><main>"
        t"<h1>{title}</h1>{timeline_html(data, **options)}</main>{timeline_assets()}</body></html>"
    )
