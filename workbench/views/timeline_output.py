"""A timeline as the output of a notebook cell. It holds its data, its script and a picture, and needs no kernel."""

from __future__ import annotations

import base64
import hashlib
import json
import math
from bisect import bisect_right
from functools import cache
from numbers import Real
from typing import Any

import xarray as xr
from markupsafe import Markup

from workbench.analysis.tables import tables_of
from workbench.errors import ConfigError
from workbench.views import markup
from workbench.views.sharing.run_file import amid_worst_fault, build_redactor, thinning_of
from workbench.views.timeline import TimelineData, timeline_data, timeline_html
from workbench.views.timeline.embedding import FOLDER, timeline_css, timeline_script
from workbench.views.timeline.explanation import explain_merge
from workbench.views.timeline.picture import reasons_at, timeline_png
from workbench.views.timeline.tracks import TIME_DECIMALS, run_span

DATA_BYTES_MAX = 600_000
"""Most data in one output, as a notebook stores them. With script and picture, the output stays below 1 MB."""
DETAILS: tuple[dict[str, Any], ...] = (
    {"merges_max": 1500, "steps_max": 8000, "explained": 500},
    {"merges_max": 600, "steps_max": 2000, "explained": 100},
    {"merges_max": 200, "steps_max": 0, "explained": 10},
)
"""Limits of `timeline_data`, which are tried in turn until the data fit."""
NARROWINGS_MAX = 8
MARK = 'class="wb-timeline"'
"""The text by which the HTML of such an output is recognised."""


class TimelineOutput:
    """The timeline of a tape as a notebook shows it; made by ``tape.wb.show()``, which describes the arguments.

    ``above`` is HTML that stands before the timeline.
    """

    def __init__(
        self,
        tape: xr.DataTree,
        start_s: float | None = None,
        end_s: float | None = None,
        *,
        time_s: float | None = None,
        above: str = "",
    ) -> None:
        window = _checked_window(tape, start_s, end_s, time_s)
        data = _data_that_fit(tape, window, time_s)
        self._cursor_s = _opening_time_s(data) if time_s is None else round(float(time_s), TIME_DECIMALS)
        merges = data["merges"]
        row = bisect_right(merges["t"], self._cursor_s) - 1
        if row >= 0 and not data["why_unexplained"]:  # the picture shows no other reasons than these
            merges["why"][row] = explain_merge(tape, merges["number"][row])
        left_out = [thinning_of(data)]
        if data["window"][1] - data["window"][0] < 0.9 * (window[1] - window[0]):
            left_out.append("{:,.1f} to {:,.1f} s is the only range shown".format(*data["window"]))
        self._thinned = "; ".join(filter(None, left_out))
        # A notebook is passed on just as a shared file is.
        self._data: TimelineData = build_redactor(tape).data(data | {"thinned": ""})
        self._png = base64.b64encode(timeline_png(self._data, self._cursor_s)).decode()
        self._above = above

    def __repr__(self) -> str:
        title, *sentences = reasons_at(self._data, self._cursor_s)
        start_s, end_s = self._data["window"]
        return " ".join([f"Timeline from {start_s:,.1f} to {end_s:,.1f} s. {title}.", *sentences])

    def _repr_html_(self) -> str:
        tag, script = _element()
        thinned = f"{self._thinned}. For full detail, show a range: tape.wb.show(start_s, end_s)."
        output = markup.html(
            '{above}<div {mark} style="width:100%"><div class="wb-timeline-picture">'
            '<img style="max-width:100%" alt="{alt}" src="data:image/png;base64,{png}"></div>'
            "{data}<{tag}></{tag}>{thinned}<script>{script}</script></div>",
            above=Markup(self._above),
            mark=Markup(MARK),
            alt=repr(self),
            png=self._png,
            data=timeline_html(self._data, cursor_s=self._cursor_s),
            tag=tag,
            thinned=markup.note(thinned) if self._thinned else "",
            script=script,
        )
        return str(output)

    def _repr_mimebundle_(self, include: Any = None, exclude: Any = None) -> dict[str, str]:
        # The picture is there twice: some viewers strip the scripts from HTML, and others show no HTML at all.
        return {"text/html": self._repr_html_(), "image/png": self._png}


@cache
def _element() -> tuple[str, Markup]:
    """Return the tag of the element that draws a timeline, and the script that defines it.

    The tag names the version of the script, since one page may show outputs of several releases.
    """
    script = timeline_script() + (FOLDER / "output.js").read_text(encoding="utf-8")
    css = timeline_css()
    tag = f"wb-timeline-{hashlib.sha256((script + css).encode()).hexdigest()[:8]}"
    return tag, Markup(f'(() => {{\n{script}\ndefineOutput("{tag}", {json.dumps(css)});\n}})();')


def _checked_window(tape: xr.DataTree, start_s: Any, end_s: Any, time_s: Any) -> tuple[float, float]:
    """Return the part of the run that was asked for [s]. Raises ConfigError: it is empty, or lacks the cursor."""
    for name, value in (("start_s", start_s), ("end_s", end_s), ("time_s", time_s)):
        if value is not None and not (isinstance(value, Real) and math.isfinite(value)):
            raise ConfigError(f"{name} = {value!r:.40}; allowed: a number of seconds")
    first_s, last_s = run_span(tables_of(tape))
    low = first_s if start_s is None else max(float(start_s), first_s)
    high = last_s if end_s is None else min(float(end_s), last_s)
    if low >= high:
        raise ConfigError(f"start_s = {start_s}, end_s = {end_s}; allowed: a part of 0 to {last_s:g} s, in order")
    if time_s is not None and not low <= time_s <= high:
        raise ConfigError(f"time_s = {time_s}; allowed: {low:g} to {high:g} s")
    return low, high


def _data_that_fit(tape: xr.DataTree, window: tuple[float, float], time_s: float | None) -> TimelineData:
    """Return the most detailed data of at most `DATA_BYTES_MAX`."""
    for limits in DETAILS:
        data = timeline_data(tape, *window, around_s=time_s, **limits)
        if _stored_bytes(data) <= DATA_BYTES_MAX:
            return data
    # Faults are never thinned, so of a storm with thousands only the part around the cursor fits.
    cursor_s = _opening_time_s(data) if time_s is None else time_s
    for _ in range(NARROWINGS_MAX):
        window = (window[0] + cursor_s) / 2, (window[1] + cursor_s) / 2
        data = timeline_data(tape, *window, around_s=cursor_s, **DETAILS[-1])
        if _stored_bytes(data) <= DATA_BYTES_MAX:
            break
    return data


def _stored_bytes(data: TimelineData) -> int:
    return len(json.dumps(timeline_html(data)))


def _opening_time_s(data: TimelineData) -> float:
    """Return the time of a merge during the longest absence, else of the one in the middle of the window [s]."""
    start_s, end_s = data["window"]
    amid_s = amid_worst_fault(data)
    if amid_s is not None and start_s <= amid_s <= end_s:
        return amid_s
    inside = [time_s for time_s in data["merges"]["t"] if start_s <= time_s <= end_s]
    return inside[len(inside) // 2] if inside else start_s
