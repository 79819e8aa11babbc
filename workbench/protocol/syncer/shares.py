"""The learners' shares of a constant ``global_batch``."""

from workbench.protocol.details import Detail
from workbench.protocol.syncer import guards, revisions
from workbench.protocol.syncer.learner_settings import takes_turns
from workbench.protocol.syncer.state import Member, SyncerCore, SyncerState

SHARING = "global_batch"
"""Author of the changes of settings that share out the global batch."""


def shares_of(state: SyncerState, present: list[int]) -> dict[int, int]:
    """Return each learner's micro-batches of a step, with the remainder at the first learners (`takes_turns`)."""
    policy = state.book.policy
    if not policy.global_batch or not present:
        return {}
    micro_batches = round(policy.global_batch / state.book.learner.batch)
    each, remainder = divmod(micro_batches, len(present))
    shares = {}
    for place, learner in enumerate(present):
        share = each + 1 if place < remainder else each
        shares[learner] = max(1, min(share, policy.accumulation_max))
    return shares


def share_with(core: SyncerCore, member: Member) -> None:
    """Give a new learner its share; before rounds begin, all expected learners have one."""
    state = core.state
    present = state.shares if state.began else guards.expected_learners(state)
    _share_out(core, sorted({*present, member.learner}), but=member)


def share_without(core: SyncerCore, learner: int) -> None:
    """Give the share of a learner to the others."""
    if not core.state.ending:
        _share_out(core, [m for m in core.state.shares if m != learner])


def share_again(core: SyncerCore, but: Member | None = None) -> None:
    """Distribute the batch again after a change of settings."""
    _share_out(core, [m.learner for m in core.state.members.values() if m.connected], but)


def _share_out(core: SyncerCore, present: list[int], but: Member | None = None) -> None:
    state = core.state
    shares = shares_of(state, present)
    if shares == state.shares:
        return
    state.shares = shares
    detail: Detail = {"values": {}, "who": SHARING, "shares": [list(pair) for pair in shares.items()]}
    if takes_turns(state):
        detail["in_turn"] = True
    revisions.revise(core, detail)
    revisions.tell_learners(core, but)
