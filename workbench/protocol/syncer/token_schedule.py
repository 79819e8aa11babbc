"""``inner.schedule_by = tokens`` in stored runs from before `workbench.protocol.syncer.spending`."""

import msgspec

from workbench.protocol.records import Record
from workbench.protocol.syncer import revisions
from workbench.protocol.syncer.state import Round, SyncerCore, SyncerState

WHO = "schedule"
"""Author of its changes."""


def follow_tokens(core: SyncerCore, round_: Round) -> None:
    """Tell the learners after a merge by how many steps the run's tokens are ahead of the global step.

    The CHANGEs leave before the UPDATEs, so that they hold for the next step.
    """
    state = core.state
    if state.fixed.schedule_step_tokens is msgspec.UNSET or state.flags.measures_budgets or state.ending:
        return
    offset = round(state.tokens_made / state.fixed.schedule_step_tokens) - round_.t
    if offset == state.book.learner.steps_ahead:
        return
    state.book.learner.schedule_offset = offset
    # With `assignments`, lists of a run's events pass over it, as over the frequent changes of a work policy.
    revisions.revise(core, {"values": {}, "who": WHO, "assignments": [], "schedule_offset": offset})
    revisions.tell_learners(core)


def restore(state: SyncerState, record: Record) -> None:
    """Apply the offset in a recorded change."""
    state.book.learner.schedule_offset = record.detail.get("schedule_offset", state.book.learner.schedule_offset)
