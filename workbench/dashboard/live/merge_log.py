"""The newest merges of a running run: who was in each, who was not and why, and their pace."""

import math
import sys
from collections import deque
from collections.abc import Collection, Mapping, Sequence
from itertools import islice
from statistics import fmean, median
from typing import Any, NamedTuple

from workbench.analysis.merge_reasons import DEATH_KINDS, is_early_pull, may_leave_out
from workbench.dashboard.live.spans import LiveFaultSpan
from workbench.protocol.details import changed_values
from workbench.protocol.merged_work import ZERO_WEIGHT, merged_learners, rule_weight_by_learner, weightless_learners
from workbench.protocol.records import Kind, Record, learner_of
from workbench.views.timeline.explanation import NOT_CONNECTED, cause_text
from workbench.views.timeline.model import Window

MERGES_KEPT = 4000
ROUNDS_KEPT = 256
"""Most open rounds whose exclusions are remembered."""


class Absence(NamedTuple):
    """A learner that is not in a merge.

    reason: in words, with the settings that decided it
    faults: those that it was under, or had not come back from
    """

    learner: int
    reason: str
    faults: tuple[LiveFaultSpan, ...]


class LiveMerge(NamedTuple):
    """One merge, with times on the run's clock [s].

    row: its row in the tape's table of merges
    ready_s, quorum_s: when the first learner was ready for it, and when its quorum was
    captured_s: when each of ``learners`` captured its contribution; NaN if that was not recorded
    staleness: of each of those contributions [versions]
    staleness_max: the largest of them; None without any
    grace_s: length of its grace window
    reported: learner, weight and local steps of each contribution, if the merge rule has reported its weights
    is_rule_silent: whether the rule may have left contributions out without reporting it
    pulled_early: those of ``learners`` that the syncer asked ahead of the round
    """

    row: int
    time_s: float
    ready_s: float
    quorum_s: float
    fragment: int
    version: int
    learners: tuple[int, ...]
    captured_s: tuple[float, ...]
    staleness: tuple[int, ...]
    staleness_max: int | None
    absences: tuple[Absence, ...]
    grace_s: float
    reported: tuple[tuple[int, float, int], ...] = ()
    is_rule_silent: bool = False
    pulled_early: tuple[int, ...] = ()

    @property
    def absent_learners(self) -> list[int]:
        return [absence.learner for absence in self.absences]

    @property
    def left_out(self) -> list[int]:
        """The contributors to which the merge rule reported a weight of 0."""
        return [learner for learner, weight, _steps in self.reported if weight == 0]


class MergeStats(NamedTuple):
    """Some consecutive merges.

    learners: mean number in a merge
    participation: contributions over merges times learners
    staleness: mean of the contributions [versions]
    grace_s, latency_s: medians of the grace window and the sync latency
    """

    merges_per_s: float
    learners: float
    participation: float
    staleness: float
    grace_s: float
    latency_s: float


def summarize_merges(merges: Sequence[LiveMerge], length_s: float) -> MergeStats | None:
    """Summarize all merges of a window of this length; None if they hold no contribution, or it has no length."""
    contributions = sum(len(merge.learners) for merge in merges)
    if not contributions or length_s <= 0:
        return None
    absences = 0
    staleness: list[int] = []
    for merge in merges:
        absences += len(merge.absences)
        staleness.extend(merge.staleness)
    return MergeStats(
        merges_per_s=len(merges) / length_s,
        learners=contributions / len(merges),
        participation=contributions / (contributions + absences),
        staleness=fmean(staleness),
        grace_s=median(merge.grace_s for merge in merges),
        latency_s=median(merge.time_s - merge.ready_s for merge in merges),
    )


class _Opening(NamedTuple):
    """The opening of a round, and when each learner had last got in sync by then [s]."""

    time_s: float
    healed_s: dict[int, float]

    def is_hindered_by(self, span: LiveFaultSpan, learner: int) -> bool:
        """Return whether a fault explains why a learner missed this round, by the rule of ``tape.wb.why``."""
        if learner_of(span.process) != learner:
            return False
        if span.kind in DEATH_KINDS:
            return span.start_s >= self.healed_s.get(learner, -math.inf)
        return span.end_s >= self.time_s


class _SettingsRevision(NamedTuple):
    """All live settings, as a change has left them."""

    number: int
    settings: Mapping[str, Any]


class MergeLog:
    """Fold of the syncer's records into merges. Times are on the run's clock [s].

    learners, settings: the number of learners and the live settings with which the run began
    pace: the setting of that name
    members: learners of the run, without those that were removed
    merges: the newest merges, the oldest first
    count: merges so far
    """

    def __init__(self, learners: int, settings: Mapping[str, Any], pace: str = "steps") -> None:
        self._pace = pace
        self.members = set(range(learners))
        self.merges: deque[LiveMerge] = deque(maxlen=MERGES_KEPT)
        self.count = 0
        self._drops: deque[tuple[float, int]] = deque(maxlen=MERGES_KEPT)  # time and learner
        self._revisions = deque([_SettingsRevision(number=0, settings=settings)], maxlen=ROUNDS_KEPT)
        self._connected: set[int] = set()
        self._healed: set[int] = set()
        self._healed_s: dict[int, float] = {}  # when each learner last got in sync
        self._openings: dict[int, _Opening] = {}  # the newest of each fragment
        self._exclusions: dict[int, dict[int, str]] = {}  # reasons in words, by round and then learner
        self._captured_s: dict[tuple[int, int], float] = {}  # of the newest arrival, by learner and fragment
        self._is_pulled_early: dict[tuple[int, int], bool] = {}  # of the newest PULL, likewise

    @property
    def complete_from_s(self) -> float:
        """Time after which all merges are kept."""
        if self.count == len(self.merges):
            return -math.inf
        return self.merges[0].time_s

    @property
    def settings(self) -> Mapping[str, Any]:
        """The live settings, as the records so far have left them."""
        return self._revisions[-1].settings

    def note(self, record: Record) -> None:
        """Take any record but that of a merge."""
        learner = learner_of(record.peer)
        match record.kind:
            case Kind.FRAGMENT_ARRIVED:
                captured_ns = record.detail.get("captured_ns", -1)
                captured_s = captured_ns / 1e9 if captured_ns >= 0 else math.nan
                self._captured_s[learner, record.fragment] = captured_s
            case Kind.PULL_SENT:
                self._is_pulled_early[learner, record.fragment] = is_early_pull(record.steps, self._pace)
            case Kind.GRACE_ENDED:
                self._on_grace_ended(record)
            case Kind.FRAGMENT_DROPPED | Kind.REFUSAL_ARRIVED:
                self._on_exclusion(record, learner)
            case Kind.LEARNER_ADDED:
                self.members.add(learner)
            case Kind.LEARNER_JOINED:
                self._connected.add(learner)
            case Kind.LEARNER_HEALED:
                self._healed.add(learner)
                self._healed_s[learner] = record.time_ns / 1e9
            case Kind.LEARNER_LOST:
                self._on_learner_lost(record, learner)
            case Kind.SETTING_CHANGED if record.detail.get("values"):
                settings = {**self._revisions[-1].settings, **changed_values(record.detail)}
                self._revisions.append(_SettingsRevision(number=record.setting, settings=settings))
            case Kind.ROUND_OPENED:
                self._forget_revisions_after(record.setting)
                self._openings[record.fragment] = _Opening(time_s=record.time_ns / 1e9, healed_s=dict(self._healed_s))

    def _on_grace_ended(self, record: Record) -> None:
        """Note why learners are left out of a round: as its record says, or else because they are still healing."""
        exclusions = self._track_round(record.round)
        for healing_learner in self._connected - self._healed:
            exclusions[healing_learner] = self._word_reason("healing")
        for learner, reason in record.detail.get("left_out", {}).items():
            exclusions[int(learner)] = self._word_reason(reason)

    def _on_exclusion(self, record: Record, learner: int) -> None:
        """Note that the syncer dropped a learner's contribution, or that the learner refused to send one."""
        if record.reason == "duplicate":  # the first copy still counts
            return
        self._track_round(record.round)[learner] = self._word_reason(record.reason)
        if record.kind == Kind.FRAGMENT_DROPPED:
            self._drops.append((record.time_ns / 1e9, learner))

    def _on_learner_lost(self, record: Record, learner: int) -> None:
        self._connected.discard(learner)
        self._healed.discard(learner)
        if record.reason == "removed":
            self.members.discard(learner)

    def _forget_revisions_after(self, number: int) -> None:
        """Go back to a revision of the settings, as a return to a checkpoint does."""
        while len(self._revisions) > 1 and self._revisions[-1].number > number:
            self._revisions.pop()

    def _word_reason(self, reason: str) -> str:
        """Return the code of an absence in words, with the settings in force that decided it."""
        text = cause_text(reason, self._revisions[-1].settings)
        return sys.intern(text)  # thousands of absences share a few texts

    def _track_round(self, round_: int) -> dict[int, str]:
        """Return the reasons for which a round excludes learners so far, for the caller to add to."""
        # A merge removes its entry. Rounds without a merge, and drops after one, would pile up.
        if len(self._exclusions) > ROUNDS_KEPT:
            oldest_round = next(iter(self._exclusions))
            del self._exclusions[oldest_round]
        return self._exclusions.setdefault(round_, {})

    def add(self, record: Record, faults: Collection[LiveFaultSpan]) -> LiveMerge:
        """Take the record of a merge, and return the merge; ``faults`` are the spans that are open at it."""
        detail = record.detail
        learners = tuple(map(int, merged_learners(detail)))
        exclusions = self._exclusions.pop(record.round, {})
        for learner in weightless_learners(detail):
            exclusions[learner] = self._word_reason(ZERO_WEIGHT)

        opening = self._openings.get(record.fragment, _Opening(time_s=-math.inf, healed_s={}))
        absences = []
        for learner in sorted(self.members.difference(learners)):
            reason = exclusions.get(learner) or self._word_reason(self._infer_reason(learner))
            its_faults = tuple(span for span in faults if opening.is_hindered_by(span, learner))
            absences.append(Absence(learner=learner, reason=reason, faults=its_faults))

        captured_s = []
        pulled_early = []
        for learner in learners:
            captured_s.append(self._captured_s.get((learner, record.fragment), math.nan))
            if self._is_pulled_early.get((learner, record.fragment)):
                pulled_early.append(learner)

        rule_weights = rule_weight_by_learner(detail)
        steps = dict(zip(detail["learners"], detail.get("c_steps", ()), strict=False))
        staleness = _measure_staleness(record, learners)
        merge = LiveMerge(
            row=self.count,
            time_s=detail.get("merge_ns", record.time_ns) / 1e9,
            ready_s=detail.get("first_ready_ns", record.time_ns) / 1e9,
            quorum_s=detail.get("quorum_ns", record.time_ns) / 1e9,
            fragment=record.fragment,
            version=record.version,
            learners=learners,
            captured_s=tuple(captured_s),
            staleness=staleness,
            staleness_max=max(staleness, default=None),
            absences=tuple(absences),
            grace_s=(detail.get("grace_ns", 0) - detail.get("quorum_ns", 0)) / 1e9,
            reported=tuple((learner, weight, steps[learner]) for learner, weight in rule_weights.items()),
            is_rule_silent=not rule_weights and may_leave_out(record.reason),
            pulled_early=tuple(pulled_early),
        )
        self.merges.append(merge)
        self.count += 1
        return merge

    def _infer_reason(self, learner: int) -> str:
        """Return the code of an absence that no record explains."""
        if learner not in self._connected:
            return NOT_CONNECTED
        if learner not in self._healed:
            return "healing"
        return "pull_limit"  # it was asked for its contribution, which did not come in time

    def list_since(self, time_s: float, earlier: int = 0) -> list[LiveMerge]:
        """Return the merges after a time, and so many ``earlier`` ones, the oldest first. No others are visited."""
        count = earlier
        for merge in reversed(self.merges):
            if merge.time_s <= time_s:
                break
            count += 1
        newest_first = list(islice(reversed(self.merges), count))
        return newest_first[::-1]

    def list_drop_times(self, learner: int, window: Window) -> list[float]:
        """Return when the syncer dropped contributions of a learner in a window, duplicates aside."""
        start_s, end_s = window
        return [time_s for time_s, sender in self._drops if sender == learner and start_s <= time_s <= end_s]

    def find_window_start_s(self, now_s: float, length_s: float, merges_min: int) -> float:
        """Return the start of a recent window [s], no further back than merges are kept.

        Parameters
        ----------
        now_s
            End of the window [s].
        length_s
            Its least length [s].
        merges_min
            It grows until it has so many merges. If the run has no more than that, it starts at -inf.
        """
        if len(self.merges) <= merges_min:
            return -math.inf
        merge_before = self.merges[-merges_min - 1]
        start_s = min(now_s - length_s, merge_before.time_s)
        return max(start_s, self.complete_from_s)

    def find_newest_merge(self, versions: Sequence[int]) -> LiveMerge | None:
        """Return the newest merge that weights of these versions hold, (fragment,); None if it is not kept."""
        for merge in reversed(self.merges):
            if merge.version <= versions[merge.fragment]:
                return merge
        return None


def _measure_staleness(merge: Record, learners: Sequence[int]) -> tuple[int, ...]:
    """Return for each learner the version before a merge, less its base version; 0 if the record names no base."""
    version_before = merge.version - 1
    base_versions = dict(zip(merge.detail["learners"], merge.detail.get("base_versions", ()), strict=False))
    return tuple(version_before - int(base_versions.get(learner, version_before)) for learner in learners)
