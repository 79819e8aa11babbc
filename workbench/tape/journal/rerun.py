"""Recorded inputs of the machines, and a learner's machine that takes them again."""

from __future__ import annotations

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

_decode = msgspec.msgpack.Decoder(SyncerInput).decode
_record = msgspec.msgpack.Decoder(Record).decode
_encode = msgspec.msgpack.Encoder().encode

MAIL_KEPT = 1 << 16
"""Most messages of the syncer that are kept until their learner receives them."""


class StoredLearner(msgspec.Struct):
    """A learner's machine after its last input in the journal, with the records that have not yet come there."""

    state: LearnerState
    pending: PendingInputs
    unjournalled: list[Record]


def decode_input(decode: Callable[[bytes], Any], data: bytes, what: str, then: str = "run the machines") -> Any:
    """Decode an input of a machine; `TapeError` if another version has recorded it."""
    try:
        return decode(data)
    except msgspec.DecodeError as error:
        raise TapeError(
            f"{what} was recorded by another version ({first_line(error)}); {then} with the version that made the tape"
        ) from error


def decode_syncer_input(item: Input, number: int, then: str = "run the machines") -> Any:
    """Return an input of the syncer's machine."""
    return decode_input(_decode, item.data, f"input {number} of {label_of(item.process)}", then)


class LearnerRerun:
    """A learner's machine through all of its processes.

    ``own`` are the learner's records on the tape, in journal order, which may still grow. ``message`` returns
    connection and message for the number of a message of the syncer, ``facts`` the learner's counters in a checkpoint.
    """

    def __init__(
        self,
        learner: int,
        config: RunConfig,
        own: list[Record],
        message: Callable[[int], tuple[int, Any]],
        facts: Callable[[int], dict[str, Any]],
    ) -> None:
        self.learner = learner
        self.config = config
        self.own = own
        self._message = message
        self._facts = facts
        self.machine: JournalledLearner | None = None
        self.made: deque[Record] = deque()  # records that `compare` has not taken
        self._at = 0

    def take(self, item: Input) -> list[Action]:
        """Handle an input; return what the machine does.

        An input without its record is skipped: the syncer died while writing, and both follow again.
        """
        entry = decode_input(stored, item.data, f"an input of {label_of(process_of(self.learner))}")
        following = self._at + len(self.made)
        if isinstance(entry, Begun):
            return self._begin(entry, item)
        if self.machine is None or following >= len(self.own):
            return []
        done = self.machine.handle(item.time_ns, read(entry, self.own[following], self._message))
        self.made += self.machine.made
        return done

    def _begin(self, begun: Begun, item: Input) -> list[Action]:
        """Start another process; unsent records of the one before are lost."""
        self.made.clear()
        while self._at < len(self.own) and self.own[self._at].incarnation < item.incarnation:
            self._at += 1
        settings = fixed_settings_of(self.config), learner_settings_of(self.config)
        state = new_state(self.learner, begun.number, *settings)
        if begun.snapshot >= 0:
            state_copy.restore(state, self._facts(begun.snapshot), begun.snapshot)
        self.machine = JournalledLearner(state)
        return self.machine.start(item.time_ns)

    def recorded(self) -> Sequence[Record]:
        """Return the records of the tape in the places of ``made``, as far as there are any."""
        return self.own[self._at : self._at + len(self.made)]

    def compare(self) -> tuple[Record, Record] | None:
        """Take the records that the tape has by now; return the first that differs, as recorded and as made."""
        while self.made and self._at < len(self.own):
            recomputed = _plain(self.made.popleft())
            recorded = self.own[self._at]
            self._at += 1
            if first_unlike(recorded, recomputed):
                return recorded, recomputed
        return None

    def forget_compared(self) -> None:
        """Empty ``own``. A machine that has not made these records is given up, until the learner's next process."""
        if self.compare() is not None or self._at < len(self.own):
            self.machine = None
            self.made.clear()
        self.own.clear()
        self._at = 0

    def stored(self) -> StoredLearner:
        """Return the machine's state, after `forget_compared`."""
        assert self.machine is not None
        return StoredLearner(self.machine.state, self.machine.pending_inputs(), list(self.made))

    def restore(self, learner: StoredLearner) -> None:
        """Go on from a stored state, which is changed in place; ``own`` holds only the records after it."""
        self.machine = JournalledLearner(learner.state, learner.pending)
        self.made = deque(learner.unjournalled)


def _plain(record: Record) -> Record:
    return _record(_encode(record))
