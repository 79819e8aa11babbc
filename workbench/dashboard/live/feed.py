"""Feed of one tab's timeline: the last minutes from the watcher's history, and anything older from the tape."""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Mapping
from concurrent.futures import Future
from functools import partial
from pathlib import Path
from typing import Any

import xarray as xr

from workbench.analysis.tables import tables_of
from workbench.dashboard.components.effect_feed import EffectFeed
from workbench.dashboard.components.layouts import choice_in
from workbench.dashboard.components.timeline import Timeline
from workbench.dashboard.live.tracks import MERGES_MAX, Window, live_tracks, outline
from workbench.dashboard.live.vitals import read_recent_shares
from workbench.dashboard.live.watcher import RunWatcher
from workbench.dashboard.session import Session
from workbench.effects.findings import findings_stamp, read_findings
from workbench.errors import ConfigError
from workbench.tape import TapeError, open_tape
from workbench.views.status import state_of
from workbench.views.timeline import TimelineData, timeline_data
from workbench.views.timeline.effects import effect_track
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
LEAST_S = 1.0
"""Length of the axis before rounds begin [s]."""
RETRY_S = 5.0
SUBJECT_S = 90.0
"""For this long after an answer, the window reaches back to its fault or change [s]."""
SUBJECT_ROOM = 1.15
"""Factor by which that window is widened."""


class LiveTimelineFeed:
    """Keeps a timeline supplied with the part of the run that it shows.

    on_learner: called with the learner whose lane was clicked
    on_moved: called after the user has moved the cursor or the view
    problem: why the tape could not be read, or ""
    """

    def __init__(self, session: Session, watcher: RunWatcher) -> None:
        self._session = session
        self._watcher = watcher
        self._lanes = choice_in(session.address.lanes)
        self.timeline = Timeline(live=True, can_ask=session.may_control, page_keys=not session.embedded)
        self.timeline.on_message = self.on_message
        self._effects = EffectFeed(session, watcher.run.path.resolve(), self.timeline)
        self._findings_stamp: dict[Path, int] = {}
        self._subject_s = 0.0
        self._subject_until_s = -math.inf
        self.on_learner: Callable[[int], None] = lambda learner: None
        self.on_moved: Callable[[], None] = lambda: None
        self.problem = ""
        self._logged = ""
        self._following = True
        self._cursor_s = 0.0
        self._view: Window | None = None
        self._tape: xr.DataTree | None = None
        self._past: TimelineData | None = None
        self._asked: tuple[Window, float] | None = None
        self._is_reading = False
        self._failed_at_s = -math.inf

    def on_message(self, message: dict[str, Any]) -> None:
        self._effects.on_message(message)
        if _is_time(message.get("subject_s")):
            self._subject_s = float(message["subject_s"])
            self._subject_until_s = time.monotonic() + SUBJECT_S
            self.on_moved()
        if isinstance(learner := message.get("learner"), int):
            self.on_learner(learner)
        if isinstance(logged := message.get("logged"), str):
            self._logged = logged
            self._asked = None
            self.on_moved()
        if not message.keys() & {"view", "cursor_s"}:
            return
        self._following = bool(message.get("following"))
        if _is_time(message.get("cursor_s")):
            self._cursor_s = float(message["cursor_s"])
        view = message.get("view")
        if isinstance(view, list) and len(view) == 2 and all(map(_is_time, view)) and view[0] < view[1]:
            self._view = float(view[0]), float(view[1])
        if self._following:
            self._tape = self._past = self._asked = None  # the tape grows with the run
            if "cursor_s" in message:  # the button "now"
                self._view = None
            elif self._view is not None and self._view[0] < self._kept_from_s():
                self._following = False
                self._cursor_s = self._view[1]
                self.timeline.place(self._cursor_s, self._view)
        self.on_moved()

    def _kept_from_s(self) -> float:
        """Return the time from which the history has all steps and merges [s from the start of training]."""
        history = self._watcher.history
        return max(0.0, history.complete_from_s - (history.began_s or 0.0))

    def arrange(self, lanes: str) -> None:
        """Choose and order the lanes, by the text of an address."""
        self._lanes = choice_in(lanes)
        self._asked = None

    def update(self, now_s: float) -> None:
        """Send the data up to a time of the run's clock [s]. Call with the watcher's lock held."""
        history = self._watcher.history
        self._update_effects()
        now_s = LEAST_S if history.began_s is None else max(now_s - history.began_s, LEAST_S)
        if self._following or self._view is None:
            window = (max(self._kept_from_s(), now_s - self._length_s(now_s)), now_s)
            explained = EXPLAINED_AT_NOW
        elif self._view[0] >= self._kept_from_s():
            start_s, end_s = _with_margins(self._view)
            window = (max(start_s, self._kept_from_s()), min(end_s, now_s))
            explained = MERGES_MAX
        else:
            self._show_past(self._view, now_s)
            return
        if window[0] < window[1]:
            self.timeline.data = live_tracks(history, window, now_s, self._notes(), explained, self._logged)

    def update_shares(self) -> None:
        """Send the merged shares that the syncer's alerts are about; without any, those of the whole run."""
        watcher = self._watcher
        shares = read_recent_shares(watcher.status) if watcher.status and watcher.is_running else None
        self.timeline.shares_are_recent = shares is not None
        self.timeline.merged_shares = shares or watcher.history.merged_shares(watcher.sizes)

    def _update_effects(self) -> None:
        merges = self._watcher.history.merge_events
        stamp = findings_stamp(self._watcher.run.path)  # a notebook or a command may store answers at any time
        if stamp != self._findings_stamp and merges and self._watcher.read_share == 1:
            self._findings_stamp = stamp
            self._effects.add_stored(map(effect_track, read_findings(self._watcher.run.path, merges[-1].epoch)))
        self._effects.update()
        if self._effects.is_busy and time.monotonic() < self._subject_until_s:
            self._subject_until_s = time.monotonic() + SUBJECT_S

    def _length_s(self, now_s: float) -> float:
        if self._view is not None:
            return ROOM * (self._view[1] - self._view[0])
        history = self._watcher.history
        at_s = now_s + (history.began_s or 0.0)
        usual_s = at_s - history.merges.window_start_s(at_s, WINDOW_S, WINDOW_MERGES)
        if time.monotonic() > self._subject_until_s:
            return usual_s
        return max(usual_s, SUBJECT_ROOM * (now_s - self._subject_s))

    def _notes(self) -> Mapping[int, str]:
        """Return the state of each learner with a lane, unless it simply trains."""
        status = self._watcher.status
        is_running = self._watcher.is_running
        states = {learner["learner"]: state_of(learner) for learner in status["learners"]} if status else {}
        shown = {learner: state for learner, state in states.items() if is_running and state != "training"}
        return {learner: shown.get(learner, "") for learner in self._lanes.rows(range(self._watcher.learners))}

    def _show_past(self, view: Window, now_s: float) -> None:
        wanted = view, self._cursor_s
        if wanted != self._asked and not self._is_reading and time.monotonic() > self._failed_at_s + RETRY_S:
            self._asked = wanted
            self._is_reading = True
            reading = self._session.site.tape_pool.submit(self._read, self._tape, *wanted, list(self._notes()))
            reading.add_done_callback(lambda done: self._session.host.soon(partial(self._on_read, done)))
        if self._past is not None:
            whole = outline(self._watcher.history, now_s)
            self.timeline.data = {
                **self._past,
                "span": whole["span"],
                "overview": whole["overview"],
                "faults": _joined(self._past["faults"], whole["faults"]),
                "changes": _joined(self._past["changes"], whole["changes"]),
            }

    def _read(
        self, tape: xr.DataTree | None, view: Window, cursor_s: float, learners: list[int]
    ) -> tuple[xr.DataTree, TimelineData]:
        if tape is None or run_span(tables_of(tape))[1] < view[1]:
            tape = open_tape(self._watcher.run.path)
        known = [learner for learner in learners if learner in tape.wb.learners]
        limits: dict[str, Any] = {"merges_max": MERGES_MAX, "steps_max": 4000, "explained": EXPLAINED_ON_TAPE}
        return tape, timeline_data(
            tape,
            *_with_margins(view),
            learners=known,
            around_s=cursor_s,
            logged=self._logged,
            with_shares=False,
            **limits,
        )

    def _on_read(self, reading: Future[tuple[xr.DataTree, TimelineData]]) -> None:
        self._is_reading = False
        self.problem = ""
        try:
            tape, past = reading.result()
        except (TapeError, ConfigError, OSError) as error:
            self.problem = f"This part of the run cannot be read: {error}"
            self._asked = None
            self._failed_at_s = time.monotonic()
        else:
            if not self._following:
                self._tape = tape
                self._past = past
        self.on_moved()


def _joined(recorded: list[Any], newest: list[Any]) -> list[Any]:
    """Return the faults or changes of a tape, and those that came after it was read."""
    known = {"", *(row["incident"] for row in recorded)}
    return [*recorded, *(row for row in newest if row["incident"] not in known)]


def _with_margins(view: Window) -> Window:
    margin_s = (view[1] - view[0]) / 2
    return view[0] - margin_s, view[1] + margin_s


def _is_time(value: Any) -> bool:
    return isinstance(value, int | float) and math.isfinite(value)
