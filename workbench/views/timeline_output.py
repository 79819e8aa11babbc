"""A timeline as the output of a notebook cell. It holds its data, its script and a picture, and needs no kernel."""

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
from workbench.views.sharing.run_file import build_redactor, describe_thinning, find_worst_fault_time_s
from workbench.views.timeline import TimelineData, timeline_data, timeline_html
from workbench.views.timeline.embedding import FOLDER, timeline_css, timeline_script
from workbench.views.timeline.explanation import explain_merge
from workbench.views.timeline.model import TIME_DECIMALS, Window
from workbench.views.timeline.picture import reasons_at, timeline_png
from workbench.views.timeline.tracks import run_span

DATA_BYTES_MAX = 600_000
"""Most data in one output, as a notebook stores them. With script and picture, the output stays below 1 MB."""
DETAILS: tuple[dict[str, Any], ...] = (
    {"merges_max": 1500, "steps_max": 8000, "explained": 500},
    {"merges_max": 600, "steps_max": 2000, "explained": 100},
    {"merges_max": 200, "steps_max": 0, "explained": 10},
)
"""Limits of `timeline_data`, which are tried in turn until the data fit."""
NARROWINGS_MAX = 8
"""Most times that the window is halved if even the least detail does not fit."""
MARK = 'class="wb-timeline"'
"""The text by which the HTML of such an output is recognised."""


class TimelineOutput:
    """The timeline of a tape as a notebook shows it; ``tape.wb.show()`` makes it.

    Parameters
    ----------
    tape : xarray.DataTree
    start_s, end_s : float, optional
        The part of the run that is shown [s from the start of training]; all of it by default.
    time_s : float, optional
        Position of the cursor [s]. By default it is in the fault that cost most merges, or else at the middle merge.
    above : str
        HTML that stands before the timeline.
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
        window = _check_window(tape, start_s, end_s, time_s)
        data = _read_data_that_fit(tape, window, time_s)
        if time_s is None:
            self._cursor_s = _choose_cursor_s(data)
        else:
            self._cursor_s = round(float(time_s), TIME_DECIMALS)

        merges = data["merges"]
        row = bisect_right(merges["t"], self._cursor_s) - 1
        # Only some merges come with their reasons, and the picture needs those of the merge at the cursor.
        if row >= 0 and not data["why_unexplained"]:
            merges["why"][row] = explain_merge(tape, merges["number"][row])

        self._omissions = _describe_omissions(data, window)
        # A notebook is passed on just as a shared file is, so it is redacted too.
        # The note on thinning is cleared, since `_repr_html_` writes its own below the timeline.
        self._data: TimelineData = build_redactor(tape).data(data | {"thinned": ""})
        self._png = base64.b64encode(timeline_png(self._data, self._cursor_s)).decode()
        self._above = above

    def __repr__(self) -> str:
        title, *sentences = reasons_at(self._data, self._cursor_s)
        start_s, end_s = self._data["window"]
        return " ".join([f"Timeline from {start_s:,.1f} to {end_s:,.1f} s. {title}.", *sentences])

    def _repr_html_(self) -> str:
        tag, script = _define_element()
        note = ""
        if self._omissions:
            note = markup.note(f"{self._omissions}. For full detail, show a range: tape.wb.show(start_s, end_s).")
        timeline = timeline_html(self._data, cursor_s=self._cursor_s)
        output = markup.html(
            t'{Markup(self._above)}<div {Markup(MARK)} style="width:100%"><div class="wb-timeline-picture">'
            t'<img style="max-width:100%" alt="{self!r}" src="data:image/png;base64,{self._png}"></div>'
            t"{timeline}<{tag}></{tag}>{note}<script>{script}</script></div>"
        )
        return str(output)

    def _repr_mimebundle_(self, include: Any = None, exclude: Any = None) -> dict[str, str]:
        # The picture is there twice: some viewers strip the scripts from HTML, and others show no HTML at all.
        return {"text/html": self._repr_html_(), "image/png": self._png}


@cache
def _define_element() -> tuple[str, Markup]:
    """Return the tag of the element that draws a timeline, and the script that defines it.

    The tag names the version of the script, since one page may show outputs of several releases.
    """
    script = timeline_script() + (FOLDER / "output.js").read_text(encoding="utf-8")
    css = timeline_css()
    tag = f"wb-timeline-{hashlib.sha256((script + css).encode()).hexdigest()[:8]}"
    return tag, Markup(f'(() => {{\n{script}\ndefineOutput("{tag}", {json.dumps(css)});\n}})();')


def _check_window(tape: xr.DataTree, start_s: Any, end_s: Any, time_s: Any) -> Window:
    """Return the part of the run that was asked for [s]. Raise `ConfigError` if it is empty or lacks the cursor."""
    for name, value in {"start_s": start_s, "end_s": end_s, "time_s": time_s}.items():
        if value is not None and not (isinstance(value, Real) and math.isfinite(value)):
            raise ConfigError(f"{name} = {value!r:.40}; allowed: a number of seconds")

    from_s, run_end_s = run_span(tables_of(tape))
    until_s = run_end_s
    if start_s is not None:
        from_s = max(float(start_s), from_s)
    if end_s is not None:
        until_s = min(float(end_s), until_s)
    if from_s >= until_s:
        raise ConfigError(f"start_s = {start_s}, end_s = {end_s}; allowed: a part of 0 to {run_end_s:g} s, in order")
    if time_s is not None and not from_s <= time_s <= until_s:
        raise ConfigError(f"time_s = {time_s}; allowed: {from_s:g} to {until_s:g} s")
    return from_s, until_s


def _read_data_that_fit(tape: xr.DataTree, window: Window, cursor_s: float | None) -> TimelineData:
    """Return the most detailed data of at most `DATA_BYTES_MAX`.

    If the least detail is still too large, the window is halved around the cursor until it fits. After
    `NARROWINGS_MAX` halvings the data are returned whatever their size.
    """
    start_s, end_s = window
    for limits in DETAILS:
        data = timeline_data(tape, start_s, end_s, around_s=cursor_s, **limits)
        if _is_small_enough(data):
            return data

    # Faults are never thinned, so of a storm with thousands only the part around the cursor fits.
    if cursor_s is None:
        cursor_s = _choose_cursor_s(data)
    for _ in range(NARROWINGS_MAX):
        start_s = (start_s + cursor_s) / 2
        end_s = (end_s + cursor_s) / 2
        data = timeline_data(tape, start_s, end_s, around_s=cursor_s, **DETAILS[-1])
        if _is_small_enough(data):
            break
    return data


def _is_small_enough(data: TimelineData) -> bool:
    return len(json.dumps(timeline_html(data))) <= DATA_BYTES_MAX  # a notebook stores its outputs as JSON


def _choose_cursor_s(data: TimelineData) -> float:
    """Return the time of a merge during the fault that cost most merges [s].

    Without one in the window, it is the time of the window's middle merge, or its start if it has no merge.
    """
    start_s, end_s = data["window"]
    amid_s = find_worst_fault_time_s(data)
    if amid_s is not None and start_s <= amid_s <= end_s:
        return amid_s
    merged_s = [time_s for time_s in data["merges"]["t"] if start_s <= time_s <= end_s]
    if not merged_s:
        return start_s
    return merged_s[len(merged_s) // 2]


def _describe_omissions(data: TimelineData, asked_window: Window) -> str:
    """Say how the data were thinned, and their range if it is under 90 % of the one asked for; else return ""."""
    thinning = describe_thinning(data)
    start_s, end_s = data["window"]
    asked_start_s, asked_end_s = asked_window
    if end_s - start_s >= 0.9 * (asked_end_s - asked_start_s):
        return thinning
    narrowing = f"{start_s:,.1f} to {end_s:,.1f} s is the only range shown"
    if thinning:
        return f"{thinning}; {narrowing}"
    return narrowing
