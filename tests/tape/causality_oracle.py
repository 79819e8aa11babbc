"""Which message every machine heard, noted beside its clocks: an oracle of the causal order that reads no clock of
a record, for random runs in virtual time."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import numpy as np
import pytest

from workbench.protocol.learner.state import LearnerCore
from workbench.protocol.records import SYNCER, AuxiliaryProcess, Kind, Record
from workbench.protocol.syncer.state import SyncerCore
from workbench.tape.causality.index import CausalIndex
from workbench.tape.slices.events import SlicedEvents

Made = tuple[int, int, int]
"""(process, seq, time [ns]) of a record: a number is used again if its record never reached the journal."""


class Heard:
    """Records that each machine had heard of, as sets of bits; an independent check of the vector clocks."""

    def __init__(self) -> None:
        self.serial: dict[Made, int] = {}
        self.known: dict[Made, int] = {}
        self.of_machine: dict[int, int] = {}
        self.of_clock: dict[int, tuple[Any, int]] = {}
        self.kept: list[Any] = []

    def hear(self, state: Any, clock: tuple[int, ...]) -> None:
        """A machine hears a message, which bears the clock that its sender had."""
        self.of_machine[id(state)] = self.of_machine.get(id(state), 0) | self.of_clock.get(id(clock), (None, 0))[1]

    def record(self, state: Any, process: int, now: int) -> None:
        """A machine makes a record."""
        made = (process, state.seq, now)
        known = self.of_machine.get(id(state), 0)
        self.serial[made] = len(self.serial)
        self.known[made] = known
        self.of_machine[id(state)] = known | 1 << self.serial[made]

    def clock(self, state: Any) -> None:
        """Remember what a machine knows with the clock that it has now: the same object travels in its messages."""
        self.kept.append(state)  # its id stays its own
        self.of_clock[id(state.clock)] = (state.clock, self.of_machine.get(id(state), 0))


@contextmanager
def listening() -> Iterator[Heard]:
    """Note what all machines hear meanwhile."""
    heard = Heard()
    with pytest.MonkeyPatch.context() as patch:
        for kind in (SyncerCore, LearnerCore):
            _listen(patch, heard, kind)
        record = AuxiliaryProcess.record

        def foreign(process: Any, now: int, *arguments: Any, **columns: Any) -> None:
            record(process, now, *arguments, **columns)
            heard.record(process, process.process, now)
            heard.clock(process)

        patch.setattr(AuxiliaryProcess, "record", foreign)
        yield heard


def _listen(patch: pytest.MonkeyPatch, heard: Heard, kind: Any) -> None:
    hear = kind.merge_clock
    record = kind.record

    def hears(core: Any, clock: tuple[int, ...]) -> None:
        heard.hear(core.state, clock)
        hear(core, clock)
        heard.clock(core.state)

    def records(core: Any, *arguments: Any, **columns: Any) -> Any:
        result = record(core, *arguments, **columns)
        heard.record(core.state, SYNCER if kind is SyncerCore else core.process, core.now)
        heard.clock(core.state)
        return result

    patch.setattr(kind, "merge_clock", hears)
    patch.setattr(kind, "record", records)


def pasts(records: list[Record], heard: Heard) -> list[int]:
    """Transitive closure over program order, recorded causes and what was heard: bit j of entry i is j before i.

    A syncer that starts again has read the whole journal.
    """
    event_of = {heard.serial[r.process, r.seq, r.time_ns]: event for event, r in enumerate(records)}
    places = {(r.process, r.seq): event for event, r in enumerate(records)}
    masks: list[int] = []
    for event, r in enumerate(records):
        if r.kind == Kind.SYNCER_STARTED and r.reason == "restart":
            masks.append((1 << event) - 1)
            continue
        causes = {event_of[serial] for serial in _bits(heard.known[r.process, r.seq, r.time_ns])}
        causes |= {places[place] for place in ((r.process, r.seq - 1), r.cause) if place is not None and place[1] > 0}
        assert max(causes, default=-1) < event, "the journal is a linear extension of the causal order"
        past = 0
        for cause in causes:
            past |= 1 << cause | masks[cause]
        masks.append(past)
    return masks


def _bits(known: int) -> Iterator[int]:
    text = bin(known)[:1:-1]
    at = text.find("1")
    while at >= 0:
        yield at
        at = text.find("1", at + 1)


def index_of(records: list[Record]) -> CausalIndex:
    """The causal index of records that lie on no tape."""
    width = max(len(r.clock) for r in records)
    clock = np.array([[*r.clock, *[-1] * (width - len(r.clock))] for r in records], np.int64)
    places = {(r.process, r.seq): event for event, r in enumerate(records)}
    cause = np.array([-1 if r.cause is None else places[r.cause] for r in records], np.int64)
    columns = {name: np.array([getattr(r, name) for r in records]) for name in ("kind", "process", "seq", "time_ns")}
    return CausalIndex(SlicedEvents({**columns, "clock": clock, "cause": cause}))
