"""Decoding of the recorded inputs of state machines, and the rerun of a learner's machine on them."""

from collections import deque
from collections.abc import Callable, Sequence
from typing import Any

import msgspec

from workbench.config import RunConfig
from workbench.protocol.actions import Action
from workbench.protocol.events import SyncerInput
from workbench.protocol.learner import state_copy
from workbench.protocol.learner.input_log import Begun, JournalledLearner, PendingInputs, read, stored
from workbench.protocol.learner.state import LearnerState, new_state
from workbench.protocol.records import Record, first_unlike, label_of, process_of
from workbench.protocol.settings import fixed_settings_of, learner_settings_of
from workbench.tape.errors import TapeError, first_line
from workbench.tape.journal.file import Input

_decode_syncer_event = msgspec.msgpack.Decoder(SyncerInput).decode
_decode_record = msgspec.msgpack.Decoder(Record).decode
_encode = msgspec.msgpack.Encoder().encode

MAIL_KEPT = 1 << 16
"""Most messages of the syncer that are kept until their learner receives them."""


class StoredLearner(msgspec.Struct):
    """A learner's machine after its last input in the journal, with the records that have not yet come there."""

    state: LearnerState
    pending: PendingInputs
    unjournalled: list[Record]


def decode_input(decode: Callable[[bytes], Any], data: bytes, description: str, task: str = "run the machines") -> Any:
    """Decode an input of a state machine; `TapeError` if it has the format of another version.

    Parameters
    ----------
    decode
        The decoder for that machine's inputs.
    data
        The encoded input.
    description, task
        Words for the error: which input this is, and what the user should do with the other version.
    """
    try:
        return decode(data)
    except msgspec.DecodeError as error:
        raise TapeError(
            f"{description} was recorded by another version ({first_line(error)}); "
            f"{task} with the version that made the tape"
        ) from error


def decode_syncer_input(item: Input, number: int, task: str = "run the machines") -> Any:
    """Return the event that the syncer's machine was given; `TapeError` if it has the format of another version.

    Parameters
    ----------
    item
        The recorded input.
    number, task
        For the error: the input's number, and what the user should do with the other version.
    """
    description = f"input {number} of {label_of(item.process)}"
    return decode_input(_decode_syncer_event, item.data, description, task)


class LearnerRerun:
    """A learner's state machine, run again on its recorded inputs through all of the learner's restarts.

    Parameters
    ----------
    learner
        The learner's id.
    config
        The run's settings.
    recorded
        The learner's records on the tape, in journal order. The caller may append to this list, and `forget_compared`
        empties it.
    get_message
        Returns connection and message, given the number of a message of the syncer.
    get_checkpoint_facts
        Returns the learner's counters in a checkpoint, given its number.
    """

    def __init__(
        self,
        learner: int,
        config: RunConfig,
        recorded: list[Record],
        get_message: Callable[[int], tuple[int, Any]],
        get_checkpoint_facts: Callable[[int], dict[str, Any]],
    ) -> None:
        self.learner = learner
        self.config = config
        self._recorded = recorded
        self._get_message = get_message
        self._get_checkpoint_facts = get_checkpoint_facts
        self.machine: JournalledLearner | None = None
        self.recomputed: deque[Record] = deque()  # records of the rerun that have yet to be compared
        self._cursor = 0  # index in `_recorded` of the counterpart of the first of them

    def handle_input(self, item: Input) -> list[Action]:
        """Pass a recorded input to the machine, and return its actions.

        An input without its record is skipped: the syncer died while writing, and both follow again.
        """
        label = label_of(process_of(self.learner))
        entry = decode_input(stored, item.data, f"an input of {label}")  # `stored` is the decoder
        if isinstance(entry, Begun):  # the first input of each process
            return self._start_machine(entry, item)

        next_index = self._cursor + len(self.recomputed)
        if self.machine is None or next_index >= len(self._recorded):
            return []

        # A stored input omits what the next record or the syncer's message already holds.
        event = read(entry, self._recorded[next_index], self._get_message)
        actions = self.machine.handle(item.time_ns, event)
        self.recomputed += self.machine.made  # the records that this input has produced
        return actions

    def _start_machine(self, begun: Begun, item: Input) -> list[Action]:
        """Start the machine of a new process of the learner. The unsent records of the previous one are lost."""
        self.recomputed.clear()
        while self._cursor < len(self._recorded):  # skip the records of the learner's earlier lives
            if self._recorded[self._cursor].incarnation >= item.incarnation:
                break
            self._cursor += 1

        fixed_settings = fixed_settings_of(self.config)
        learner_settings = learner_settings_of(self.config)
        # ``begun.number`` tells the learner's processes apart.
        state = new_state(self.learner, begun.number, fixed_settings, learner_settings)
        checkpoint = begun.checkpoint  # stored as -1 if the process did not start from one
        if checkpoint >= 0:
            state_copy.restore(state, self._get_checkpoint_facts(checkpoint), checkpoint)

        self.machine = JournalledLearner(state)
        return self.machine.start(item.time_ns)

    def get_recorded_counterparts(self) -> Sequence[Record]:
        """Return the records of the tape that correspond to ``recomputed``, as far as the tape has them."""
        return self._recorded[self._cursor : self._cursor + len(self.recomputed)]

    def compare_records(self) -> tuple[Record, Record] | None:
        """Consume the recomputed records that the tape also has by now, up to the first that differs.

        Return that one as recorded and as recomputed, or None if all are equal.
        """
        while self.recomputed and self._cursor < len(self._recorded):
            recomputed = _round_trip_record(self.recomputed.popleft())
            recorded = self._recorded[self._cursor]
            self._cursor += 1
            if first_unlike(recorded, recomputed):  # the name of the first field that differs, or ""
                return recorded, recomputed
        return None

    def forget_compared(self) -> None:
        """Compare the tape's records so far with those of the rerun, and empty the list of the former.

        A machine that has not reproduced all of them is given up, until the learner's next process starts.
        """
        mismatch = self.compare_records()
        has_missed_records = self._cursor < len(self._recorded)
        if mismatch is not None or has_missed_records:
            self.machine = None
            self.recomputed.clear()
        self._recorded.clear()
        self._cursor = 0

    def export_state(self) -> StoredLearner:
        """Return what `restore` needs, without copying the machine's state. Call `forget_compared` first."""
        assert self.machine is not None
        return StoredLearner(
            state=self.machine.state, pending=self.machine.pending_inputs(), unjournalled=list(self.recomputed)
        )

    def restore(self, learner: StoredLearner) -> None:
        """Continue from a stored state, which will change in place. The tape's records must be those after it."""
        self.machine = JournalledLearner(learner.state, learner.pending)
        self.recomputed = deque(learner.unjournalled)


def _round_trip_record(record: Record) -> Record:
    """Return a record as it would be read from a journal: with lists for the tuples in its detail, for example."""
    return _decode_record(_encode(record))
