"""Detection of a run that has diverged (docs/faults/faults.md, "Runs that cannot go on").

The detector reads the journal and owns no clock. Its driver ends the run with `StopRequested`, which is a recorded
input, so a rerun of the machine repeats the end.
"""

from collections import Counter
from collections.abc import Iterable

from workbench.protocol.records import RENEWED, Kind, Record, learner_of
from workbench.protocol.syncer import guards
from workbench.protocol.syncer.state import SyncerState

DIVERGED = "diverged"
"""The learners' updates stayed NaN, infinite or far too large."""
STALLED = "stalled"
"""The run waited for a quorum that could not come."""
FAILED = (DIVERGED, STALLED)
"""Reasons of RUN_ENDED for a run in which no further merge could follow."""
ADVICE = (
    "the learners' updates stay NaN, infinite or far too large; try a lower inner.learning_rate or outer_learning_rate"
)

RESETS_MAX = 20
"""Times that a learner replaces a state with NaN or infinity, without being merged, until it counts as diverged."""
RESETS_ALONE_MAX = 50
"""The same while other learners are away, which might still train the model."""
RESETS_PER_QUARANTINE = 10
"""Weight of a quarantine. The second must suffice: a learner with a lead makes no step, and so never ends it."""

# Rounds in a row skipped for their numbers that count as divergence.
SKIPS_MIN = 10
SKIPS_PER_FRAGMENT = 3
SKIPS_PER_LEARNER = 2  # the guard refuses a jump of all norms until most learners have shown it


class DivergenceDetector:
    """Counts of refused updates and replaced states. An injected fault restarts them, since it may end."""

    def __init__(self) -> None:
        self._skipped_rounds = 0
        self._resets: Counter[int] = Counter()

    def observe(self, records: Iterable[Record]) -> None:
        """Count new records of the journal."""
        for record in records:
            if record.kind == Kind.MERGED:
                self._skipped_rounds = 0
                for learner in record.detail["learners"]:
                    del self._resets[learner]
            elif record.kind == Kind.FAULT_APPLIED:
                self._skipped_rounds = 0
                del self._resets[learner_of(record.process)]
            elif record.kind == Kind.STATE_ADOPTED and record.reason == RENEWED:
                self._resets[learner_of(record.process)] += 1
            elif record.kind == Kind.ROUND_SKIPPED and record.reason in guards.REFUSED:
                self._skipped_rounds += 1
            elif _is_quarantine(record):
                self._resets[learner_of(record.peer)] += RESETS_PER_QUARANTINE

    def has_diverged(self, state: SyncerState) -> bool:
        """Return whether the run should be ended as diverged; never once it is ending."""
        if state.ending:
            return False
        fixed = state.fixed
        if self._skipped_rounds >= max(
            SKIPS_MIN, SKIPS_PER_FRAGMENT * fixed.fragments, SKIPS_PER_LEARNER * fixed.learners
        ):
            return True
        if not self._resets or max(self._resets.values()) < RESETS_MAX:
            return False
        healthy = [m for m in guards.expected_learners(state) if self._resets[m] < RESETS_MAX]
        if len(healthy) < state.book.policy.quorum:
            return True
        resets_of_connected = [self._resets[m] for m, member in state.members.items() if member.connected]
        return min(resets_of_connected, default=0) >= RESETS_ALONE_MAX


def _is_quarantine(record: Record) -> bool:
    if record.kind != Kind.SETTING_CHANGED or record.detail.get("who") != guards.GUARD:
        return False
    return bool(record.detail["values"].get("quarantined"))
