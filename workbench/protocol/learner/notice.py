"""The time that a learner lets pass after a notice of preemption, on every clock."""

from workbench.protocol.settings import SECOND

STOP_WAIT_NS = 2 * SECOND
"""Time in which a learner hears of the end of the run, if the syncer has had the same notice of preemption."""


def compute_stop_wait_ns(notice_ns: int) -> int:
    """Return how long a learner waits before it acts on a notice of this length.

    The syncer may have had the same notice, and be about to begin the run's last checkpoint. Without this wait, a
    learner that has no unmerged work would leave at once, and be missing from it.
    """
    return min(STOP_WAIT_NS, notice_ns // 2)
