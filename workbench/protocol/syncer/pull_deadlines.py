"""The time for which a round waits for the answers to its PULLs (docs/design/protocol.md, "Late fragments").

A learner's round trip is the moving average of the times from a PULL to its answer. A straggler is a learner that has
not answered when the round has its K contributions. These rules are our own, not the paper's.
"""

import math

from workbench.protocol.records import UNSET
from workbench.protocol.syncer import admission
from workbench.protocol.syncer.state import NOT_MEASURED, Member, PullState, Round, SyncerCore, SyncerState

SLOW_LINK_FACTOR = 2
"""Round trip above which a link is slow, as a multiple of the median over the connected learners."""


def compute_deadline_ns(core: SyncerCore, round_: Round) -> int:
    """Return the time at which a round gives up its outstanding PULLs."""
    state = core.state
    outstanding = rank_outstanding_pulls(core, round_)
    awaited_members = [state.members[learner] for _round_trip_ns, learner in outstanding]

    # A learner that was pulled after the grace window needs its time too.
    pull_times_ns = [round_.pulls[member.learner].sent_at for member in awaited_members]
    start_ns = max([round_.grace_ended_at, *pull_times_ns])
    deadline_ns = start_ns + admission.pull_limit_ns(state, awaited_members)

    if round_.enough_at == UNSET:  # fewer than K contributions have arrived
        return deadline_ns
    return min(deadline_ns, _straggler_deadline_ns(core, round_))


def _straggler_deadline_ns(core: SyncerCore, round_: Round) -> int:
    """Return the time until which a round that has K contributions waits for the others.

    Even if the grace policy allows no wait, they get a multiple of the longest round trip among the learners that have
    answered. So learners with equally fast links are not left out.
    """
    round_trips_ns = [core.state.members[learner].pull_ema for learner in round_.contributions]
    longest_ns = max(round_trips_ns, default=NOT_MEASURED)
    link_deadline_ns = round_.enough_at + int(admission.PULL_LIMIT_FACTOR * longest_ns)
    return max(_grace_deadline_ns(core, round_), link_deadline_ns)


def _grace_deadline_ns(core: SyncerCore, round_: Round) -> int:
    """Return the time until which the grace policy allows a round to wait for late contributions."""
    allowed_wait_ns = admission.ROOM[core.state.book.policy.grace]
    return round_.quorum_at + allowed_wait_ns(core.state, core.roster)


def is_worth_waiting(core: SyncerCore, round_: Round) -> bool:
    """Return whether a round should go on waiting for the answer to a PULL.

    Until K contributions have arrived it waits for any answer, and afterwards only for one that is expected in time.
    """
    outstanding = rank_outstanding_pulls(core, round_)
    if not outstanding:
        return False
    if round_.enough_at == UNSET:
        return True

    slow_link_ns = slow_link_threshold_ns(core)
    for round_trip_ns, learner in outstanding:
        deadline_ns = round_.pull_until
        if round_trip_ns > slow_link_ns:
            # A slow link gets only the time that the grace policy allows: any more would delay every round.
            deadline_ns = min(deadline_ns, _grace_deadline_ns(core, round_))
        expected_at_ns = round_.pulls[learner].sent_at + round_trip_ns
        if expected_at_ns <= deadline_ns:
            return True
    return False


def rank_outstanding_pulls(core: SyncerCore, round_: Round) -> list[tuple[float, int]]:
    """Return the average round trip [ns] and the id of each learner that has yet to answer a round, fastest first."""
    return core.roster.ranking(_outstanding_round_trip_ns, round_)


def _outstanding_round_trip_ns(state: SyncerState, member: Member, round_: Round, now_ns: int) -> float | None:
    """Return a learner's average round trip for the roster's ranking; None unless it has yet to answer the round."""
    if not is_outstanding(round_, member):
        return None
    return member.pull_ema


def is_outstanding(round_: Round, member: Member) -> bool:
    """Return whether a connected learner was pulled in its current incarnation, and has not answered."""
    pull = round_.pulls.get(member.learner)
    if pull is None or pull.state != PullState.OUTSTANDING:
        return False
    return member.connected and pull.incarnation == member.incarnation


def slow_link_threshold_ns(core: SyncerCore) -> float:
    """Return the average round trip above which a link counts as slow; infinity if none can.

    It is relative to the median of the connected learners, so that a busy host does not make every link slow.
    """
    ranking: list[tuple[float, int]] = core.roster.ranking(_measured_round_trip_ns)
    if not ranking:
        return math.inf

    lower_middle = (len(ranking) - 1) // 2
    median_ns, _learner = ranking[lower_middle]
    return SLOW_LINK_FACTOR * median_ns


def _measured_round_trip_ns(state: SyncerState, member: Member) -> float | None:
    """Return a learner's average round trip for the roster's ranking; None if it is disconnected or not measured."""
    if member.connected and member.pull_ema >= 0:
        return member.pull_ema
    return None
