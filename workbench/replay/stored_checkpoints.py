"""Checkpoints from which a recomputation may begin: which the tape records, and their files checked against it."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable
from functools import cached_property
from pathlib import Path
from typing import Any, NamedTuple, TypeVar

import msgspec
import numpy as np
import xarray as xr

from workbench.errors import NewerRelease
from workbench.protocol.events import Received, SyncerInput
from workbench.protocol.messages import StateCopy
from workbench.protocol.records import SYNCER, label_of, learner_of, process_of
from workbench.replay.starting_point import PassedOver
from workbench.tape.checkpoints.history_file import foreign_checkpoints
from workbench.tape.checkpoints.journal_digests import read_syncer_arrays
from workbench.tape.run_files import folder_of
from workbench.tape.run_folder import RunFolder
from workbench.tape.store import to_records
from workbench.tape.store.row_builders import COMPLETE
from workbench.training.checkpoints.checkpoint_files import learner_part, read_manifest, read_part, stored_state_bytes
from workbench.training.checkpoints.states import (
    StateArrays,
    SyncerArrays,
    from_bytes,
    learner_state,
    state_digest,
    syncer_part,
)

logger = logging.getLogger(__name__)

Result = TypeVar("Result")

INPUT_EVENTS = 1 << 14
"""Events whose inputs are read at a time."""
_decode_input = msgspec.msgpack.Decoder(SyncerInput).decode

DAMAGED = "damaged"
"""A file of the checkpoint is missing, or differs from its manifest."""
MISMATCH = "mismatch"
"""The checkpoint is intact, but belongs to another journal."""
INSUFFICIENT = "insufficient"
"""The checkpoint lacks something that later steps need, such as a learner that was late for it."""


class UnusableCheckpoint(Exception):
    """A checkpoint from which a recomputation cannot begin."""

    def __init__(self, code: str, reason: str) -> None:
        super().__init__(reason)
        self.code = code
        self.reason = reason


class RecordedPart(NamedTuple):
    """A process in a checkpoint: event of its record, xxh3-64 of its state, local step, and version by fragment."""

    event: int
    digest: int
    step: int
    versions: list[int]


class RecordedCheckpoint(NamedTuple):
    """A checkpoint that the tape records as complete, with its parts by process."""

    number: int
    parts: dict[int, RecordedPart]

    @property
    def event(self) -> int:
        """The syncer's record of its cut; those of the learners follow."""
        return self.parts[SYNCER].event


class StoredCheckpoints:
    """Checkpoints in the folder of a tape's run. Reading raises `UnusableCheckpoint` unless the tape has the digest."""

    def __init__(self, tape: xr.DataTree) -> None:
        self._tape = tape
        source = folder_of(tape)
        self._folder = None if source is None else RunFolder(source)
        self._facts: dict[int, dict[int, dict[str, Any]]] = {}  # by checkpoint and process

    def __deepcopy__(self, memo: dict[int, Any]) -> StoredCheckpoints:
        return self  # it only reads

    @cached_property
    def recorded(self) -> dict[int, RecordedCheckpoint]:
        """All complete checkpoints of the tape by number, ascending, whether they were kept or not."""
        if self._folder is None or "snapshots" not in self._tape.children:
            return {}
        table = self._tape["snapshots"].dataset
        rows = np.flatnonzero(table["fate"].values == COMPLETE)
        names = ("snapshot", "process", "event", "digest", "step", "versions")
        checkpoints: dict[int, RecordedCheckpoint] = {}
        for number, process, *part in zip(*(table[name].values[rows].tolist() for name in names), strict=True):
            checkpoints.setdefault(number, RecordedCheckpoint(number, {})).parts[process] = RecordedPart(*part)
        return {number: checkpoint for number, checkpoint in sorted(checkpoints.items()) if SYNCER in checkpoint.parts}

    def on_disk(self) -> list[RecordedCheckpoint]:
        """Return the recorded checkpoints that have a folder, newest first."""
        if self._folder is None:
            return []
        checkpoints = self._folder.checkpoints
        return [c for c in reversed(self.recorded.values()) if (checkpoints / str(c.number)).is_dir()]

    def first_usable(
        self, candidates: Iterable[RecordedCheckpoint], begin: Callable[[RecordedCheckpoint], Result]
    ) -> tuple[Result | None, tuple[PassedOver, ...]]:
        """Return the result of ``begin`` for the first checkpoint that it can use, else None; and those before it."""
        passed_over: list[PassedOver] = []
        for checkpoint in candidates:
            try:
                return begin(checkpoint), tuple(passed_over)
            except UnusableCheckpoint as error:
                passed_over.append(PassedOver(checkpoint.number, error.code, error.reason))
                logger.warning("%s", passed_over[-1].text())
        return None, tuple(passed_over)

    def manifest(self, number: int) -> dict[str, Any]:
        assert self._folder is not None
        if not (self._folder.checkpoints / str(number)).is_dir():
            raise UnusableCheckpoint(INSUFFICIENT, f"what follows needs checkpoint {number}, which was not kept")
        if number in self._foreign:
            raise UnusableCheckpoint(MISMATCH, f"checkpoint {number} is of another journal: {self._foreign[number]}")
        try:
            return read_manifest(self._folder.checkpoints, number)
        except NewerRelease:
            raise
        except ValueError as error:
            raise UnusableCheckpoint(DAMAGED, str(error)) from error

    def syncer(self, number: int) -> SyncerArrays:
        """Return Theta and outer state."""
        rules = self.manifest(number).get("outer", [])
        part = self._read(lambda folder: syncer_part(read_syncer_arrays(RunFolder(folder.parent), number), rules))
        self._check(number, SYNCER, part.digest)
        return part

    def learner(self, number: int, process: int) -> tuple[StateArrays, np.ndarray]:
        """Return a learner's state, and its bytes (nbytes,)."""
        self.manifest(number)
        data = self._read(lambda folder: _state_bytes(folder, number, learner_of(process)))
        self._check(number, process, state_digest(data))
        return from_bytes(data), data

    def facts(self, number: int, process: int) -> dict[str, Any]:
        """Return the counters in a learner's part as the syncer received them: no digest covers the manifest's."""
        if number not in self._facts:
            self._facts[number] = self._received_facts(self.recorded[number])
        if process not in self._facts[number]:
            raise UnusableCheckpoint(INSUFFICIENT, f"the tape's inputs lack the counters of {label_of(process)}")
        return self._facts[number][process]

    def _received_facts(self, checkpoint: RecordedCheckpoint) -> dict[int, dict[str, Any]]:
        facts: dict[int, dict[str, Any]] = {}
        for first in range(checkpoint.event, self._tape["events"].dataset.sizes["event"], INPUT_EVENTS):
            for item in to_records.read_inputs(self._tape, first, first + INPUT_EVENTS):
                message = _state_copy_in(item.data) if item.process == SYNCER else None
                if (
                    message is not None
                    and message.is_checkpoint
                    and message.number == checkpoint.number
                    and message.facts
                ):
                    facts.setdefault(process_of(message.learner), message.facts)
                    if checkpoint.parts.keys() - {SYNCER} <= facts.keys():
                        return facts
        return facts

    @cached_property
    def _foreign(self) -> dict[int, str]:
        assert self._folder is not None
        return foreign_checkpoints(self._folder) if self._folder.journal.exists() else {}

    def _read(self, read: Callable[[Path], Result]) -> Result:
        assert self._folder is not None
        try:
            return read(self._folder.checkpoints)
        except NewerRelease:
            raise
        except (ValueError, LookupError, TypeError) as error:
            raise UnusableCheckpoint(DAMAGED, str(error)) from error

    def _check(self, number: int, process: int, digest: int) -> None:
        checkpoint = self.recorded.get(number)
        if checkpoint is None or process not in checkpoint.parts:
            raise UnusableCheckpoint(MISMATCH, f"the tape has no part of {label_of(process)} in checkpoint {number}")
        recorded = checkpoint.parts[process].digest
        if digest != recorded:
            raise UnusableCheckpoint(
                MISMATCH,
                f"{label_of(process)} has hash {digest:016x} in checkpoint {number}; the tape has {recorded:016x}",
            )


def _state_bytes(folder: Path, number: int, learner: int) -> np.ndarray:
    """Return the bytes (nbytes,) of a learner's intact part; those of format 2 are a view of its file."""
    arrays = read_part(folder, number, learner_part(learner))
    data = stored_state_bytes(folder, number, learner)
    return learner_state(arrays).to_bytes() if data is None else data


def _state_copy_in(data: bytes) -> StateCopy | None:
    """Return the state that an input of the syncer brings; None for another input, or one of another version."""
    try:
        event = _decode_input(data)
    except msgspec.DecodeError:
        return None
    return event.message if isinstance(event, Received) and isinstance(event.message, StateCopy) else None
