"""The last rounds of a run whose budget is spent (docs/design/protocol.md, "End of a budget").

1. The syncer tells the learners to begin no further step, and waits for the steps that are under way.
2. Each fragment with unmerged work gets one more round, which needs no quorum, grace window or trigger.

Every wait has a time limit, so that no learner can hold up the end. Heartbeats wake the machine to check them. A
restarted syncer finds the budget spent, and begins again with the work that its learners still report.
"""

from workbench.protocol.details import Detail
from workbench.protocol.messages import Beat
from workbench.protocol.records import FOREVER, NEVER, UNSET, Kind, process_of
from workbench.protocol.syncer import (
    admission,
    arrival_pace,
    early_pulls,
    late_contributions,
    loop_end,
    merging,
    returning_learners,
    rounds,
)
from workbench.protocol.syncer.state import Closing, Member, Round, RoundState, SyncerCore, SyncerState

LAST_ROUND = "last_round"
"""Reason in the record GRACE_ENDED of such a round."""
MISSES_MAX = 2
"""Last rounds that a learner may leave waiting in vain, before the others do not wait for it any more."""


def begin(core: SyncerCore, reason: str) -> None:
    """Tell the learners that the budget ``reason`` is spent. The header of every later message repeats that."""
    state = core.state
    state.closing = Closing(reason=reason, since=core.now)
    for member in state.members.values():
        if member.connected:
            core.send(member, Beat)


def await_last_steps(core: SyncerCore, closing: Closing) -> None:
    """Note when the last rounds may start: every learner has stopped, or has had its time to do so."""
    state = core.state
    if closing.stopped_at != UNSET or not state.began or returning_learners.is_waiting(state, core.now):
        return

    members = state.members.values()
    is_anyone_returning = any(_may_return(state, member) for member in members)
    if is_anyone_returning and core.now < state.start_until and not any(member.connected for member in members):
        closing.since = core.now  # after a resume, new processes take long to start
        return
    if all(core.now >= closing.since + _stop_limit_ns(state, member) for member in members):
        closing.stopped_at = core.now


def _may_return(state: SyncerState, member: Member) -> bool:
    """Return whether a learner has trained under an earlier syncer process, and has not joined this one."""
    return member.last_heard == NEVER and member.learner not in state.removed


def _stop_limit_ns(state: SyncerState, member: Member) -> int:
    """Return the time that a learner gets to end its last step; 0 if there is no reason to wait for it."""
    if _may_return(state, member):
        return state.fixed.heartbeat_limit_ns
    may_have_work = member.healed or member.source == "own"  # own: it is loading its part of a checkpoint
    if not member.connected or not may_have_work or member.has_stopped:
        return 0
    if member.stalled:  # if it is only waiting, it answers at once
        return admission.pull_limit_ns(state, [member])
    return max(state.fixed.heartbeat_limit_ns, admission.stall_limit_ns(state, member))


def _has_work(state: SyncerState, closing: Closing, member: Member, fragment: int) -> bool:
    """Return whether a learner holds steps on a fragment that may still be merged."""
    if not member.connected or not member.healed or member.quarantined or member.anew[fragment]:
        return False
    if member.stalled and not member.has_stopped:
        return False
    if closing.misses.get(member.learner, 0) >= MISSES_MAX or member.learner in closing.settled.get(fragment, ()):
        return False
    return member.c_steps[fragment] > 0 and member.last_merged_step[fragment] < member.n


def _needs_round(state: SyncerState, closing: Closing, fragment: int) -> bool:
    """Return whether a fragment has work that waits for a merge, at a learner or in the buffer."""
    if fragment in closing.merged or loop_end.is_last_round(state, state.version_rounds[fragment]):
        return False
    if late_contributions.list_buffered_members(state, fragment):
        return True
    return any(_has_work(state, closing, member, fragment) for member in state.members.values())


def is_over(state: SyncerState, closing: Closing) -> bool:
    """Return whether all outstanding work has been through its rounds."""
    if closing.stopped_at == UNSET or state.rounds:
        return False
    return not any(_needs_round(state, closing, fragment) for fragment in range(state.fixed.fragments))


def open_rounds(core: SyncerCore) -> bool:
    """Open the next round of a fragment that needs one, in the usual order; return whether one was opened."""
    state = core.state
    closing = state.closing
    assert isinstance(closing, Closing)
    in_flight_max = min(state.fixed.in_flight_max, state.fixed.rounds - state.rounds_done)
    if state.ending or closing.stopped_at == UNSET or len(state.rounds) >= in_flight_max:
        return False

    round_number = state.next_t
    fragment = state.next_p
    for _ in range(2 * state.fixed.fragments):  # twice, since a restored checkpoint may have merged the first ones
        if state.version_rounds[fragment] < round_number and _needs_round(state, closing, fragment):
            if any(round_.p == fragment for round_ in state.rounds.values()):
                return False
            state.next_t = round_number
            state.next_p = fragment
            rounds.open_next_round(core)
            state.renew_closed_below()
            return True
        round_number, fragment = state.fixed.round_after(round_number)
    return False


def advance(core: SyncerCore, round_: Round) -> bool:
    """Pull the outstanding work of a round's fragment, and merge it; return whether the round has moved."""
    state = core.state
    closing = state.closing
    assert isinstance(closing, Closing)
    if round_.state >= RoundState.MERGING:
        return False
    if state.fixed.pace == "arrivals":
        return _advance_by_arrivals(core, closing, round_)
    if closing.stopped_at == UNSET:
        return _advance_before_stop(core, round_)

    round_.pull_until = FOREVER  # each learner has a time limit of its own
    awaited = _list_awaited(core, closing, round_)
    for member in awaited:
        _pull_if_ready(core, round_, member, awaited)
    if awaited:
        return False

    buffered = late_contributions.list_buffered_members(state, round_.p)
    if not (round_.contributions or round_.guarded or buffered):
        merging.abort_round(core, round_, "run_ended")
        return True

    closing.merged.append(round_.p)
    merge_now(core, round_)
    return True


def merge_now(core: SyncerCore, round_: Round) -> None:
    """Merge what a round has, and what waits for it in the buffer, with or without a quorum."""
    buffered = late_contributions.list_buffered_members(core.state, round_.p)
    _begin_pulling(core, round_, buffered)
    rounds.leave_out_stragglers(core, round_)
    late_contributions.move_into_round(core, round_, buffered)
    merging.start_merge(core, round_)


def _advance_before_stop(core: SyncerCore, round_: Round) -> bool:
    """Let a round that has pulled go on, and hold back any other: its fold would erase the steps under way."""
    if round_.state == RoundState.PULLING:
        return rounds.advance(core, round_)
    if round_.state == RoundState.GRACE:
        round_.state = RoundState.READY
        round_.quorum_at = UNSET
    return False


def _advance_by_arrivals(core: SyncerCore, closing: Closing, round_: Round) -> bool:
    """Merge K arrivals at a time as before, and in the end the rest. Stopped learners answer with what they have."""
    state = core.state
    quorum = state.book.policy.quorum
    if closing.stopped_at != UNSET:
        awaited = _list_awaited(core, closing, round_)
        for member in awaited:
            if early_pulls.can_pull(core, member, round_.p):  # after a resume it has made no step, so it has no PULL
                early_pulls.send(core, member, round_.p, round_.t)

        num_buffered = len(late_contributions.list_buffered_members(state, round_.p))
        if not awaited and not num_buffered:
            merging.abort_round(core, round_, "run_ended")
            return True
        if not awaited:
            quorum = min(quorum, num_buffered)

    has_moved = arrival_pace.merge_arrivals(core, round_, quorum)
    for learner, contribution in round_.contributions.items():
        member = state.members[learner]
        if member.has_stopped and contribution.step >= member.n:  # even if this merge fails, it gets no other
            closing.settled.setdefault(round_.p, []).append(learner)
    return has_moved


def _list_awaited(core: SyncerCore, closing: Closing, round_: Round) -> list[Member]:
    """Return the learners whose work a round still waits for, after giving up those whose time is over."""
    state = core.state
    fragment = round_.p
    num_arrived = len(round_.contributions) + len(late_contributions.list_buffered_members(state, fragment))
    awaited = []
    for member in state.members.values():
        if not _has_work(state, closing, member, fragment) or _has_arrived(state, round_, member):
            continue

        since_ns = max(round_.opened_at, closing.stopped_at)
        if num_arrived < state.book.policy.quorum:  # as in any round, a narrow link gets its time if it is needed
            since_ns = max(since_ns, member.uploaded_at, member.downloaded_at)
        if core.now < since_ns + early_pulls.answer_limit_ns(state, member):
            awaited.append(member)
        else:
            closing.misses[member.learner] = closing.misses.get(member.learner, 0) + 1
            closing.settled.setdefault(fragment, []).append(member.learner)
    return awaited


def _has_arrived(state: SyncerState, round_: Round, member: Member) -> bool:
    """Return whether the syncer has all that a learner can contribute to a round."""
    if member.learner in round_.contributions or member.learner in round_.guarded:
        return True
    reservation = member.reserved.get(round_.p)
    if reservation is None or reservation.contribution is None:
        return False
    # A buffered contribution that lacks the last steps is replaced, unless a new one could not be merged.
    is_stale = reservation.base_version < state.versions[round_.p]
    return is_stale or reservation.contribution.step >= member.n or state.fixed.pace == "arrivals"


def _pull_if_ready(core: SyncerCore, round_: Round, member: Member, awaited: list[Member]) -> None:
    """Pull a learner once it has folded the current version, in place of any PULL that was sent ahead of the round."""
    fragment = round_.p
    if member.base[fragment] != core.state.versions[fragment] or member.blocked[fragment]:
        return
    if rounds.has_been_pulled(round_, member):
        return

    if fragment in member.reserved:
        late_contributions.cancel_reservation(core, member, fragment, "pulled_again")
    _begin_pulling(core, round_, awaited)
    round_.left_out.pop(member.learner, None)
    rounds.send_pull(core, round_, member)


def _begin_pulling(core: SyncerCore, round_: Round, admitted: list[Member]) -> None:
    """Move a round to PULLING unless it is there, with the records of an ordinary round, so that metrics read both."""
    if round_.state == RoundState.PULLING:
        return

    learners = sorted({*round_.contributions, *round_.guarded, *(member.learner for member in admitted)})
    if round_.first_ready_at == UNSET:
        round_.first_ready_at = core.now
        core.record(Kind.ROUND_READY, round=round_.t, fragment=round_.p, peer=process_of(learners[0]))
    round_.state = RoundState.PULLING
    round_.quorum_at = round_.grace_ended_at = core.now
    core.record(Kind.QUORUM_REACHED, round=round_.t, fragment=round_.p)

    round_.left_out = rounds.explain_left_out(core, round_, set(learners))
    detail: Detail = {"admitted": learners, "left_out": dict(round_.left_out)}
    core.record(Kind.GRACE_ENDED, round=round_.t, fragment=round_.p, reason=LAST_ROUND, detail=detail)
