"""First half of a round, from its opening until its contributions have arrived. `merging` has the second half.

A round merges fragment ``round_.p``, at the global step that the schedule gives for ``round_.t``. It follows the
syncer's loop in the paper (arXiv 2604.21428, Section 3.2, Algorithm 2), and waits for one thing in each state:

- OPEN: for the first ready learner;
- READY: for the quorum of K learners;
- GRACE: for further learners, within the grace window;
- PULLING: for the contributions of the learners that it has pulled.

`admission` says which learners are clean, ready and admitted, and `pull_deadlines` how long a round waits for their
answers. See also docs/design/protocol.md, "Rounds" and "Pacing and grace".
"""

import math
from bisect import bisect_right
from collections.abc import Callable, Mapping

from workbench.algorithms.custom_parts import RuleFailed
from workbench.protocol.messages import Pull
from workbench.protocol.records import FOREVER, RULE, UNSET, Kind, process_of
from workbench.protocol.syncer import (
    admission,
    early_pulls,
    late_contributions,
    logged_values,
    loop_end,
    merging,
    pull_deadlines,
    returning_learners,
    trigger,
    updates,
)
from workbench.protocol.syncer.state import (
    Contribution,
    Member,
    PullRecord,
    PullState,
    Round,
    RoundState,
    SyncerCore,
    SyncerState,
)

ASKED_KEPT = 256
"""Largest number of unanswered PULLs of a learner whose late answers are still measured."""
UNBOUNDED_WINDOW_S = -1.0
"""Stands in the record QUORUM_REACHED for a grace window without a time limit."""

# The standing of a learner that a round has not pulled yet
READY = 0
"""Admitted, and has reached the round's step."""
BEHIND = 1
"""Admitted, but has not reached the round's step."""
NOT_ADMITTED = 2
"""Clean, but not admitted by the rule ``eligibility``."""
AWAITED = 3
"""Not clean yet, but a round in lock step waits for it."""


def open_rounds(core: SyncerCore) -> bool:
    """Open as many rounds as may be in flight, in order and before they are due; return whether any was opened.

    A round's number ``t`` is by default the global step at which it is due, and ``p`` is its fragment.
    """
    state = core.state
    if not state.began or state.ending:
        return False

    rounds_left = state.fixed.rounds - state.rounds_done
    in_flight_max = min(state.fixed.in_flight_max, rounds_left)
    has_opened = False
    while len(state.rounds) < in_flight_max:
        skip_backlog(core)
        while state.version_rounds[state.next_p] >= state.next_t:  # a restored checkpoint has merged it already
            state.next_t, state.next_p = state.fixed.round_after(state.next_t)

        fragments_previous_round = state.next_t - state.fixed.schedule.period  # one sync interval earlier
        if loop_end.is_last_round(state, fragments_previous_round):  # the script's loop has ended
            state.renew_closed_below()
            break
        # A merge builds on the previous version of its fragment, so the round of that version must close first.
        if any(round_.p == state.next_p for round_ in state.rounds.values()):
            break

        open_next_round(core)
        has_opened = True

    if has_opened:
        state.renew_closed_below()  # recomputes the oldest round that is not closed
    return has_opened


def open_next_round(core: SyncerCore) -> None:
    """Open the next round of the schedule under the current settings, and move the schedule on."""
    state = core.state
    round_number = state.next_t
    fragment = state.next_p
    state.open_round(round_number, fragment, state.book.revision, core.now)
    core.record(
        Kind.ROUND_OPENED,
        round=round_number,
        fragment=fragment,
        version=state.versions[fragment],
        setting=state.book.revision,
    )
    state.opened_t = round_number
    state.next_t, state.next_p = state.fixed.round_after(round_number)


def skip_backlog(core: SyncerCore) -> None:
    """Skip unopened rounds if the learners are a sync interval or more ahead of them.

    Only whole sync intervals are skipped, which keeps the order of the fragments.
    """
    state = core.state
    schedule = state.fixed.schedule
    pace_step = admission.pace_step(state, core.roster)  # the global step that a quorum has reached
    reached_step = min(pace_step, loop_end.last_step(state))
    skipped_intervals = (reached_step - schedule.step_of(state.next_t)) // schedule.sync_interval
    if skipped_intervals < 1 or state.fixed.pace != "steps":
        return

    first_skipped_round = state.next_t
    state.next_t += skipped_intervals * schedule.period
    core.record(
        Kind.ROUND_SKIPPED,
        round=first_skipped_round,
        fragment=UNSET,  # all fragments are concerned
        reason="backlog",
        steps=skipped_intervals * state.fixed.fragments,  # the number of skipped rounds
        value=float(state.next_t),
    )
    state.renew_closed_below()
    updates.notify_round_closed(core, first_skipped_round)


# Transitions


def advance(core: SyncerCore, round_: Round) -> bool:
    """Move a round to its next state, or close it, if that is due; return whether it has moved."""
    if loop_end.is_round_needless(core.state, round_):  # only at the end of a training script's loop
        merging.decline_round(core, round_)
        return True

    transition = _TRANSITIONS.get(round_.state)
    if transition is None:  # from MERGING on, the round waits for the driver
        return False
    return transition(core, round_)


def _advance_from_open(core: SyncerCore, round_: Round) -> bool:
    """Move to READY once any learner has reached the round's step with work to merge; return whether it has moved."""
    learner = find_ready_learner(core, round_)
    if learner is None:
        return False

    round_.state = RoundState.READY
    if round_.first_ready_at == UNSET:
        round_.first_ready_at = core.now
        core.record(Kind.ROUND_READY, round=round_.t, fragment=round_.p, peer=process_of(learner))
    return True


def _advance_from_ready(core: SyncerCore, round_: Round) -> bool:
    """Begin the grace window once the round has its quorum; return whether the round has moved."""
    if returning_learners.is_waiting(core.state, core.now):
        round_.has_awaited_returns = True
    if not _has_quorum(core, round_):
        return False

    round_.state = RoundState.GRACE
    round_.quorum_at = core.now
    if not round_.has_awaited_returns:  # the length of an outage would close the adaptive window for many rounds
        core.state.sample_quorum(wait_ns=core.now - round_.first_ready_at)
    round_.window_ns = admission.grace_window_ns(core.state, core.roster)

    window_s = round_.window_ns / 1e9
    if round_.window_ns >= FOREVER:
        window_s = UNBOUNDED_WINDOW_S
    core.record(Kind.QUORUM_REACHED, round=round_.t, fragment=round_.p, value=window_s)
    return True


def _advance_from_grace(core: SyncerCore, round_: Round) -> bool:
    """Pull the admitted learners once the grace window ends; return whether the round has moved.

    The window ends early if there is nobody left to wait for. NOT_ADMITTED learners have work to merge but do not meet
    the setting ``eligibility``, and AWAITED ones, in lock step, cannot contribute yet. At the window's end the trigger,
    a rule that decides whether to sync, may close the round without a merge.
    """
    if not _has_quorum(core, round_):
        _return_to_ready(core, round_)
        return True

    standings = _group_by_standing(core, round_)
    is_window_over = core.now >= round_.quorum_at + round_.window_ns
    if not is_window_over and (standings[NOT_ADMITTED] or standings[AWAITED]):
        return False

    reason = "all_admitted"
    admitted_groups = [standings[READY], standings[BEHIND]]  # at the round's step, and short of it
    if standings[NOT_ADMITTED]:
        reason = "over"
        if admission.pulls_all_clean(core.state):
            round_.not_fresh = sorted(standings[NOT_ADMITTED])  # they ended no step in the window
            admitted_groups.append(standings[NOT_ADMITTED])
    admitted = core.roster.members(*admitted_groups)

    try:
        with logged_values.collect_in_round(round_):
            is_declined = trigger.declines_round(core, round_, admitted)
    except RuleFailed as error:
        merging.skip_round(core, round_, reason=RULE, error=str(error))
        return True

    if is_declined:
        merging.decline_round(core, round_)
    else:
        _begin_pulling(core, round_, admitted, reason)
    return True


def _advance_from_pulling(core: SyncerCore, round_: Round) -> bool:
    """Start the merge once no answer is worth waiting for; return whether the round has moved.

    If fewer than K (the quorum) contributions have arrived by then, the round returns to READY instead.
    """
    state = core.state
    num_arrived = len(round_.contributions) + len(round_.guarded)  # those that a guard has refused count too
    has_enough = num_arrived >= loop_end.required_quorum(state, round_)
    had_enough = round_.enough_at != UNSET
    if has_enough != had_enough:
        # With K contributions the others get less time. If the quorum is raised live, they get more again.
        round_.enough_at = core.now if has_enough else UNSET
        update_time_limit(core, round_)
    if not has_enough and not returning_learners.is_waiting(state, core.now):
        _pull_further_learners(core, round_)

    if core.now < round_.pull_until and pull_deadlines.is_worth_waiting(core, round_):
        return False
    if not has_enough:
        _return_to_ready(core, round_)
        return True

    # Answers to PULLs sent ahead of the round do not count toward K, so it awaits them only now, and takes them last.
    early_deadline_ns = early_pulls.answer_deadline_ns(state, round_, core.roster)
    if core.now < early_deadline_ns:
        round_.pull_until = early_deadline_ns
        return False

    leave_out_stragglers(core, round_)
    buffered_members = late_contributions.list_buffered_members(state, round_.p)
    late_contributions.move_into_round(core, round_, buffered_members)
    merging.start_merge(core, round_)
    return True


_TRANSITIONS: dict[int, Callable[[SyncerCore, Round], bool]] = {
    RoundState.OPEN: _advance_from_open,
    RoundState.READY: _advance_from_ready,
    RoundState.GRACE: _advance_from_grace,
    RoundState.PULLING: _advance_from_pulling,
}


def _return_to_ready(core: SyncerCore, round_: Round) -> None:
    """Let a round that has lost its quorum wait for a new one, and then for a new grace window."""
    round_.state = RoundState.READY
    round_.quorum_at = UNSET
    round_.stuck_since = core.now  # from now on, a PULL that stays unanswered can cost a learner its connection
    round_.enough_at = UNSET


def update_time_limit(core: SyncerCore, round_: Round) -> None:
    """Recompute a waiting round's grace window, or the deadline of its PULLs, from the current settings."""
    if round_.state == RoundState.GRACE:
        round_.window_ns = admission.grace_window_ns(core.state, core.roster)
    elif round_.state == RoundState.PULLING:
        round_.pull_until = pull_deadlines.compute_deadline_ns(core, round_)


# The quorum


def find_ready_learner(core: SyncerCore, round_: Round) -> int | None:
    """Return the ready learner with the lowest id, or else the first whose contribution has arrived, or else None.

    A learner is ready if it has reached the round's step, and has work on its fragment that may be merged.
    """
    ready_learners = core.roster.groups(_is_ready, round_, core.now)[True]
    if ready_learners:
        return min(ready_learners)
    return next(iter(round_.contributions), None)


def _is_ready(state: SyncerState, member: Member, round_: Round, now_ns: int) -> bool:
    """Return whether a learner has reached a round's step, and has work on its fragment that may be merged."""
    if not admission.has_reached(state, member, round_):
        return False
    return admission.is_clean(state, member, round_.p, now_ns)


def _has_quorum(core: SyncerCore, round_: Round) -> bool:
    """Return whether at least K learners count toward a round's quorum.

    A learner with work to merge is *ready* once it has reached the round's step, and *admitted* if it meets the setting
    ``eligibility``. It counts in any of these cases:

    - Its contribution has arrived, even if a guard has refused it.
    - It is ready and admitted. If it counted unadmitted, as it can be under ``eligibility = paced``, the grace window
      could end with nobody to pull.
    - It is admitted but behind, and any K learners have reached the round's step.

    A learner that was pulled in its current incarnation does not count while its answer is outstanding, except in a
    grace window in which groups of gossip are pulled. No round has a quorum while `returning_learners` are awaited.
    """
    state = core.state
    if returning_learners.is_waiting(state, core.now):
        return False

    standings = _group_by_standing(core, round_)
    num_arrived = len(round_.contributions) + len(round_.guarded)
    num_missing = loop_end.required_quorum(state, round_) - num_arrived - len(standings[READY])
    if round_.groups and round_.state == RoundState.GRACE:
        num_missing -= len(pull_deadlines.rank_outstanding_pulls(core, round_))
    if num_missing <= 0:
        return True

    # A learner that keeps the pace but cannot be merged, such as one on a slow link, is replaced by a slower one.
    if len(standings[BEHIND]) < num_missing:
        return False
    return admission.pace_step(state, core.roster) >= loop_end.due_step(state, round_)


def split_unpulled(core: SyncerCore, round_: Round) -> tuple[set[int], set[int]]:
    """Return the learners that a round will pull at the end of its grace window: those ready now, and the others."""
    if round_.state != RoundState.GRACE:
        return set(), set()
    standings = _group_by_standing(core, round_)
    return set(standings[READY]), standings[BEHIND] | standings[NOT_ADMITTED] | standings[AWAITED]


def _group_by_standing(core: SyncerCore, round_: Round) -> Mapping[int, set[int]]:
    """Return the ids of the learners not pulled yet, by the result of `_classify_learner`; the sets are read-only."""
    return core.roster.groups(_classify_learner, round_, core.now)


def _classify_learner(state: SyncerState, member: Member, round_: Round, now_ns: int) -> int | None:
    """Return a learner's standing in a round; None if it was pulled already, or is neither clean nor awaited.

    A clean learner has work on the fragment that may be merged. In lock step, rounds also await those without any.
    """
    if member.learner in round_.contributions or has_been_pulled(round_, member):
        return None

    if not admission.is_clean(state, member, round_.p, now_ns):
        if admission.is_awaited(state, member) and not loop_end.has_no_work_left(state, member, round_.p):
            return AWAITED
        return None

    is_admitted = admission.ELIGIBILITY[state.book.policy.eligibility]
    if not is_admitted(state, member, round_):
        return NOT_ADMITTED
    if admission.has_reached(state, member, round_):
        return READY
    return BEHIND  # admitted, although short of the round's step


# PULLs


def has_been_pulled(round_: Round, member: Member) -> bool:
    """Return whether a learner has had its PULL of this round, and so gets no other.

    Each incarnation gets one. A PULL that was refused, or whose answer was dropped, does not count: otherwise a round
    that needs this learner would wait for ever. It is repeated once newer METADATA shows work that may be merged.
    """
    if member.learner in round_.guarded:  # but a refusal by a guard, or the failure of a codec, is final
        return True

    pull = round_.pulls.get(member.learner)
    if pull is None or pull.incarnation != member.incarnation:
        return False
    return pull.state not in (PullState.REFUSED, PullState.DROPPED)


def _begin_pulling(core: SyncerCore, round_: Round, admitted: list[Member], reason: str) -> None:
    """Record that the grace window has ended for this ``reason``, and send a PULL to each admitted learner."""
    admitted_learners = {member.learner for member in admitted}
    if round_.groups:  # some were pulled with their group
        outstanding = pull_deadlines.rank_outstanding_pulls(core, round_)
        admitted_learners.update(round_.contributions, (learner for _round_trip_ns, learner in outstanding))
    round_.state = RoundState.PULLING
    round_.grace_ended_at = core.now
    round_.left_out = explain_left_out(core, round_, admitted_learners)

    waited_s = (core.now - round_.quorum_at) / 1e9
    core.record(
        Kind.GRACE_ENDED,
        round=round_.t,
        fragment=round_.p,
        value=waited_s,
        reason=reason,
        detail={"admitted": sorted(admitted_learners), "left_out": dict(round_.left_out)},
    )
    logged_values.attach_to_last_record(core, round_)

    for member in admitted:
        send_pull(core, round_, member)
    update_time_limit(core, round_)


def explain_left_out(core: SyncerCore, round_: Round, admitted_learners: set[int]) -> dict[int, str]:
    """Return the learners that a round leaves out at the end of its grace window, each with the reason."""
    reasons = {}
    for learner, member in core.state.members.items():
        if learner in admitted_learners or learner in round_.contributions:
            continue
        is_training = member.connected and member.healed  # healed: has stepped on all fragments, and is not corrupt
        if not is_training or has_been_pulled(round_, member):
            continue
        reservation = member.reserved.get(round_.p)  # an early or late PULL, perhaps with its answer
        if reservation is not None and reservation.is_buffered:  # the merge will take it from the buffer
            continue
        reasons[learner] = admission.explain_exclusion(core.state, member, round_, core.now)

    # A round that returned to READY may have pulled before. Those learners keep their reason, unless pulled again.
    for learner, earlier_reason in round_.left_out.items():
        was_pulled_in_vain = learner in round_.pulls and learner not in round_.contributions
        if was_pulled_in_vain and learner not in admitted_learners:
            reasons[learner] = earlier_reason
    return reasons


def _pull_further_learners(core: SyncerCore, round_: Round) -> None:
    """Pull learners that became ready after the grace window: they may answer before one on a slow link.

    If the quorum depends on a slow link, admitted learners short of the round's step are pulled too. Otherwise the slow
    link would set the pace, and one that is behind could never catch up.
    """
    standings = _group_by_standing(core, round_)
    if not standings[READY] and not standings[BEHIND]:
        return

    if _needs_slow_link(core, round_):
        members = core.roster.members(standings[READY], standings[BEHIND])
    else:
        members = core.roster.members(standings[READY])
    if not members:
        return

    for member in members:
        round_.left_out.pop(member.learner, None)
        send_pull(core, round_, member)
    update_time_limit(core, round_)


def _needs_slow_link(core: SyncerCore, round_: Round) -> bool:
    """Return whether the arrived contributions, and those expected over links of usual speed, are fewer than K."""
    slow_link_ns = pull_deadlines.slow_link_threshold_ns(core)
    outstanding = pull_deadlines.rank_outstanding_pulls(core, round_)  # sorted pairs of round trip and learner
    if slow_link_ns == math.inf:  # no link counts as slow
        return False

    num_arrived = len(round_.contributions) + len(round_.guarded)  # refused ones count too
    num_expected_soon = bisect_right(outstanding, (slow_link_ns, math.inf))
    return num_arrived + num_expected_soon < loop_end.required_quorum(core.state, round_)


def send_pull(core: SyncerCore, round_: Round, member: Member) -> None:
    """Ask a learner for its work on the round's fragment, on top of the base version that it has reported."""
    base_version = member.base[round_.p]  # the version that it has folded last
    record_seq = core.record(
        Kind.PULL_SENT,
        peer=process_of(member.learner),
        round=round_.t,
        fragment=round_.p,
        base_version=base_version,
        reason=round_.settings.codec,
    )

    round_.pulls[member.learner] = PullRecord(
        incarnation=member.incarnation,
        sent_at=core.now,
        base_version=base_version,
    )
    core.roster.touch(member)  # its standing in the round has changed
    note_pull_time(member, round_.t, core.now)

    core.send(
        member,
        Pull,
        round=round_.t,
        fragment=round_.p,
        base_version=base_version,
        codec=round_.settings.codec,
        origin=record_seq,
    )


def note_pull_time(member: Member, round_number: int, now_ns: int) -> None:
    """Remember when a learner was pulled, so that the round trip can be measured even after the round has closed.

    Parameters
    ----------
    round_number
        The ``t`` of the round that has sent the PULL.
    now_ns
        Time of the PULL on the syncer's clock.
    """
    member.asked[round_number] = now_ns
    if len(member.asked) > ASKED_KEPT:
        oldest_round = next(iter(member.asked))
        del member.asked[oldest_round]


def add_contribution(core: SyncerCore, round_: Round, learner: int, contribution: Contribution) -> None:
    """Keep a contribution for the merge of a round, and mark its PULL as answered.

    Parameters
    ----------
    learner
        Id of the sender.
    contribution
        It has passed the checks at its arrival. The round frees its payload when it closes.
    """
    round_.contributions[learner] = contribution
    pull = round_.pulls.get(learner)
    if pull is not None:
        pull.state = PullState.ARRIVED


def leave_out_stragglers(core: SyncerCore, round_: Round) -> None:
    """Give up a round's unanswered PULLs. If late merges are allowed, their answers may still enter a later merge."""
    outstanding = pull_deadlines.rank_outstanding_pulls(core, round_)
    stragglers = {learner for _round_trip_ns, learner in outstanding}
    for member in core.roster.members(stragglers):
        round_.pulls[member.learner].state = PullState.LIMIT
        round_.left_out[member.learner] = "pull_limit"
        member.blocked[round_.p] = "pull_limit"  # only until its next METADATA
        late_contributions.reserve_late(core, round_, member)


def on_learner_lost(core: SyncerCore, learner: int) -> None:
    """Stop all rounds from waiting for a lost learner. Its contributions that have arrived stay in their rounds."""
    for round_ in core.state.rounds.values():
        pull = round_.pulls.get(learner)
        if pull is not None and pull.state == PullState.OUTSTANDING:
            pull.state = PullState.GONE
            round_.left_out[learner] = "gone"
