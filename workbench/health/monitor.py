"""Diagnosis of a run while it trains, from a window that moves on by one sync interval at a time."""

import logging
import math
from collections import Counter, deque
from collections.abc import Sequence
from itertools import chain

from workbench.config import RunConfig, flatten
from workbench.config.length.conversions import merges_per_sync_interval
from workbench.health import diagnosis
from workbench.health.changes import changes_text
from workbench.health.data_waits import DataWaitTracker
from workbench.health.injected_limits import FAULT_RECORDS, InjectedLimits
from workbench.health.window import TIMING_KEYS, WINDOW_INTERVALS, WINDOW_INTERVALS_MIN, WINDOW_KINDS, measure
from workbench.protocol.details import changed_values
from workbench.protocol.records import NEVER, Kind, Record, learner_of
from workbench.protocol.settings import SECOND, values_in_force
from workbench.protocol.syncer.shards import count_shards
from workbench.protocol.syncer.state import SyncerState
from workbench.protocol.syncer_status import LongRounds, LostWork, SyncerStatus

logger = logging.getLogger(__name__)

INTERVAL_RECORDS_MAX = 100_000
"""Records after which an interval is given up: measuring more would hold the syncer up."""
DIAGNOSIS_EVERY_NS = 2 * SECOND
"""Least time between the ends of two windows that are diagnosed. With short steps each would cost a merge's time."""


class HealthMonitor:
    """Follower of a syncer's journal; ``sizes`` are the parameters of each fragment, ``clock`` is real or virtual."""

    def __init__(self, config: RunConfig, sizes: Sequence[int], clock: str) -> None:
        self._config = config
        self._sizes = sizes
        self._clock = clock
        self._merges_per_interval = math.ceil(merges_per_sync_interval(vars(config)))
        self._rejoins = Counter[int]()  # since each learner's last fold
        self._has_measured = False
        self._limits = InjectedLimits()
        self._data_waits = DataWaitTracker()
        self._restart()

    def _restart(self) -> None:
        self._intervals: deque[list[Record]] = deque(maxlen=WINDOW_INTERVALS)
        self._open_interval: list[Record] = []
        self._merges = 0
        self._window_end_ns = NEVER
        self._diagnosed_end_ns = NEVER
        self._lost_work: list[LostWork] = []
        self._merged_shares: dict[str, float] = {}
        self._long_rounds: LongRounds | None = None

    def note(self, records: Sequence[Record]) -> None:
        """Take the journal's next records."""
        for record in records:
            if record.kind == Kind.STEP_ENDED:
                self._data_waits.note_step(record)
            if record.kind in WINDOW_KINDS:
                self._append(record)
            elif record.kind in FAULT_RECORDS:
                self._limits.note(record)
            elif record.kind == Kind.ROUNDS_BEGAN or not TIMING_KEYS.isdisjoint(_changed_keys(record)):
                self._restart()

    def _append(self, record: Record) -> None:
        if record.kind == Kind.UPDATE_FOLDED:
            self._rejoins.pop(learner_of(record.process), None)
        elif record.kind == Kind.LEARNER_JOINED and record.reason == "rejoin":
            self._rejoins[learner_of(record.peer)] += 1
        self._open_interval.append(record)
        self._merges += record.kind == Kind.MERGED
        if self._merges == self._merges_per_interval:
            self._intervals.append(self._open_interval)
            self._open_interval = []
            self._merges = 0
            self._window_end_ns = record.time_ns
        elif len(self._open_interval) > INTERVAL_RECORDS_MAX:
            self._restart()

    def add_to(self, status: SyncerStatus, state: SyncerState) -> None:
        """Add the diagnosis of the last window to a status, and give its starved learners the same advice."""
        has_moved = self._window_end_ns - self._diagnosed_end_ns >= DIAGNOSIS_EVERY_NS
        if has_moved and len(self._intervals) >= WINDOW_INTERVALS_MIN:
            self._diagnosed_end_ns = self._window_end_ns
            try:
                self._diagnose(state)
            except Exception:  # a report is not worth the syncer
                logger.exception("the last sync intervals could not be diagnosed")
        rejoining = [learner for learner, count in self._rejoins.items() if count >= diagnosis.REJOINS_MAX]
        rows = [row for row in self._lost_work if row["learner"] not in rejoining]
        rows += [diagnosis.unreachable(learner, flatten(self._config)) for learner in rejoining]
        status["lost_work"] = [row for row in rows if state.members[row["learner"]].connected]
        if self._has_measured or rows:
            status["merged_shares"] = self._merged_shares | {str(row["learner"]): row["merged_share"] for row in rows}
        status["long_rounds"] = self._long_rounds
        remedies = {str(row["learner"]): changes_text(row["settings"]) for row in rows}
        for learner, member in status["learners"].items():
            member["data_wait"] = self._data_waits.measure_share(int(learner))
            if starved := member["starved"]:
                member["starved"] = {**starved, "remedy": remedies.get(learner, "")}

    def _diagnose(self, state: SyncerState) -> None:
        values = values_in_force(self._config, state.book) | {"shards": count_shards(state)}
        window = measure(list(chain(*self._intervals)), self._sizes, values, self._limits)
        if window is None:
            return
        self._lost_work = diagnosis.lost_work(window, values, sum(self._sizes))
        self._has_measured = True
        self._merged_shares = {
            str(learner): work.merged_share for learner, work in window.learners.items() if work.is_steady
        }
        stretch = diagnosis.long_rounds(window, values, sum(self._sizes), self._clock)
        global_step = max(member.g for member in state.members.values())
        merges_left = state.fixed.rounds - state.rounds_done
        self._long_rounds = stretch and diagnosis.with_schedule(stretch, self._config, global_step, merges_left)


def _changed_keys(record: Record) -> list[str]:
    return list(changed_values(record.detail)) if record.kind == Kind.SETTING_CHANGED else []
