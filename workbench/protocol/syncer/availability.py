"""The quorum as it is reported. No rule of the protocol reads this.

The record QUORUM_LOST counts connections, so a learner that sends heartbeats but makes no steps never causes it.
"""

from workbench.protocol.settings import SECOND
from workbench.protocol.syncer.state import Member, SyncerState

OVERDUE_STEPS = 20
OVERDUE_MIN_NS = 10 * SECOND
"""A stall loses the quorum only after so many median steps, and this time: a long step is no cause for alarm."""


def is_available(member: Member) -> bool:
    """Return whether a round may count on a learner: it is connected, out of quarantine and not stalled."""
    return member.connected and not member.quarantined and not _has_stalled(member)


def find_blocked_since_ns(state: SyncerState, now_ns: int) -> int | None:
    """Return since when overdue learners keep the connected ones short of the quorum [ns]; None if they do not."""
    present = [member for member in state.members.values() if member.connected and not member.quarantined]
    spare = len(present) - state.book.policy.quorum
    last_steps_ns = sorted(member.metadata_at for member in present if _is_overdue(state, member, now_ns))
    if not 0 <= spare < len(last_steps_ns):
        return None
    return last_steps_ns[spare]


def _has_stalled(member: Member) -> bool:
    return member.stalled and not member.has_stopped  # one that has spent its budget owes no step


def _is_overdue(state: SyncerState, member: Member, now_ns: int) -> bool:
    # A waiting learner reports only with its heartbeats, which may be rare.
    limit_ns = max(OVERDUE_STEPS * member.median_ns, OVERDUE_MIN_NS, state.fixed.heartbeat_limit_ns)
    return _has_stalled(member) and now_ns - member.metadata_at > limit_ns
