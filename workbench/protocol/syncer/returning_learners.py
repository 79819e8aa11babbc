"""Learners that rounds wait for after an outage of the syncer (docs/design/protocol.md, "After an outage").

All have trained on meanwhile, and they connect one by one. Without a wait the first would be merged alone, and its
UPDATEs would erase the work of the others.
"""

from collections.abc import Iterable

import msgspec

from workbench.protocol.syncer.state import Member, SyncerState


def note_start(state: SyncerState, now_ns: int, is_resume: bool) -> None:
    """Give each learner time to join a new syncer. If rounds need all after a resume, their processes may start too."""
    awaits_start = is_resume and state.awaits_all_work
    limit_ns = state.fixed.start_limit_ns if awaits_start else state.fixed.heartbeat_limit_ns
    _expect(state, state.members, now_ns + limit_ns)


def note_suspension(state: SyncerState, now_ns: int, gap_ns: int) -> None:
    """Expect the learners anew if the syncer was suspended for so long that they have given up their connections."""
    if gap_ns >= state.fixed.heartbeat_limit_ns:
        state.reconnecting_until = now_ns + state.fixed.heartbeat_limit_ns
        _expect(state, state.members, state.reconnecting_until)


def note_closed_connection(state: SyncerState, member: Member, now_ns: int) -> None:
    """Wait for a learner again just after a suspension: its JOIN may have lain on a connection that it had given up."""
    if state.reconnecting_until is not msgspec.UNSET and now_ns < state.reconnecting_until:
        _expect(state, [member.learner], state.reconnecting_until)


def note_return(state: SyncerState, member: Member, now_ns: int) -> None:
    """Stop waiting for a learner that is about to count as connected. If it is the first, wait for the others."""
    if not any(other.connected for other in state.members.values()):
        _expect(state, state.members, now_ns + state.fixed.heartbeat_limit_ns)
    if state.returning is not msgspec.UNSET:
        state.returning.pop(member.learner, None)


def _expect(state: SyncerState, learners: Iterable[int], until_ns: int) -> None:
    """Wait for some learners at least until a time."""
    if not state.began:
        return

    limits_ns = state.returning or {}
    for learner in learners:
        limits_ns[learner] = max(until_ns, limits_ns.get(learner, until_ns))
    state.returning = limits_ns


def is_waiting(state: SyncerState, now_ns: int) -> bool:
    """Return whether rounds wait for a learner that has not returned."""
    return find_deadline(state, now_ns) is not None


def find_deadline(state: SyncerState, now_ns: int) -> int | None:
    """Return until when rounds wait for a learner that has not returned [ns]; None if they wait for none."""
    if not state.returning:
        return None
    limits_ns = state.returning.items()
    deadlines_ns = (until_ns for learner, until_ns in limits_ns if until_ns > now_ns and _is_needed(state, learner))
    return max(deadlines_ns, default=None)


def _is_needed(state: SyncerState, learner: int) -> bool:
    """Return whether a learner may still hold work, or rounds need it even in a new process."""
    if learner in state.removed:
        return False
    member = state.members[learner]
    has_ended = member.supersedes(member.process_number)
    return state.awaits_all_work or not has_ended
