"""The frame of a shared file and its building blocks. The file may load nothing: its policy forbids every request."""

import json
import re
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple

from markupsafe import Markup

from workbench.views.markup import html, join
from workbench.views.page_parts import PARTS_CSS, variables_css
from workbench.views.palette import LIGHT
from workbench.views.timeline import timeline_assets, timeline_html

HERE = Path(__file__).parent
POLICY = "default-src 'none'; style-src 'unsafe-inline'; script-src 'unsafe-inline'; img-src data:"
"""Content security policy of the file."""
FIGURE_SIZE: dict[str, Any] = {"width": 620, "height": 250}
"""Size of a figure [pixels]; two stand in a row."""
THEMED_COLOURS = {LIGHT.ground: "card", LIGHT.text: "text", LIGHT.grid: "hair"}
"""Colours of a figure that follow the reader's theme, with their CSS variables."""
FOOTER = html(
    t"<footer>Written by <code>workbench share</code>. This file works offline. Paths, URLs, keys, error messages and "
    t"the code of custom parts are left out.</footer>"
)


def document(title: str, parts: Iterable[str], kind: str = "shared") -> str:
    """Return a whole HTML file, with its styles and scripts inlined.

    Parameters
    ----------
    title
        The title of the browser's tab.
    parts
        The content, as text or `Markup`.
    kind
        The CSS class of the body.
    """
    style = Markup(variables_css() + PARTS_CSS) + _read_asset("document.css")
    theme_script = _read_asset("theme.js")
    tabs_script = _read_asset("tabs.js")
    body = join(parts, "\n")
    page = html(t"""<!DOCTYPE html>
<html lang="en">
<head>
<meta charset="utf-8">
<meta http-equiv="Content-Security-Policy" content="{POLICY}">
<meta name="viewport" content="width=device-width, initial-scale=1">
<title>{title}</title>
<link rel="icon" href="data:,">
<style>
{style}
</style>
<script>
{theme_script}
</script>
</head>
<body class="{kind}">
<main>
{body}
</main>
{timeline_assets()}
<script>
{tabs_script}
</script>
</body>
</html>
""")
    return str(page)


def _read_asset(name: str) -> Markup:
    return Markup((HERE / name).read_text(encoding="utf-8"))


def card(title: str, *parts: str) -> Markup:
    """Return a card, without a heading if ``title`` is ""; nothing if all its parts are empty."""
    if not any(parts):
        return Markup()
    content = join(parts)
    if title:
        content = html(t"<h2>{title}</h2>") + content
    return html(t'<section class="card">{content}</section>')


def columns(*parts: str) -> Markup:
    """Return parts side by side; nothing if all are empty."""
    content = join(parts)
    return html(t'<div class="columns">{content}</div>') if content else Markup()


def note_html(note: str) -> Markup:
    """Return the author's note to the reader; nothing if it is empty."""
    return html(t'<p class="note">{note}</p>') if note else Markup()


def remark(text: str) -> Markup:
    """Return a side remark; nothing if it is empty."""
    return html(t'<p class="remark">{text}</p>') if text else Markup()


def definitions(rows: Iterable[tuple[str, str]]) -> Markup:
    """Return names with their values, one a line; nothing if there are none."""
    items = join(html(t"<dt>{name}</dt><dd>{value}</dd>") for name, value in rows)
    return html(t"<dl>{items}</dl>") if items else Markup()


class TimelineTab(NamedTuple):
    """One of several runs or scenes that take turns in a timeline.

    Attributes
    ----------
    name : str
        The words on the tab.
    text : str
        Text or `Markup` that stands above the timeline.
    state : mapping
        The argument of the timeline's ``update`` in the browser. It has at least ``data``.
    """

    name: str
    text: str
    state: Mapping[str, Any]


def tabbed_timeline(label: str, tabs: Sequence[TimelineTab]) -> Markup:
    """Return one timeline below a row of tabs, with the first open. ``label`` names the row for screen readers."""
    buttons = join(html(t'<button type="button" role="tab">{tab.name}</button>') for tab in tabs)
    texts = join(html(t'<div class="tab-text" hidden>{tab.text}</div>') for tab in tabs)
    # Without a literal "<", no text of a user can end the element.
    states = json.dumps([tab.state for tab in tabs], separators=(",", ":"), allow_nan=False).replace("<", "\\u003c")
    timeline = timeline_html(tabs[0].state["data"])
    return html(
        t'<div class="tabbed"><div class="tabs" role="tablist" aria-label="{label}">{buttons}</div>'
        t'<div role="tabpanel"><div class="tab-texts">{texts}</div>{timeline}</div>'
        t'<script type="application/json">{Markup(states)}</script></div>'
    )


def figure_html(figure: Any, caption: str) -> Markup:
    """Return a figure of `workbench.views` in the light theme as inline SVG that follows the reader's theme."""
    from workbench.views import static

    labelled_tag = html(t'<svg role="img" aria-label="{caption}"')
    svg = static.svg_text(figure).replace('<svg role="img"', labelled_tag, 1)
    for colour, variable in THEMED_COLOURS.items():
        svg = re.sub(rf'(style="[^"]*?(?:fill|stroke): ){colour}', rf"\1var(--wb-{variable})", svg)
    return html(t"<figure>{Markup(svg)}<figcaption>{caption}</figcaption></figure>")
