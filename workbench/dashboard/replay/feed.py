"""Data for the timeline of one tab: the part of the tape that it shows, and the event at its cursor."""

from typing import Any, NamedTuple

import numpy as np

from workbench.analysis.tables import tables_of
from workbench.dashboard.components.layouts import choice_in
from workbench.dashboard.replay.recording import Recording, find_held_event
from workbench.dashboard.urls import PageAddress
from workbench.protocol.records import SUPERVISOR
from workbench.views.timeline import TimelineData, timeline_data
from workbench.views.timeline.explanation import build_cone, explain_merge
from workbench.views.timeline.tracks import merge_facts, read_whole_run, run_span

type View = tuple[float, float]
"""Start and end of the part that is shown [s from the start of training]."""

WHOLE_UP_TO = 130
"""A run of up to this many merges is shown whole at first."""
MERGES_SHOWN = 80
"""Approximate number of merges shown of a longer run."""
EXPLAINED = 100
"""Merges of a short tape whose reasons are sent with the data. Others are sent when the cursor reaches them."""
EXPLAINED_OF_LONG = 5
"""The same for a long tape, and beside the tab of events, whose next step must not wait for them."""
LONG_EVENTS = 20_000
"""Number of events that separates short tapes from long ones."""
THINNED_UP_TO = 5
"""Thinned data are made again when their window is more than so many times as wide as the view."""
AXIS_NAMES = {"tokens": "tokens", "rounds": "round number", "rank": "causal rank"}
AXIS_POINTS = 1000


class _DataChoice(NamedTuple):
    """All that decides the data of a timeline, beside its window."""

    lanes: str
    axis: str
    logged: str
    has_whole_run: bool


class TimelineFeed:
    """Loads the view and as much again on each side, and loads anew only when the view leaves that.

    span_s: the whole run
    usual_width_s: width of the first view
    logged: name of the logged value that is shown
    has_whole_run: whether the data have the overview and the logged values; of a long tape, after `read_whole_run`
    """

    def __init__(self, recording: Recording) -> None:
        self._recording = recording
        self.span_s = run_span(tables_of(recording.tape))
        merges = len(recording.series("merge"))
        self.usual_width_s = self.span_s[1]
        if merges > WHOLE_UP_TO:
            self.usual_width_s *= MERGES_SHOWN / merges
        self._data: TimelineData | None = None
        self.logged = ""
        self.has_whole_run = recording.count <= LONG_EVENTS
        self._loaded_for: _DataChoice | None = None

    def read_whole_run(self) -> None:
        """Read what grows with the length of the run. This blocks, but `changes` may be called meanwhile."""
        read_whole_run(self._recording.tape)
        self.has_whole_run = True

    def view_around(self, time_s: float, width_s: float) -> View:
        """Return a view with a time at its centre, moved and cut to lie within the run."""
        _, run_end_s = self.span_s
        width_s = min(width_s, run_end_s)
        start_s = min(time_s - width_s / 2, run_end_s - width_s)
        start_s = max(0.0, start_s)
        return start_s, start_s + width_s

    def view_of(self, start_s: float, end_s: float) -> View:
        """Return a view that holds a part of the run with a quarter of its length on each side, or the usual width."""
        width_s = max(self.usual_width_s, 1.5 * (end_s - start_s))
        return self.view_around((start_s + end_s) / 2, width_s)

    def changes(self, at: PageAddress, cursor_s: float, view: View) -> dict[str, Any]:
        """Return the parameters of the `Timeline` to update. This blocks; one thread calls it at a time.

        Parameters
        ----------
        at
            The user's choices.
        cursor_s
            Place of the cursor, which may lie between events [s from the start of training].
        view
            The part that is shown. The result has ``data`` and ``axis`` only if those sent before do not serve.
        """
        changes = self.cursor_changes(at, cursor_s)
        if not self.needs_data(at, view):
            return changes

        choice = self._choose_data(at)  # read once, since other threads may change it
        recording = self._recording
        start_s, end_s = view
        width_s = end_s - start_s
        explained = EXPLAINED
        if recording.count > LONG_EVENTS or at.tab == "events":
            explained = EXPLAINED_OF_LONG
        self._data = timeline_data(
            recording.tape,
            start_s - width_s,
            end_s + width_s,
            learners=choice_in(at.lanes).rows(recording.tape.wb.learners),
            explained=explained,
            around_s=cursor_s,
            logged=choice.logged,
            with_shares=False,
            with_whole_run=choice.has_whole_run,
        )
        self._loaded_for = choice
        changes["data"] = self._data
        changes["axis"] = self._build_axis(at.axis, self._data["window"])
        return changes

    def cursor_changes(self, at: PageAddress, cursor_s: float) -> dict[str, Any]:
        """Return those of the `changes` that are about the cursor."""
        return {"focus": self._build_focus(at, cursor_s), "cone": at.deep > 0}

    def needs_data(self, at: PageAddress, view: View) -> bool:
        """Return whether the data that were sent last do not serve."""
        return self._choose_data(at) != self._loaded_for or not self._covers(view)

    def _choose_data(self, at: PageAddress) -> _DataChoice:
        return _DataChoice(lanes=at.lanes, axis=at.axis, logged=self.logged, has_whole_run=self.has_whole_run)

    def _covers(self, view: View) -> bool:
        """Return whether the loaded data span a view, in enough detail."""
        data = self._data
        if data is None:
            return False
        start_s, end_s = data["window"]
        view_start_s, view_end_s = view
        is_coarse = data["thinned"] or "logged" in data or any("busy" in lane for lane in data["lanes"])
        if is_coarse and end_s - start_s > THINNED_UP_TO * (view_end_s - view_start_s):
            return False
        margin_s = 1e-6
        return start_s - margin_s <= view_start_s and view_end_s <= end_s + margin_s

    def _build_focus(self, at: PageAddress, cursor_s: float) -> dict[str, Any]:
        tape = self._recording.tape
        held = find_held_event(at)
        focus: dict[str, Any] = {"cursor_s": cursor_s, "event": at.event, "held": at.held >= 0}
        # The supervisor receives no message of the protocol, so every earlier step would be concurrent with its events.
        if self._recording.process_of(held) == SUPERVISOR:
            focus["cone"] = {"reach": []}
        else:
            focus["cone"] = build_cone(tape, held, at.deep)

        merge = self._recording.merge_of(at.event)
        if merge >= 0:
            focus["merge"] = merge_facts(tape, merge)
            if "why" not in tape.wb.unsupported:
                focus["merge"]["why"] = explain_merge(tape, merge, at.learner, with_cone=False)  # the focus has one
        return focus

    def _build_axis(self, name: str, window: View) -> dict[str, Any] | None:
        """Return the values of another quantity than time over a window; None for time."""
        if name not in AXIS_NAMES:
            return None
        first, last = map(self._recording.at_time, window)
        events = np.unique(np.linspace(first, last, AXIS_POINTS).round().astype(int))
        times_s = self._recording.timeline("wall").until[events]
        values = self._recording.timeline(name).until[events]
        return {"name": AXIS_NAMES[name], "t": times_s.tolist(), "y": values.tolist()}
