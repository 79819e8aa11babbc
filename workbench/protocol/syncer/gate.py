"""The gate before every merge (docs/design/protocol.md, "The gate before a merge").

The quorum counts arrivals. A round can still reach its merge with fewer contributions: guards and codecs refuse some,
a weight can be 0, and the last rounds of a run need no quorum. What a merge needs is therefore checked here, once.
"""

from collections.abc import Sequence

from workbench.config.registry import min_contributions
from workbench.protocol.syncer.state import Member, Round, SyncerState


def required_arrivals(state: SyncerState, merge: str) -> int:
    """Return the fewest contributions, refused ones included, with which one of a run's last rounds may merge.

    A rule that needs several lets them outvote each other, and the quorum decides how many bad ones it withstands. So
    it keeps its quorum to the end. Any other rule merges whatever work is left.
    """
    num_needed = min_contributions(merge)
    if num_needed == 1:
        return 1
    return max(num_needed, state.book.policy.quorum)


def has_enough_contributions(state: SyncerState, round_: Round, weights: Sequence[float]) -> bool:
    """Return whether a round's merge rule would get what it needs; one with weight 0 never reaches the rule."""
    merge = round_.settings.merge
    num_arrived = len({*round_.contributions, *round_.guarded})
    if is_in_last_rounds(state) and num_arrived < required_arrivals(state, merge):
        return False
    num_weighted = sum(weight > 0.0 for weight in weights)
    return num_weighted >= min_contributions(merge)


def is_in_last_rounds(state: SyncerState) -> bool:
    """Return whether the budget is spent or a script's loop has ended, so that rounds do with the work that is left."""
    return bool(state.closing) or isinstance(state.loop_end, int)


def is_thinned_out(state: SyncerState, round_: Round) -> bool:
    """Return whether refusals or the end of the run may have left a round with fewer contributions than usual."""
    return is_in_last_rounds(state) or bool(round_.guarded)


def awaits_witness(state: SyncerState, round_: Round) -> bool:
    """Return whether a fragment's first contribution waits for a second, by which the guard on norms can judge it.

    It does so only if it could ruin the params, and while another learner is training.
    """
    if not state.book.policy.guard_norm or is_in_last_rounds(state):
        return False
    if any(member.norms.get(round_.p) for member in state.members.values()):
        return False

    arrived = dict(round_.contributions)
    for learner, member in state.members.items():
        reservation = member.reserved.get(round_.p)
        if reservation is not None and reservation.contribution is not None:
            arrived[learner] = reservation.contribution
    if len(arrived) != 1 or not any(contribution.is_far_out for contribution in arrived.values()):
        return False
    return any(_can_witness(state, member) for learner, member in state.members.items() if learner not in arrived)


def _can_witness(state: SyncerState, member: Member) -> bool:
    # A learner that hangs in its first steps never counts as stalled, so the wait for it needs another limit.
    is_starting = member.last_heard <= state.began_at + state.fixed.heartbeat_limit_ns
    return member.connected and (member.healed or is_starting) and not (member.stalled or member.quarantined)
