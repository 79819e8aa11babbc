"""Feed of one tab's timeline: the last minutes from the watcher's history, and anything older from the tape.

Times count from the start of training, unless they are said to be on the run's clock or monotonic.
"""

import math
import time
from collections.abc import Callable
from concurrent.futures import Future
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import xarray as xr

from workbench.analysis.tables import tables_of
from workbench.dashboard.components.effect_feed import EffectFeed
from workbench.dashboard.components.layouts import choice_in
from workbench.dashboard.components.timeline import Timeline
from workbench.dashboard.live.tracks import MERGES_MAX, live_tracks, outline
from workbench.dashboard.live.vitals import read_recent_shares
from workbench.dashboard.live.watcher import RunWatcher
from workbench.dashboard.session import Session
from workbench.effects.findings import read_findings, stamp_findings
from workbench.errors import ConfigError
from workbench.tape import TapeError, open_tape
from workbench.views.status import name_state
from workbench.views.timeline import TimelineData, timeline_data
from workbench.views.timeline.effects import build_effect_track
from workbench.views.timeline.model import FaultSpan, SettingChange, Window
from workbench.views.timeline.tracks import run_span

WINDOW_S = 60.0
"""Time that the timeline shows at first [s]."""
WINDOW_MERGES = 30
"""Merges that it shows instead, if they take longer."""
ROOM = 2.5
"""Length of the window over that of a zoomed view, so that one step of zooming out needs no new data."""
EXPLAINED_AT_NOW = 3
"""Merges that get their reasons while the cursor follows the run."""
EXPLAINED_ON_TAPE = 24
"""Merges around the cursor that get their reasons from the tape; each takes some milliseconds."""
STEPS_ON_TAPE = 4000
"""Most steps from the tape that are drawn one by one."""
LEAST_S = 1.0
"""Length of the axis before rounds begin [s]."""
RETRY_S = 5.0
"""Pause after the tape could not be read [s]."""
SUBJECT_S = 90.0
"""For this long after an answer, the window reaches back to its subject, a fault or a change [s]."""
SUBJECT_ROOM = 1.15
"""Factor by which that window is widened."""


class _PastRequest(NamedTuple):
    """A part of the run to read from the tape."""

    view: Window
    cursor_s: float


class _PastWindow(NamedTuple):
    """The tracks of such a part, and the opened tape, which the next request may use again."""

    tape: xr.DataTree
    tracks: TimelineData


class LiveTimelineFeed:
    """Keeps a timeline supplied with the part of the run that it shows.

    The view is what the browser shows, and the window is the wider part for which it gets data.

    on_learner: called with the learner whose lane was clicked
    on_moved: called when `update` has something new to send, as after a move of the cursor or the view
    problem: why the tape could not be read; None if it could
    """

    def __init__(self, session: Session, watcher: RunWatcher) -> None:
        self._session = session
        self._watcher = watcher
        self.timeline = Timeline(live=True, can_ask=session.may_control, page_keys=not session.embedded)
        self.timeline.on_message = self.on_message
        self.on_learner: Callable[[int], None] = lambda learner: None
        self.on_moved: Callable[[], None] = lambda: None
        self.problem: str | None = None

        self._lanes = choice_in(session.address.lanes)
        self._logged_name = ""  # stands for the first
        self._is_following = True  # the cursor moves with the run
        self._cursor_s = 0.0
        self._view: Window | None = None

        self._effects = EffectFeed(session, watcher.run.path.resolve(), self.timeline)
        self._findings_stamp: dict[Path, int] = {}
        self._subject_s = 0.0
        self._subject_expires_s = -math.inf  # monotonic

        self._past: _PastWindow | None = None
        self._last_request: _PastRequest | None = None
        self._is_reading = False
        self._retry_after_s = -math.inf  # monotonic

    def on_message(self, message: dict[str, Any]) -> None:
        """Act on a message of the browser's timeline. Values of a wrong type are ignored."""
        self._effects.on_message(message)
        if _is_time(message.get("subject_s")):
            self._subject_s = float(message["subject_s"])
            self._subject_expires_s = time.monotonic() + SUBJECT_S
            self.on_moved()
        if isinstance(message.get("learner"), int):
            self.on_learner(message["learner"])
        if isinstance(message.get("logged"), str):
            self._logged_name = message["logged"]
            self._last_request = None
            self.on_moved()
        if "view" in message or "cursor_s" in message:
            self._move(message)
            self.on_moved()

    def _move(self, message: dict[str, Any]) -> None:
        """Take over the browser's cursor and view, and whether they follow the run."""
        self._is_following = bool(message.get("following"))
        if _is_time(message.get("cursor_s")):
            self._cursor_s = float(message["cursor_s"])
        self._view = _parse_view(message.get("view")) or self._view
        if not self._is_following:
            return

        self._past = None  # frees the tape, which grows with the run
        self._last_request = None
        if "cursor_s" in message:  # the button "now"
            self._view = None
        elif self._view is not None and self._view[0] < self._history_start_s:
            # This view needs the tape, which is too slow to read at every tick.
            self._is_following = False
            self._cursor_s = self._view[1]
            self.timeline.place(self._cursor_s, self._view)

    @property
    def _history_start_s(self) -> float:
        """Time from which the history has all steps and merges."""
        history = self._watcher.history
        return max(0.0, history.complete_from_s - history.origin_s)

    def arrange_lanes(self, lanes: str) -> None:
        """Choose and order the lanes, by the text of an address."""
        self._lanes = choice_in(lanes)
        self._last_request = None

    def update(self, clock_s: float) -> None:
        """Send the data up to a time on the run's clock. Call with the watcher's lock held."""
        self._update_effects()
        began_s = self._watcher.history.began_s
        now_s = LEAST_S
        if began_s is not None:
            now_s = max(clock_s - began_s, LEAST_S)

        if self._is_following or self._view is None:
            start_s = now_s - self._choose_window_length_s(now_s)
            self._show_history((start_s, now_s), now_s, explained=EXPLAINED_AT_NOW)
        elif self._view[0] >= self._history_start_s:
            self._show_history(_add_margins(self._view), now_s, explained=MERGES_MAX)
        else:
            self._request_past(_PastRequest(view=self._view, cursor_s=self._cursor_s))
            self._show_past(now_s)

    def update_shares(self) -> None:
        """Send the merged shares that the syncer's alerts are about; without any, those of the whole run."""
        watcher = self._watcher
        recent_shares = None
        if watcher.status and watcher.is_running:
            recent_shares = read_recent_shares(watcher.status)
        self.timeline.shares_are_recent = recent_shares is not None
        self.timeline.merged_shares = recent_shares or watcher.history.merged_shares(watcher.journal.fragment_sizes)
        self.timeline.left_out_shares = watcher.history.left_out_shares(watcher.journal.fragment_sizes)

    def _update_effects(self) -> None:
        """Show new answers, and keep the subject of a question in sight while it is computed."""
        watcher = self._watcher
        merges = watcher.history.merge_events
        stamp = stamp_findings(watcher.run.path)  # a notebook or a command may store answers at any time
        if stamp != self._findings_stamp and merges and watcher.journal.has_caught_up:
            self._findings_stamp = stamp
            findings = read_findings(watcher.run.path, merges[-1].epoch)
            self._effects.add_stored(map(build_effect_track, findings))

        self._effects.update()
        if self._effects.is_busy and time.monotonic() < self._subject_expires_s:
            self._subject_expires_s = time.monotonic() + SUBJECT_S

    def _choose_window_length_s(self, now_s: float) -> float:
        """Return the length of a window that ends now; inf for all of a run with few merges."""
        if self._view is not None:
            view_start_s, view_end_s = self._view
            return ROOM * (view_end_s - view_start_s)

        history = self._watcher.history
        clock_s = now_s + history.origin_s
        usual_length_s = clock_s - history.merges.find_window_start_s(clock_s, WINDOW_S, WINDOW_MERGES)
        if time.monotonic() > self._subject_expires_s:
            return usual_length_s
        return max(usual_length_s, SUBJECT_ROOM * (now_s - self._subject_s))

    def _collect_lane_notes(self) -> dict[int, str]:
        """Return the word beside each learner with a lane: its state, or none if it trains or the run is over."""
        watcher = self._watcher
        notes = dict.fromkeys(self._lanes.rows(range(watcher.learners)), "")
        if not watcher.is_running:
            return notes
        for status in watcher.learner_statuses:
            state = name_state(status)
            if status["learner"] in notes and state != "training":
                notes[status["learner"]] = state
        return notes

    def _show_history(self, window: Window, now_s: float, explained: int) -> None:
        """Send the part of a window that the history has, with the reasons of its last ``explained`` merges."""
        start_s = max(window[0], self._history_start_s)
        end_s = min(window[1], now_s)
        if start_s >= end_s:
            return
        history = self._watcher.history
        notes = self._collect_lane_notes()
        self.timeline.data = live_tracks(history, (start_s, end_s), now_s, notes, explained, self._logged_name)

    def _show_past(self, now_s: float) -> None:
        """Send the tracks that were last read from the tape, in the outline of the run as it is now."""
        if self._past is None:
            return
        tracks = self._past.tracks
        whole_run = outline(self._watcher.history, now_s)
        self.timeline.data = {
            **tracks,
            "span": whole_run["span"],
            "overview": whole_run["overview"],
            "faults": _join_incidents(tracks["faults"], whole_run["faults"]),
            "changes": _join_incidents(tracks["changes"], whole_run["changes"]),
        }

    def _request_past(self, request: _PastRequest) -> None:
        """Start to read a new part of the tape in another thread. If one is being read, a later update asks again."""
        if request == self._last_request or self._is_reading or time.monotonic() <= self._retry_after_s:
            return
        self._last_request = request
        self._is_reading = True
        learners = list(self._collect_lane_notes())
        reading = self._session.site.tape_pool.submit(self._read_past, request, learners, self._past)
        reading.add_done_callback(lambda done: self._session.host.soon(partial(self._on_past_read, done)))

    def _read_past(self, request: _PastRequest, learners: list[int], previous: _PastWindow | None) -> _PastWindow:
        """Read the tracks around a view. The tape is opened anew unless the ``previous`` one reaches the view's end."""
        if previous is not None and run_span(tables_of(previous.tape))[1] >= request.view[1]:
            tape = previous.tape
        else:
            tape = open_tape(self._watcher.run.path)

        tracks = timeline_data(
            tape,
            *_add_margins(request.view),
            learners=[learner for learner in learners if learner in tape.wb.learners],
            merges_max=MERGES_MAX,
            steps_max=STEPS_ON_TAPE,
            explained=EXPLAINED_ON_TAPE,
            around_s=request.cursor_s,
            logged=self._logged_name,
            with_shares=False,
        )
        return _PastWindow(tape=tape, tracks=tracks)

    def _on_past_read(self, reading: Future[_PastWindow]) -> None:
        self._is_reading = False
        self.problem = None
        try:
            past = reading.result()
        except (TapeError, ConfigError, OSError) as error:
            self.problem = f"This part of the run cannot be read: {error}"
            self._last_request = None
            self._retry_after_s = time.monotonic() + RETRY_S
        else:
            if not self._is_following:  # else the user has gone back to now in the meantime
                self._past = past
        self.on_moved()


def _join_incidents[IncidentT: (FaultSpan, SettingChange)](
    from_tape: list[IncidentT], from_history: list[IncidentT]
) -> list[IncidentT]:
    """Return the faults or changes of a tape, and those that it lacks. One without a name cannot be told to be new."""
    names_on_tape = {row["incident"] for row in from_tape}
    newer = [row for row in from_history if row["incident"] and row["incident"] not in names_on_tape]
    return from_tape + newer


def _add_margins(view: Window) -> Window:
    """Return a window twice as long as a view, so that it can be dragged without new data."""
    start_s, end_s = view
    margin_s = (end_s - start_s) / 2
    return start_s - margin_s, end_s + margin_s


def _parse_view(value: Any) -> Window | None:
    """Return the view in a message of the browser; None unless it is a list of two rising times."""
    if not isinstance(value, list) or len(value) != 2:
        return None
    start_s, end_s = value
    if _is_time(start_s) and _is_time(end_s) and start_s < end_s:
        return float(start_s), float(end_s)
    return None


def _is_time(value: Any) -> bool:
    return isinstance(value, int | float) and math.isfinite(value)
