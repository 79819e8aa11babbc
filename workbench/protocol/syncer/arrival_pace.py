"""Rounds of asynchronous methods: every K arrivals make a merge (docs/design/protocol.md, "Pace by arrivals")."""

from workbench.protocol.details import Detail
from workbench.protocol.records import NEVER, Kind, process_of
from workbench.protocol.syncer import early_pulls, gate, late_contributions, loop_end, merging
from workbench.protocol.syncer.state import Member, Round, RoundState, SyncerCore, SyncerState


def local_steps(state: SyncerState, member: Member) -> int:
    """Return the steps in a learner's next contribution: H, or floor(H v_m / v_max) (DyLU, arXiv 2401.09135)."""
    if not state.fixed.dynamic_steps:
        return state.fixed.sync_interval
    fastest_ns = min(m.median_ns for m in state.members.values() if early_pulls.is_active(m))
    return max(1, state.fixed.sync_interval * fastest_ns // max(member.median_ns, 1))


def _answer_limit_ns(state: SyncerState, member: Member) -> float:
    # The learner holds the PULL for up to a sync interval before it answers.
    return early_pulls.answer_limit_ns(state, member) + 2 * state.fixed.sync_interval * max(member.recent, default=0)


def _earliest_pull_at(state: SyncerState, member: Member) -> int | None:
    """Return a time before which a learner needs no PULL [ns]; None if it needs none until it changes."""
    if not early_pulls.is_active(member):
        return None
    if len(member.reserved) < state.fixed.fragments:
        return NEVER
    unanswered = [reservation.sent_at for reservation in member.reserved.values() if reservation.contribution is None]
    return min(unanswered) + int(_answer_limit_ns(state, member)) if unanswered else None


def send_pulls(core: SyncerCore) -> None:
    """Keep one PULL of every fragment with every learner, and replace lost ones."""
    state = core.state
    if not state.began or state.ending:
        return
    for member in core.roster.due(_earliest_pull_at, core.now):
        limit_ns = _answer_limit_ns(state, member)
        for p in range(state.fixed.fragments):
            reservation = member.reserved.get(p)
            if reservation is not None and reservation.contribution is None:
                waited_ns = core.now - reservation.sent_at
                if waited_ns > limit_ns * (1 + member.unanswered):
                    member.unanswered += 1  # its link may only be slower than known
                    late_contributions.cancel_reservation(core, member, p, "pulled_again")
            if early_pulls.can_pull(core, member, p):
                early_pulls.send(core, member, p, early_pulls.next_round(state, p), local_steps(state, member))


def _buffered_seq(state: SyncerState, member: Member, round_: Round, now: int) -> int | None:
    reservation = member.reserved.get(round_.p)
    return reservation.arrived_seq if reservation is not None and reservation.is_buffered else None


def advance(core: SyncerCore, round_: Round) -> bool:
    """Merge a round once K contributions are buffered; return whether it moved."""
    if loop_end.is_round_needless(core.state, round_):
        merging.decline_round(core, round_)
        return True
    if gate.awaits_witness(core.state, round_):
        return False
    return merge_arrivals(core, round_, loop_end.required_quorum(core.state, round_))


def merge_arrivals(core: SyncerCore, round_: Round, quorum: int) -> bool:
    """Merge the ``quorum`` oldest buffered contributions, if there are so many; return whether the round moved."""
    if round_.state >= RoundState.MERGING or not (buffered := core.roster.ranking(_buffered_seq, round_)):
        return False
    t = round_.t
    p = round_.p
    if round_.state == RoundState.OPEN:
        round_.state = RoundState.READY
        round_.first_ready_at = core.now
        core.record(Kind.ROUND_READY, round=t, fragment=p, peer=process_of(buffered[0][1]))
    if len(buffered) < quorum:
        return False
    round_.quorum_at = round_.grace_ended_at = core.now
    late_contributions.move_into_round(core, round_, [core.state.members[learner] for _, learner in buffered[:quorum]])
    training = (m.learner for m in core.available_members() if m.healed and m.learner not in round_.contributions)
    round_.left_out = dict.fromkeys(training, "not_its_turn")
    # The records of an ordinary round, so that metrics and figures read both kinds alike.
    core.record(Kind.QUORUM_REACHED, round=t, fragment=p)
    detail: Detail = {"admitted": sorted(round_.contributions), "left_out": dict(round_.left_out)}
    core.record(Kind.GRACE_ENDED, round=t, fragment=p, reason="all_admitted", detail=detail)
    merging.start_merge(core, round_)
    return True
