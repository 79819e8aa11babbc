"""History of a running run: a fold over its journal, in memory that does not grow with the run's age."""

from collections import Counter, deque
from collections.abc import Mapping, Sequence
from typing import Any

import numpy as np

from workbench.analysis.metrics.learner_staleness import LearnerStaleness, summarize_by_learner
from workbench.analysis.metrics.live_goodput import WINDOW_S, GoodputTracker
from workbench.analysis.metrics.rounds import FEWEST
from workbench.config import RunConfig
from workbench.config.settings_text import describe_settings
from workbench.dashboard.components.event_text import NOTABLE
from workbench.dashboard.live.logged import RecentValues
from workbench.dashboard.live.loss_curve import LossOverview, StepLog, ValidationLog
from workbench.dashboard.live.merge_log import MergeLog, MergeStats, summarize_merges
from workbench.dashboard.live.spans import FaultSpanTracker
from workbench.dashboard.live.staleness_log import StalenessLog
from workbench.effects.findings import identify_change
from workbench.protocol.details import changed_values
from workbench.protocol.failures import FailureTally, is_skipped_merge
from workbench.protocol.records import DECLINED, Kind, Record, learner_of
from workbench.views.timeline.model import SettingChange

EVENTS_KEPT = 40
SKIPS_KEPT = 500
CHANGES_KEPT = 100
STALENESS_VERSIONS = 12
"""Fewest versions over which the staleness of learners is averaged: a far one contributes only to some."""


def is_routine(record: Record) -> bool:
    """Return whether a record is of a declined round or an assignment of work, which may come with every step."""
    return record.reason == DECLINED or "assignments" in record.detail


class RunHistory:
    """The last minutes of a run in detail, and all of it in outline. Times are on the run's clock [s].

    learners, settings: the number of learners and the live settings with which the run began
    config: for its heartbeat limit; the default one if None
    began_s: start of training; None before it
    end_s: time of the newest step or merge
    records, tokens_processed: counts so far
    events, merge_events: the newest notable records without merges, and those of merges
    changes: the newest changes of settings, the oldest first
    """

    def __init__(
        self, learners: int, settings: Mapping[str, Any] | None = None, config: RunConfig | None = None
    ) -> None:
        self.began_s: float | None = None
        self.end_s = 0.0
        self.records = 0
        self.tokens_processed = 0

        self.steps = StepLog()
        self.overview = LossOverview()
        self.validation = ValidationLog()
        self.merges = MergeLog(learners, settings or {}, pace=config.pace if config else "steps")
        self.staleness = StalenessLog()
        self.faults = FaultSpanTracker(config or RunConfig())
        self.goodput = GoodputTracker()
        self.logged = RecentValues()
        self.failures = FailureTally()
        self.skipped_s: deque[float] = deque(maxlen=SKIPS_KEPT)  # times of the latest skipped merges
        self.events: deque[Record] = deque(maxlen=EVENTS_KEPT)
        self.merge_events: deque[Record] = deque(maxlen=EVENTS_KEPT)
        self.changes: deque[SettingChange] = deque(maxlen=CHANGES_KEPT)

        # These begin again at a return to a checkpoint.
        self._learner_tokens = Counter[int]()
        self._merged_tokens = Counter[tuple[int, int]]()  # by learner and fragment
        self._left_out_tokens = Counter[tuple[int, int]]()  # those of them that the merge rule left out

    @property
    def origin_s(self) -> float:
        """Time from which displayed times count: the start of training, and 0 before it."""
        return self.began_s or 0.0

    @property
    def complete_from_s(self) -> float:
        """Time after which all steps, merges and drops are kept."""
        return max(self.steps.complete_from_s, self.merges.complete_from_s, self.staleness.complete_from_s)

    def note(self, record: Record) -> None:
        """Take the next record of the journal."""
        time_s = record.time_ns / 1e9
        if record.kind == Kind.EVALUATED:
            time_s = self._date_evaluation(record)

        self.records += 1
        self.goodput.note(record)
        self.staleness.note(record)
        self.logged.add(record, time_s)
        self.failures.note(record)
        if is_skipped_merge(record):
            self.skipped_s.append(time_s)
        if record.kind == Kind.STEP_ENDED:
            self._on_step(record)
        elif record.kind == Kind.MERGED:
            self._on_merge(record, time_s)
        else:
            self.merges.note(record)
            if record.kind in NOTABLE and not is_routine(record):
                self._on_notable_event(record, time_s)
        self.faults.follow_outages(record)

    def _date_evaluation(self, record: Record) -> float:
        """Return the time of the newest merge in the evaluated weights; the evaluation may end much later."""
        versions = record.detail.get("versions") or ()
        if not any(versions):  # the initial weights
            return self.origin_s
        merge = self.merges.find_newest_merge(versions)
        if merge is None:
            return record.time_ns / 1e9
        return merge.time_s

    def _on_step(self, record: Record) -> None:
        learner = learner_of(record.process)
        start_s = record.detail["start_ns"] / 1e9
        end_s = record.detail["end_ns"] / 1e9
        self.steps.add(learner, start_s, end_s, loss=record.value)
        self.overview.add(end_s, loss=record.value)
        self.tokens_processed += record.tokens
        self._learner_tokens[learner] += record.tokens
        self.end_s = max(self.end_s, end_s)

    def _on_merge(self, record: Record, time_s: float) -> None:
        self.merge_events.append(record)
        self.end_s = max(self.end_s, time_s)
        merge = self.merges.add(record, self.faults.open)
        self.faults.on_merge(merge.learners, merge.time_s)
        left_out = merge.left_out
        for learner, tokens in zip(record.detail["learners"], record.detail.get("c_tokens", ()), strict=False):
            if learner in merge.learners:  # the record also lists contributions of weight 0
                self._merged_tokens[learner, record.fragment] += tokens
            if learner in left_out:
                self._left_out_tokens[learner, record.fragment] += tokens

    def _on_notable_event(self, record: Record, time_s: float) -> None:
        self.events.append(record)
        self.faults.note(record)
        if record.kind == Kind.ROUNDS_BEGAN and self.began_s is None:
            self.began_s = time_s
        elif record.kind == Kind.SETTING_CHANGED and record.peer < 0:  # of the whole run, not of one learner
            self._on_change(record, time_s)
        elif record.kind == Kind.EVALUATED:
            self.validation.add(time_s, loss=record.value)
        elif record.kind == Kind.SYNCER_STARTED and record.detail.get("cut"):  # it starts from a checkpoint
            self._learner_tokens.clear()
            self._merged_tokens.clear()
            self._left_out_tokens.clear()

    def _on_change(self, record: Record, time_s: float) -> None:
        values = changed_values(record.detail)
        change = SettingChange(t=time_s, name=describe_settings(values), incident="")
        if values:
            change["incident"] = identify_change(record.setting, record.time_ns)
        self.changes.append(change)

    def merged_shares(self, sizes: Sequence[int]) -> list[float | None]:
        """Return by learner the share of its tokens that were merged, since the last return to a checkpoint if any.

        As in the token ledger, fragments p are weighted by their ``sizes`` [parameters]:
        ``share = sum_p size_p * merged_p / (sum_p size_p * processed)``, at most 1. It is None before a first step.
        """
        return self._measure_shares(self._merged_tokens, sizes)

    def left_out_shares(self, sizes: Sequence[int]) -> list[float | None] | None:
        """Return the part of `merged_shares` that the merge rule left out; None if it has reported no such work."""
        if not self._left_out_tokens:
            return None
        return self._measure_shares(self._left_out_tokens, sizes)

    def left_out_share(self, sizes: Sequence[int]) -> float | None:
        """Return the same for the tokens of all learners together."""
        processed = sum(sizes) * self._learner_tokens.total()
        if not self._left_out_tokens or not processed:
            return None
        left_out = sum(sizes[fragment] * tokens for (_learner, fragment), tokens in self._left_out_tokens.items())
        return left_out / processed

    def _measure_shares(self, tokens: Counter[tuple[int, int]], sizes: Sequence[int]) -> list[float | None]:
        """Return by learner the share of its processed tokens that ``tokens``, by learner and fragment, make up."""
        shares: list[float | None] = []
        for learner in range(max(self._learner_tokens, default=-1) + 1):
            processed = sum(sizes) * self._learner_tokens[learner]
            if not processed:
                shares.append(None)
                continue
            counted = sum(size * tokens[learner, fragment] for fragment, size in enumerate(sizes))
            share = min(counted / processed, 1.0)
            shares.append(round(share, 4))
        return shares

    def summarize_staleness(self, now_s: float) -> list[LearnerStaleness]:
        """Return each member's staleness in the last `WINDOW_S` seconds, or the last versions of a slow run."""
        origin_s = self.origin_s
        fragments = self.staleness.fragments
        start_s = self.merges.find_window_start_s(now_s, WINDOW_S, merges_min=STALENESS_VERSIONS * fragments)
        start_s = max(start_s, self.staleness.complete_from_s)

        merges = self.merges.list_since(start_s)
        work = self.staleness.collect_work(merges, (start_s, now_s), origin_s)
        merges_s = np.array([merge.time_s - origin_s for merge in merges])
        return summarize_by_learner(work, sorted(self.merges.members), merges_s, fragments)

    def summarize_recent_merges(self, now_s: float) -> MergeStats | None:
        """Summarize the merges of the last `WINDOW_S` seconds, or the last few of a slow run; None without any."""
        start_s = self.merges.find_window_start_s(now_s, WINDOW_S, merges_min=FEWEST)
        start_s = max(start_s, self.origin_s)
        return summarize_merges(self.merges.list_since(start_s), length_s=now_s - start_s)
