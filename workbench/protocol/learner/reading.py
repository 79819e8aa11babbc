"""The sequences that a learner reads under a budget of epochs (docs/design/protocol.md, "Epochs").

`workbench.protocol.syncer.dealing` decides which ones it holds. In other runs these functions do nothing.
"""

import msgspec

from workbench.algorithms.sequence_ranges import Ranges, split_ranges, subtract_ranges, unite_ranges
from workbench.protocol.events import StepEnded
from workbench.protocol.learner.state import LearnerState, Reading
from workbench.protocol.messages import SyncerMessage
from workbench.protocol.records import FOREVER
from workbench.protocol.settings import EpochSettings


def note_dealt(state: LearnerState, message: SyncerMessage) -> None:
    """Take the sequences that a message's header deals to the learner."""
    if message.dealt is None:
        return
    if not isinstance(state.reading, Reading):
        state.reading = Reading()
    state.reading.dealt = message.dealt


def has_run_out(state: LearnerState) -> bool:
    """Return whether the learner has read all that was dealt to it."""
    reading = state.reading
    return isinstance(reading, Reading) and not subtract_ranges(reading.dealt, reading.read)


def begin_step(state: LearnerState, batch: int, accumulation: int) -> Ranges | msgspec.UnsetType:
    """Choose the sequences of the next step. If it holds too few, those beyond the end of a part fill the batch."""
    reading = state.reading
    epochs = state.fixed.epochs
    if not isinstance(reading, Reading) or not isinstance(epochs, EpochSettings):
        return msgspec.UNSET

    part = state.learner % len(epochs.part_sizes)
    beyond_budget = (part, epochs.part_sizes[part], FOREVER)
    unread = subtract_ranges((*reading.dealt, beyond_budget), reading.read)
    reading.in_step, _ = split_ranges(unread, state.fixed.count_step_sequences(state.learner, batch, accumulation))
    return reading.in_step


def end_step(state: LearnerState, event: StepEnded) -> Ranges:
    """Return the sequences that a step has read. A fault may have shrunk its batch, which leaves the others unread."""
    reading = state.reading
    if not isinstance(reading, Reading):
        return ()
    count = state.fixed.count_step_sequences(state.learner, event.batch, event.accumulation)
    sequences, _ = split_ranges(reading.in_step, count)
    reading.read = unite_ranges(reading.read, sequences)
    reading.in_step = ()
    return sequences
