"""Rounds (t, p) from their opening to the PULLs (docs/design/protocol.md, "Rounds" and "Pacing and grace").

`merging` has the second half.
"""

from __future__ import annotations

import math
from bisect import bisect_right
from collections.abc import Callable, Mapping

from workbench.algorithms.custom_parts import RuleFailed
from workbench.protocol.messages import Pull
from workbench.protocol.records import RULE, UNSET, Kind, process_of
from workbench.protocol.syncer import (
    admission,
    early_pulls,
    late_contributions,
    logged_values,
    loop_end,
    merging,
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

SLOW_LINK_FACTOR = 2
"""Pull time above which a link is slow, as a multiple of the median over the connected learners."""


READY, BEHIND, NOT_ADMITTED, AWAITED = range(4)
"""Standing of a learner that a round has not asked: admitted at the round's step or before it; clean, but not admitted;
not clean, but awaited in lock step."""


def _standing(state: SyncerState, member: Member, round_: Round, now: int) -> int | None:
    if member.learner in round_.here or was_asked(round_, member):
        return None
    if not admission.is_clean(state, member, round_.p, now):
        is_awaited = admission.is_awaited(state, member) and not loop_end.is_spent(state, member, round_.p)
        return AWAITED if is_awaited else None
    if not admission.ELIGIBILITY[state.book.policy.eligibility](state, member, round_):
        return NOT_ADMITTED
    return READY if admission.has_reached(state, member, round_) else BEHIND


def _standings(core: SyncerCore, round_: Round) -> Mapping[int, set[int]]:
    return core.roster.groups(_standing, round_, core.now)


def _has_quorum(core: SyncerCore, round_: Round) -> bool:
    """Return whether K learners count toward a round.

    A ready learner counts if the rule would admit it (``paced`` may not), else a round could end its grace without a
    learner to ask. Once K learners have reached the round, every admitted one counts. A learner whose fragment is here
    counts. One that was pulled in its present incarnation and has not sent does not, until its fragment comes.
    """
    state = core.state
    standings = _standings(core, round_)
    arrived = len(round_.here) + len(round_.guarded)  # the quorum is about arrival, so refused contributions count
    missing = loop_end.quorum_of(state, round_) - arrived - len(standings[READY])
    if missing <= 0:
        return True
    # A learner that keeps the pace but cannot be merged, such as one on a slow link, is replaced by a slower one.
    return (
        len(standings[BEHIND]) >= missing
        and state.flags.quorum_counts_admitted
        and admission.pace_step(state, core.roster) >= loop_end.due_step(state, round_)
    )


def was_asked(round_: Round, member: Member) -> bool:
    """Return whether a learner gets no further PULL of this round.

    There is one PULL for each incarnation. But a refusal, or a dropped answer, is an answer too: after newer METADATA
    (before that the learner is not clean) it may be asked again. Otherwise a round that needs it would wait for ever.
    """
    if member.learner in round_.guarded:
        return True
    pull = round_.pulls.get(member.learner)
    return (
        pull is not None
        and pull.incarnation == member.incarnation
        and pull.state not in (PullState.REFUSED, PullState.DROPPED)
    )


def _is_ready(state: SyncerState, member: Member, round_: Round, now: int) -> bool:
    return admission.has_reached(state, member, round_) and admission.is_clean(state, member, round_.p, now)


def any_ready(core: SyncerCore, round_: Round) -> int:
    """Return the first ready learner of an open round, UNSET if there is none."""
    if ready := core.roster.groups(_is_ready, round_, core.now)[True]:
        return min(ready)
    return next(iter(round_.here), UNSET)


def advance(core: SyncerCore, round_: Round) -> bool:
    """Make the next due transition; return whether there was one."""
    if loop_end.is_needless(core.state, round_):
        merging.decline(core, round_)
        return True
    step = _STEPS.get(round_.state)
    return step(core, round_) if step else False


def _from_open(core: SyncerCore, round_: Round) -> bool:
    learner = any_ready(core, round_)
    if learner == UNSET:
        return False
    round_.state = RoundState.READY
    if round_.first_ready_at == UNSET:
        round_.first_ready_at = core.now
        core.record(Kind.ROUND_READY, round=round_.t, fragment=round_.p, peer=process_of(learner))
    return True


def _from_ready(core: SyncerCore, round_: Round) -> bool:
    if not _has_quorum(core, round_):
        return False
    round_.state = RoundState.GRACE
    round_.quorum_at = core.now
    core.state.sample_quorum(core.now - round_.first_ready_at)
    policy = core.state.book.policy
    round_.window_ns = admission.GRACE[policy.grace](core.state, core.roster)
    is_unbounded = round_.window_ns >= admission.FOREVER
    window_s = -1.0 if is_unbounded else round_.window_ns / 1e9
    core.record(Kind.QUORUM_REACHED, round=round_.t, fragment=round_.p, value=window_s)
    return True


def _from_grace(core: SyncerCore, round_: Round) -> bool:
    if not _has_quorum(core, round_):
        _back_to_ready(core, round_)
        return True
    # The window is an upper bound: it ends early when there is nobody left to wait for.
    window_is_over = core.now >= round_.quorum_at + round_.window_ns
    standings = _standings(core, round_)
    some_not_admitted = bool(standings[NOT_ADMITTED])
    if not window_is_over and (some_not_admitted or standings[AWAITED]):
        return False
    not_fresh = standings[NOT_ADMITTED] if admission.pulls_all_clean(core.state) else set()
    if not_fresh:
        round_.not_fresh = sorted(not_fresh)
    admitted = core.roster.members(standings[READY], standings[BEHIND], not_fresh)
    try:
        with logged_values.holding(round_):
            is_declined = trigger.declines(core, round_, admitted)
    except RuleFailed as error:
        merging.skip(core, round_, RULE, str(error))
        return True
    if is_declined:
        merging.decline(core, round_)
    else:
        _pull(core, round_, admitted, over=window_is_over and some_not_admitted)
    return True


def _pull(core: SyncerCore, round_: Round, admitted: list[Member], over: bool) -> None:
    """Pull all admitted learners at the end of grace."""
    state = core.state
    round_.state = RoundState.PULLING
    round_.grace_ended_at = core.now
    asked = {m.learner for m in admitted}
    # A round that returned to READY has pulled before. Those learners keep their reason, unless they are asked again.
    answered = {m: why for m, why in round_.left_out.items() if m in round_.pulls and m not in round_.here}
    left_out = {
        m.learner: admission.why_not(state, m, round_, core.now)
        for m in state.members.values()
        if m.connected
        and m.healed
        and m.learner not in asked
        and m.learner not in round_.here
        and not was_asked(round_, m)
        and not (round_.p in m.reserved and m.reserved[round_.p].is_buffered)
    }
    round_.left_out = left_out | {m: why for m, why in answered.items() if m not in asked}
    core.record(
        Kind.GRACE_ENDED,
        round=round_.t,
        fragment=round_.p,
        value=(core.now - round_.quorum_at) / 1e9,
        reason="over" if over else "all_admitted",
        detail={"admitted": sorted(asked), "left_out": dict(round_.left_out)},
    )
    logged_values.release(core, round_)
    for member in admitted:
        _send_pull(core, round_, member)
    renew_limits(core, round_)


def _send_pull(core: SyncerCore, round_: Round, member: Member) -> None:
    base = member.base[round_.p]
    origin = core.record(
        Kind.PULL_SENT,
        peer=process_of(member.learner),
        round=round_.t,
        fragment=round_.p,
        base_version=base,
        reason=round_.settings.codec,
    )
    round_.pulls[member.learner] = PullRecord(member.incarnation, core.now, base)
    core.roster.touch(member)
    note_asked(member, round_.t, core.now)
    core.send(
        member, Pull, round=round_.t, fragment=round_.p, base_version=base, codec=round_.settings.codec, origin=origin
    )


def note_asked(member: Member, t: int, now: int) -> None:
    """Store the time of a PULL until its answer, even beyond the end of the round."""
    member.asked[t] = now
    if len(member.asked) > ASKED_KEPT:
        del member.asked[next(iter(member.asked))]


def is_outstanding(round_: Round, member: Member) -> bool:
    """Return whether a learner was pulled in its present incarnation and has not answered."""
    pull = round_.pulls.get(member.learner)
    return (
        pull is not None
        and pull.state == PullState.OUTSTANDING
        and member.connected
        and pull.incarnation == member.incarnation
    )


def _outstanding_pull_ns(state: SyncerState, member: Member, round_: Round, now: int) -> float | None:
    return member.pull_ema if is_outstanding(round_, member) else None


def _outstanding(core: SyncerCore, round_: Round) -> list[tuple[float, int]]:
    """Return the average pull time [ns] and the id of each learner whose answer is outstanding, fastest first."""
    return core.roster.ranking(_outstanding_pull_ns, round_)


def _from_pulling(core: SyncerCore, round_: Round) -> bool:
    enough = len(round_.here) + len(round_.guarded) >= loop_end.quorum_of(core.state, round_)
    had_enough = round_.enough_at != UNSET
    if enough != had_enough and core.state.flags.limits_wait_for_stragglers:
        # With K fragments the others have less time; if the quorum is raised live, they have more again.
        round_.enough_at = core.now if enough else UNSET
        renew_limits(core, round_)
    if not enough and core.state.flags.pulls_after_grace:
        _pull_more(core, round_)
    if core.now < round_.pull_until and _waits(core, round_):
        return False
    if not enough:
        _back_to_ready(core, round_)
        return True
    # Early answers do not count toward K, so a round waits for them only now, and takes the buffered ones last.
    if core.now < (until := early_pulls.expected_until(core.state, round_, core.roster)):
        round_.pull_until = until
        return False
    for member in core.roster.members({learner for _, learner in _outstanding(core, round_)}):
        round_.pulls[member.learner].state = PullState.LIMIT
        round_.left_out[member.learner] = "pull_limit"
        member.blocked[round_.p] = "pull_limit"
        late_contributions.reserve_late(core, round_, member)
    late_contributions.take(core, round_, late_contributions.buffered(core.state, round_.p))
    merging.merge(core, round_)
    return True


def _pull_more(core: SyncerCore, round_: Round) -> None:
    """Pull learners that became ready after the grace window: they may answer before one on a slow link.

    If links of the usual speed provide fewer than K fragments, admitted learners are pulled too. Otherwise a far
    learner would set the pace, and one that is behind could never catch up.
    """
    standings = _standings(core, round_)
    if not standings[READY] and not standings[BEHIND]:
        return
    slow_ns = _slow_link_ns(core)
    expected_soon = bisect_right(_outstanding(core, round_), (slow_ns, math.inf))
    without_slow_links = len(round_.here) + len(round_.guarded) + expected_soon
    needs_slow_link = slow_ns != math.inf and without_slow_links < loop_end.quorum_of(core.state, round_)
    more = core.roster.members(standings[READY], standings[BEHIND] if needs_slow_link else set())
    for member in more:
        round_.left_out.pop(member.learner, None)
        _send_pull(core, round_, member)
    if more:
        renew_limits(core, round_)


def _pull_ns(state: SyncerState, member: Member) -> float | None:
    return member.pull_ema if member.connected and member.pull_ema >= 0 else None


def _slow_link_ns(core: SyncerCore) -> float:
    """Return the average pull time above which a link is slow compared to the other connected learners' links."""
    ranking: list[tuple[float, int]] = core.roster.ranking(_pull_ns)
    if not ranking or not core.state.flags.detects_slow_links:
        return math.inf
    # Relative to the median, so that a busy host does not make every link slow.
    return SLOW_LINK_FACTOR * ranking[(len(ranking) - 1) // 2][0]


def _waits(core: SyncerCore, round_: Round) -> bool:
    """Return whether a round waits for a fragment: for any until K have arrived, then for those expected in time."""
    outstanding = _outstanding(core, round_)
    if round_.enough_at == UNSET or not outstanding:
        return bool(outstanding)
    slow_ns = _slow_link_ns(core)
    for pull_ns, learner in outstanding:
        deadline = round_.pull_until
        if pull_ns > slow_ns:  # it gets only the room that the grace policy leaves: any more would delay every round
            deadline = min(deadline, _room_until(core, round_))
        if round_.pulls[learner].sent_at + pull_ns <= deadline:
            return True
    return False


def _back_to_ready(core: SyncerCore, round_: Round) -> None:
    """Return to READY with fewer than K; grace starts again after the next quorum, the time of unanswered PULLs now."""
    round_.state = RoundState.READY
    round_.quorum_at = UNSET
    round_.stuck_since = core.now
    round_.enough_at = UNSET


def renew_limits(core: SyncerCore, round_: Round) -> None:
    """Compute the grace window or the pull limit of a waiting round from the current settings."""
    state = core.state
    if round_.state == RoundState.GRACE:
        round_.window_ns = admission.GRACE[state.book.policy.grace](state, core.roster)
    elif round_.state == RoundState.PULLING:
        outstanding = [state.members[learner] for _, learner in _outstanding(core, round_)]
        since = round_.grace_ended_at
        if state.flags.times_from_last_pull:  # a learner that was pulled after the grace window needs its time too
            since = max([since, *(round_.pulls[m.learner].sent_at for m in outstanding)])
        round_.pull_until = since + admission.pull_limit_ns(state, outstanding)
        if round_.enough_at != UNSET:
            round_.pull_until = min(round_.pull_until, _rest_until(core, round_))


def _rest_until(core: SyncerCore, round_: Round) -> int:
    """Return the time until which a round with K fragments waits for the others [ns].

    Whatever the grace policy, learners with equally fast links get the usual time of a pull.
    """
    usual = max((core.state.members[m].pull_ema for m in round_.here), default=-1.0)
    return max(_room_until(core, round_), round_.enough_at + int(admission.PULL_LIMIT_FACTOR * usual))


def _room_until(core: SyncerCore, round_: Round) -> int:
    """Return the time until which the grace policy allows late fragments [ns]."""
    return round_.quorum_at + admission.ROOM[core.state.book.policy.grace](core.state, core.roster)


def on_learner_lost(core: SyncerCore, learner: int) -> None:
    """Note a lost learner: it answers none of its pulls, but its sent fragments stay."""
    for round_ in core.state.rounds.values():
        pull = round_.pulls.get(learner)
        if pull is not None and pull.state == PullState.OUTSTANDING:
            pull.state = PullState.GONE
            round_.left_out[learner] = "gone"


def keep(core: SyncerCore, round_: Round, learner: int, contribution: Contribution) -> None:
    """Keep an arrived fragment."""
    round_.here[learner] = contribution
    pull = round_.pulls.get(learner)
    if pull is not None:
        pull.state = PullState.ARRIVED


_STEPS: dict[int, Callable[[SyncerCore, Round], bool]] = {
    RoundState.OPEN: _from_open,
    RoundState.READY: _from_ready,
    RoundState.GRACE: _from_grace,
    RoundState.PULLING: _from_pulling,
}


def skip_backlog(core: SyncerCore) -> None:
    """Skip the whole periods by which the learners are ahead, which keeps the order of fragments."""
    state = core.state
    ahead = min(admission.pace_step(state, core.roster), loop_end.last_step(state))
    if ahead < state.next_t + state.fixed.period or state.fixed.pace != "steps":
        return
    first = state.next_t
    period = state.fixed.period
    periods = (ahead - first) // period
    state.next_t = first + periods * period
    core.record(
        Kind.ROUND_SKIPPED,
        round=first,
        fragment=-1,
        reason="backlog",
        steps=periods * state.fixed.fragments,
        value=float(state.next_t),
    )
    state.renew_closed_below()
    updates.notify(core, first)


def open_rounds(core: SyncerCore) -> bool:
    """Open all rounds that may open: in order of t, before they are due, one at a time for each fragment."""
    state = core.state
    if not state.began or state.ending:
        return False
    opened = False
    while len(state.rounds) < min(state.fixed.in_flight_max, state.fixed.rounds - state.rounds_done):
        skip_backlog(core)
        while state.version_rounds[state.next_p] >= state.next_t:  # a restored checkpoint has merged it already
            state.next_t, state.next_p = state.fixed.round_after(state.next_t)
        t = state.next_t
        p = state.next_p
        if loop_end.is_last(state, t - state.fixed.period):
            state.renew_closed_below()
            break
        # A merge builds on the previous version of its fragment, so that one's round must close first.
        if any(r.p == p for r in state.rounds.values()):
            break
        revision = state.book.revision
        state.open_round(t, p, revision, core.now)
        core.record(Kind.ROUND_OPENED, round=t, fragment=p, version=state.versions[p], setting=revision)
        state.opened_t = t
        state.next_t, state.next_p = state.fixed.round_after(t)
        opened = True
    if opened:
        state.renew_closed_below()
    return opened
