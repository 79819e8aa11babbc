"""Journals of the small world, identified by the state that a restart makes of them."""

from collections.abc import Callable
from typing import Any, NamedTuple

import msgspec

from tests.model_checking import canonical_forms, invariants
from workbench.protocol import actions as act
from workbench.protocol.learner.state import LearnerState
from workbench.protocol.messages import LearnerMessage, SyncerMessage
from workbench.protocol.records import SYNCER, Kind, Record
from workbench.protocol.settings import (
    FixedSettings,
    VersionedSettings,
)
from workbench.protocol.syncer import restart
from workbench.protocol.syncer.state import SyncerState
from workbench.virtual.backend import SymbolicContribution

_PASSED_OVER = (
    Kind.ROUND_READY,
    Kind.QUORUM_REACHED,
    Kind.GRACE_ENDED,
    Kind.PULL_SENT,
    Kind.UPDATE_SENT,
    Kind.FRAGMENT_ARRIVED,
    Kind.FRAGMENT_DROPPED,
    Kind.REFUSAL_ARRIVED,
    Kind.LEARNER_HEALED,
    Kind.LEARNER_LOST,
    Kind.LEARNER_STALLED,
)


class Journals:
    """Journals by number.

    `restart.restore` folds records from the left into its result. So two journals with the same result continue alike,
    and the shorter one stands for both.

    Parameters
    ----------
    tables : Tables
        Where they get their numbers.
    fixed : FixedSettings
        Of the run.
    book : callable
        Gives the settings that the run began with.
    """

    def __init__(self, tables: Tables, fixed: FixedSettings, book: Callable[[], VersionedSettings]) -> None:
        self.tables = tables
        self.fixed = fixed
        self.book = book
        self._records: list[tuple[Record, ...]] = []

    def append(self, number: int, batch: int) -> int:
        """Number of a journal with a batch of records at its end."""
        new = self.tables.batches.get(batch)
        invariants.journal_takes(self.tables.journals.get(number).state, new)
        return self.put((*self._records[number], *new))

    def put(self, records: tuple[Record, ...]) -> int:
        """Number of the journal that holds these records."""
        number = self.tables.journals.put(self.restored(records))
        if number == len(self._records):
            fewer = compacted(records)
            same = self.tables.journals.put(self.restored(fewer)) == number
            self._records.append(fewer if same else records)
        return number

    def restored(self, records: tuple[Record, ...]) -> Restored:
        """Return the state that a restart makes of records."""
        restored = restart.restore(self.fixed, self.book(), records)
        canonical_forms.tidy_syncer(restored.state)
        return Restored(restored.state, restored.uncommitted)


def compacted(records: tuple[Record, ...]) -> tuple[Record, ...]:
    """Return the records that a restart needs: of a learner, its last step and its last record stay."""
    last = {(record.process, record.kind == Kind.STEP_ENDED): i for i, record in enumerate(records)}
    kept = set(last.values())
    return tuple(
        record
        for i, record in enumerate(records)
        if (record.kind not in _PASSED_OVER if record.process == SYNCER else i in kept)
    )


TOKENS = 1
"""Tokens of a step."""


Event = tuple[Any, ...]
"""Event of a process: a word, and its numbers."""


class IncarnationState(msgspec.Struct):
    """A learner process: its machine, what its parameters hold (see `SymbolicBackend`), and its step in progress."""

    number: int
    state: LearnerState
    work: list[list[int]]
    base: list[int]
    host: list[list[int]]
    kept: list[tuple[int, int, tuple[int, ...]]] = []
    step: int = 0


class Restored(msgspec.Struct):
    """State that a restart makes of the records so far: everything that the future can read of a journal."""

    state: SyncerState
    uncommitted: list[tuple[int, int, int]]


class Outcome(NamedTuple):
    """The number of the next state, and effects in order."""

    number: int
    effects: tuple[Event, ...]


class Table:
    """Values by number; equal bytes have one number."""

    def __init__(self, kind: Any) -> None:
        self._encode = msgspec.msgpack.Encoder().encode
        self._decode = msgspec.msgpack.Decoder(kind).decode
        self._numbers: dict[bytes, int] = {}
        self._bytes: list[bytes] = []

    def put(self, value: Any) -> int:
        """Return the number of a value."""
        packed = self._encode(value)
        number = self._numbers.setdefault(packed, len(self._bytes))
        if number == len(self._bytes):
            self._bytes.append(packed)
        return number

    def get(self, number: int) -> Any:
        """Return a fresh copy of a value."""
        return self._decode(self._bytes[number])

    def __len__(self) -> int:
        return len(self._bytes)


class Tables:
    """Tables of all numbered values."""

    def __init__(self) -> None:
        self.syncers = Table(SyncerState)
        self.incarnations = Table(IncarnationState)
        self.journals = Table(Restored)
        self.up = Table(LearnerMessage)
        self.down = Table(SyncerMessage)
        self.batches = Table(list[Record])
        self.orders = Table(act.Merge)
        self.works: list[SymbolicContribution] = []
        self._work_numbers: dict[SymbolicContribution, int] = {}

    def put_work(self, work: SymbolicContribution) -> int:
        """Return the number under which a contribution is sent."""
        number = self._work_numbers.setdefault(work, len(self.works))
        if number == len(self.works):
            self.works.append(work)
        return number
