"""Data for the timeline of one tab: the part of the tape that it shows, and the event at its cursor."""

from typing import Any

import numpy as np

from workbench.analysis.tables import tables_of
from workbench.dashboard.components.layouts import choice_in
from workbench.dashboard.replay.recording import Recording
from workbench.dashboard.urls import PageAddress
from workbench.protocol.records import SUPERVISOR
from workbench.views.timeline import TimelineData, timeline_data
from workbench.views.timeline.explanation import build_cone, explain_merge
from workbench.views.timeline.tracks import merge_facts, run_span

type View = tuple[float, float]
"""Start and end of the part that is shown [s from the start of training]."""

WHOLE_UP_TO = 130
"""A run of up to this many merges is shown whole at first."""
MERGES_SHOWN = 80
"""Approximate number of merges shown of a longer run."""
EXPLAINED = 100
"""Merges of a short tape whose reasons are sent with the data. Others are sent when the cursor reaches them."""
EXPLAINED_OF_LONG = 5
"""The same for a long tape."""
LONG_EVENTS = 20_000
"""Number of events that separates short tapes from long ones."""
THINNED_UP_TO = 5
"""Thinned data are made again when their window is more than so many times as wide as the view."""
AXIS_NAMES = {"tokens": "tokens", "rounds": "step of round", "rank": "causal rank"}
AXIS_POINTS = 1000


class TimelineFeed:
    """Loads the view and as much again on each side, and loads anew only when the view leaves that.

    span_s: the whole run
    usual_width_s: width of the first view
    logged: name of the logged value that is shown
    """

    def __init__(self, recording: Recording) -> None:
        self._recording = recording
        self.span_s = run_span(tables_of(recording.tape))
        merges = len(recording.series("merge"))
        self.usual_width_s = self.span_s[1] * (1.0 if merges <= WHOLE_UP_TO else MERGES_SHOWN / merges)
        self._data: TimelineData | None = None
        self.logged = ""
        self._made_for = "", "", ""

    def view_around(self, time_s: float, width_s: float) -> View:
        width_s = min(width_s, self.span_s[1])
        start_s = max(0.0, min(time_s - width_s / 2, self.span_s[1] - width_s))
        return start_s, start_s + width_s

    def view_of(self, start_s: float, end_s: float) -> View:
        """Return a view that holds a part of the run with a quarter of its length on each side, or the usual width."""
        return self.view_around((start_s + end_s) / 2, max(self.usual_width_s, 1.5 * (end_s - start_s)))

    def changes(self, at: PageAddress, cursor_s: float, view: View) -> dict[str, Any]:
        """Return the parameters of the `Timeline` for an address. This blocks; one thread calls it at a time."""
        changes: dict[str, Any] = {"focus": self._focus(at, cursor_s), "cone": at.deep > 0}
        logged = self.logged
        if (at.lanes, at.axis, logged) != self._made_for or not self._holds(view):
            recording = self._recording
            width_s = view[1] - view[0]
            self._data = timeline_data(
                recording.tape,
                view[0] - width_s,
                view[1] + width_s,
                learners=choice_in(at.lanes).rows(recording.tape.wb.learners),
                explained=EXPLAINED if recording.count <= LONG_EVENTS else EXPLAINED_OF_LONG,
                around_s=cursor_s,
                logged=logged,
                with_shares=False,
            )
            self._made_for = at.lanes, at.axis, logged
            changes |= {"data": self._data, "axis": self._axis(at.axis, self._data["window"])}
        return changes

    def _holds(self, view: View) -> bool:
        if self._data is None:
            return False
        start_s, end_s = self._data["window"]
        margin_s = 1e-6
        is_coarse = (
            self._data["thinned"] or "logged" in self._data or any("busy" in lane for lane in self._data["lanes"])
        )
        if is_coarse and end_s - start_s > THINNED_UP_TO * (view[1] - view[0]):
            return False
        return start_s - margin_s <= view[0] and view[1] <= end_s + margin_s

    def _focus(self, at: PageAddress, cursor_s: float) -> dict[str, Any]:
        tape = self._recording.tape
        held = at.event if at.held < 0 else at.held
        focus: dict[str, Any] = {"cursor_s": cursor_s, "event": at.event, "held": at.held >= 0}
        # The supervisor receives no message of the protocol, so every earlier step would be concurrent with its events.
        is_external = self._recording.record(held).process == SUPERVISOR
        focus["cone"] = {"reach": []} if is_external else build_cone(tape, held, at.deep)
        merge = self._recording.merge_of(at.event)
        if merge >= 0:
            focus["merge"] = merge_facts(tape, merge)
            if "why" not in tape.wb.unsupported:
                focus["merge"]["why"] = explain_merge(tape, merge, at.learner)
        return focus

    def _axis(self, name: str, window: View) -> dict[str, Any] | None:
        """Return the values of another quantity than time over a window; None for time."""
        if name not in AXIS_NAMES:
            return None
        first, last = map(self._recording.at_time, window)
        events = np.unique(np.linspace(first, last, AXIS_POINTS).round().astype(int))
        times_s, values = (self._recording.timeline(axis).until[events] for axis in ("wall", name))
        return {"name": AXIS_NAMES[name], "t": times_s.tolist(), "y": values.tolist()}
