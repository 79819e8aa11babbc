"""Copies that wait for their round's PULL, with ``capture_at = due`` (docs/design/protocol.md, "Pulls").

The executor keeps the values by itself: from the step at which a fragment is due, until the fragment is replaced or due
again. So a replay needs no record of it. A copy that is noted here must never outlast those values.
"""

from workbench.algorithms.fragments import due_fragment
from workbench.protocol.learner.state import DueCopy, LearnerState
from workbench.protocol.messages import Pull


def _due_at(state: LearnerState, g: int) -> int:
    fixed = state.fixed
    return due_fragment(g, fixed.offsets, fixed.sync_interval) if fixed.captures_when_due else -1


def step_starts(state: LearnerState) -> None:
    """Give up the copy of an earlier round that this step will replace, perhaps before the machine hears of its end."""
    state.due.pop(_due_at(state, state.g + 1), None)


def note_due_copy(state: LearnerState) -> None:
    """Note the copy of the fragment that is due now."""
    if (p := _due_at(state, state.g)) >= 0:
        state.due[p] = DueCopy(state.g, state.n, state.total_tokens)


def asked_for(state: LearnerState, pull: Pull) -> DueCopy | None:
    """Return the copy that answers a PULL; None if the present values do.

    An early PULL names the steps that it wants, and a learner that must leave hands in all that it has.
    """
    copy = state.due.get(pull.fragment)
    if copy is None or copy.round != pull.round or pull.min_steps or state.parting is not None:
        return None
    return copy
