"""The checkpoints at which a recomputation may start: which ones the tape records, and their files.

Nothing in a file is trusted. Arrays must have the digest that the tape records, and a learner's counters are read from
the tape itself.
"""

import logging
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from functools import cached_property
from typing import Any, NamedTuple

import msgspec
import numpy as np
import xarray as xr

from workbench.errors import NewerRelease
from workbench.protocol.events import Received, SyncerInput
from workbench.protocol.messages import StateCopy
from workbench.protocol.records import SYNCER, label_of, learner_of, process_of
from workbench.replay.starting_point import PassedOver
from workbench.tape import Input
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


INPUT_EVENTS = 1 << 14
"""Number of events whose inputs are read at a time."""

DAMAGED = "damaged"
"""A file of the checkpoint is missing, or differs from its manifest."""
MISMATCH = "mismatch"
"""The checkpoint is intact, but belongs to another journal."""
INSUFFICIENT = "insufficient"
"""The checkpoint lacks something that later steps need, such as a learner that was late for it."""

_decode_input = msgspec.msgpack.Decoder(SyncerInput).decode


class UnusableCheckpoint(Exception):
    """A recomputation cannot start at a checkpoint. ``code`` is `DAMAGED`, `MISMATCH` or `INSUFFICIENT`."""

    def __init__(self, code: str, reason: str) -> None:
        super().__init__(reason)
        self.code = code
        self.reason = reason


class RecordedPart(NamedTuple):
    """One process's part of a checkpoint, as the tape records it.

    Attributes
    ----------
    event : int
        Event at which the part was taken.
    digest : int
        xxh3-64 of its arrays.
    step : int
        A learner's local step.
    versions : list of int
        The version of each fragment that the process had.
    """

    event: int
    digest: int
    step: int
    versions: list[int]


class RecordedCheckpoint(NamedTuple):
    """A checkpoint that the tape records as complete, with its parts by process number."""

    number: int
    parts: dict[int, RecordedPart]

    @property
    def event(self) -> int:
        """Event of the syncer's cut. The learners take their parts after it."""
        return self.parts[SYNCER].event


class StoredCheckpoints:
    """Reads the checkpoints in the folder of a tape's run. A tape without a folder has none.

    Every method that reads a checkpoint raises `UnusableCheckpoint` if it is missing, damaged or not the tape's.
    """

    def __init__(self, tape: xr.DataTree) -> None:
        self._tape = tape
        self._run = folder_of(tape)
        self._counters: dict[int, dict[int, dict[str, Any]]] = {}  # by checkpoint and process

    def __deepcopy__(self, memo: dict[int, Any]) -> StoredCheckpoints:
        return self  # it only reads

    @cached_property
    def recorded(self) -> dict[int, RecordedCheckpoint]:
        """All complete checkpoints of the tape by number, oldest first, whether their files were kept or not."""
        if self._run is None or "snapshots" not in self._tape.children:
            return {}
        table = self._tape["snapshots"].dataset  # it has a row for each part
        rows = np.flatnonzero(table["fate"].values == COMPLETE)
        columns = [table[name].values[rows].tolist() for name in ("snapshot", "process", *RecordedPart._fields)]

        parts: dict[int, dict[int, RecordedPart]] = {}
        for number, process, *fields in zip(*columns, strict=True):
            parts.setdefault(number, {})[process] = RecordedPart(*fields)
        return {
            number: RecordedCheckpoint(number, parts[number]) for number in sorted(parts) if SYNCER in parts[number]
        }

    def list_on_disk(self) -> list[RecordedCheckpoint]:
        """Return the recorded checkpoints whose files were kept, newest first."""
        return [checkpoint for checkpoint in reversed(self.recorded.values()) if self._is_on_disk(checkpoint.number)]

    def try_in_turn[Result](
        self, candidates: Iterable[RecordedCheckpoint], begin: Callable[[RecordedCheckpoint], Result]
    ) -> tuple[Result | None, tuple[PassedOver, ...]]:
        """Try checkpoints in turn until one can be used, and log a warning for each that cannot.

        Parameters
        ----------
        candidates : iterable of RecordedCheckpoint
            The checkpoints, best first.
        begin : callable
            Starts from a checkpoint, or raises `UnusableCheckpoint`.

        Returns
        -------
        result
            What ``begin`` returned; None if no checkpoint could be used.
        passed_over : tuple of PassedOver
            The checkpoints that were tried in vain.
        """
        passed_over: list[PassedOver] = []
        for checkpoint in candidates:
            try:
                return begin(checkpoint), tuple(passed_over)
            except UnusableCheckpoint as error:
                unusable = PassedOver(checkpoint=checkpoint.number, code=error.code, reason=error.reason)
                logger.warning("%s", unusable.text())
                passed_over.append(unusable)
        return None, tuple(passed_over)

    def manifest(self, number: int) -> dict[str, Any]:
        """Read the manifest of a checkpoint, after checking that it is on disk and belongs to this journal."""
        if not self._is_on_disk(number):
            raise UnusableCheckpoint(INSUFFICIENT, f"what follows needs checkpoint {number}, which was not kept")
        if number in self._foreign:
            raise UnusableCheckpoint(MISMATCH, f"checkpoint {number} is of another journal: {self._foreign[number]}")
        with _report_as_damage(ValueError):
            return read_manifest(self._folder.checkpoints, number)

    def read_syncer(self, number: int) -> SyncerArrays:
        """Read the global params and the outer state in a checkpoint."""
        outer_rules = self.manifest(number).get("outer", [])
        with _report_as_damage(ValueError, LookupError, TypeError):
            arrays = syncer_part(read_syncer_arrays(self._folder, number), outer_rules)
        self._check_digest(number, SYNCER, arrays.digest)
        return arrays

    def read_learner(self, number: int, process: int) -> tuple[StateArrays, np.ndarray]:
        """Read a learner's part of a checkpoint. Return its arrays, and the same serialised (nbytes,)."""
        self.manifest(number)  # for its checks
        learner = learner_of(process)
        with _report_as_damage(ValueError, LookupError, TypeError):
            arrays = read_part(self._folder.checkpoints, number, learner_part(learner))  # this checks the files
            data = stored_state_bytes(self._folder.checkpoints, number, learner)  # in format 2, a view of the file
            if data is None:
                data = learner_state(arrays).to_bytes()
        self._check_digest(number, process, state_digest(data))
        return from_bytes(data), data

    def read_facts(self, number: int, process: int) -> dict[str, Any]:
        """Return the counters in a learner's part of a checkpoint.

        They come from the message that the syncer received, because no digest covers the copy in the manifest.
        """
        if number not in self._counters:
            self._counters[number] = self._read_counters(self.recorded[number])
        if process not in self._counters[number]:
            raise UnusableCheckpoint(INSUFFICIENT, f"the tape's inputs lack the counters of {label_of(process)}")
        return self._counters[number][process]

    @cached_property
    def _folder(self) -> RunFolder:
        assert self._run is not None  # otherwise no checkpoint is recorded
        return RunFolder(self._run)

    @cached_property
    def _foreign(self) -> dict[int, str]:
        """The checkpoints in the folder that belong to another journal: the reason, by number."""
        if not self._folder.journal.exists():
            return {}
        return foreign_checkpoints(self._folder)

    def _is_on_disk(self, number: int) -> bool:
        return (self._folder.checkpoints / str(number)).is_dir()

    def _read_counters(self, checkpoint: RecordedCheckpoint) -> dict[int, dict[str, Any]]:
        """Search the syncer's inputs after a cut for the counters of the learners, and return them by process."""
        counters: dict[int, dict[str, Any]] = {}
        learner_processes = checkpoint.parts.keys() - {SYNCER}
        for first in range(checkpoint.event, self._tape["events"].dataset.sizes["event"], INPUT_EVENTS):
            for item in to_records.read_inputs(self._tape, first, first + INPUT_EVENTS):
                part = _decode_checkpoint_part(item)
                # A message has the counters in its ``facts``.
                if part is None or part.number != checkpoint.number or not part.facts:
                    continue
                counters.setdefault(process_of(part.learner), part.facts)
                if learner_processes <= counters.keys():
                    return counters
        return counters

    def _check_digest(self, number: int, process: int, digest: int) -> None:
        """Raise `UnusableCheckpoint` unless the tape records this digest for a process's part of a checkpoint."""
        checkpoint = self.recorded.get(number)
        if checkpoint is None or process not in checkpoint.parts:
            raise UnusableCheckpoint(MISMATCH, f"the tape has no part of {label_of(process)} in checkpoint {number}")
        recorded = checkpoint.parts[process].digest
        if digest != recorded:
            raise UnusableCheckpoint(
                MISMATCH,
                f"{label_of(process)} has hash {digest:016x} in checkpoint {number}; the tape has {recorded:016x}",
            )


@contextmanager
def _report_as_damage(*error_types: type[Exception]) -> Iterator[None]:
    """Turn errors of these types into `UnusableCheckpoint`. The files of a newer release are not damaged."""
    try:
        yield
    except NewerRelease:
        raise
    except error_types as error:
        raise UnusableCheckpoint(DAMAGED, str(error)) from error


def _decode_checkpoint_part(item: Input) -> StateCopy | None:
    """Return the learner's part of a checkpoint that an input brings to the syncer; None for any other input."""
    if item.process != SYNCER:
        return None
    try:
        event = _decode_input(item.data)
    except msgspec.DecodeError:  # an input in the format of another release
        return None
    if isinstance(event, Received) and isinstance(event.message, StateCopy) and event.message.is_checkpoint:
        return event.message
    return None
