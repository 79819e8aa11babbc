"""The paper's pace: any learner's step makes a round ready (docs/design/protocol.md, "Pace by any step").

Rounds are then numbered apart from steps, and only the grace window keeps them from following every single step. So the
syncer notes which round a learner has reached, and tells learners the global step for their learning rate schedule.
"""

from workbench.protocol.records import FOREVER, Record
from workbench.protocol.syncer import loop_end
from workbench.protocol.syncer.state import Member, RoundState, SyncerState

ANY_STEP = "any_step"


def note_new_step(state: SyncerState, member: Member) -> None:
    """Let a learner's step count for the oldest round that has not begun to pull."""
    if state.fixed.pace == ANY_STEP:
        waiting = (round_.t for round_ in state.rounds.values() if round_.state <= RoundState.GRACE)
        member.reached_round = next(waiting, state.next_t)


def reached_round(state: SyncerState, member: Member) -> int:
    """Return the newest round t that a learner has reached, which under the other paces is its global step."""
    if state.fixed.pace != ANY_STEP:
        return member.g
    if member.g >= loop_end.last_step(state):  # its script will make no further step
        return FOREVER
    return member.reached_round or 0


def note_step(state: SyncerState, record: Record) -> None:
    """Keep the highest global step that any learner has completed; an empty step after a script's loop is none."""
    if state.fixed.pace == ANY_STEP:
        state.global_step = max(state.global_step or 0, record.global_step + bool(record.tokens))
