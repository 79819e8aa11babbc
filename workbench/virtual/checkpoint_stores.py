"""Checkpoints in virtual time: those of a run in its folder, and temporary ones for a what-if."""

from __future__ import annotations

import itertools
import os
import weakref
from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, Protocol

import msgspec
import numpy as np

from workbench.tape.checkpoints.journal_digests import write_run_checkpoint
from workbench.tape.checkpoints.machine_states import store_machine_states
from workbench.tape.run_folder import RunFolder
from workbench.training.checkpoints.checkpoint_files import (
    STATES,
    CheckpointDamaged,
    clear_states,
    list_checkpoints,
    read_manifest,
    read_part,
)
from workbench.training.checkpoints.checkpoint_thinning import make_room_for_next, remove_oldest, thin_out
from workbench.training.checkpoints.disk_arrays import move_to_disk
from workbench.training.checkpoints.state_files import StateFile, write_state
from workbench.training.checkpoints.states import StateArrays, from_bytes, learner_arrays
from workbench.training.checkpoints.write_errors import MakeRoom, RoomMaker
from workbench.utils.ownership import remove_own
from workbench.utils.paths import stored_bytes
from workbench.utils.run_layout import AUTOSAVE_LAYOUT

Arrays = Mapping[str, np.ndarray]
Part = Arrays | np.ndarray
"""Arrays by name, or the bytes (nbytes,) of a learner's state."""

_serial = itertools.count()


def _arrays_of(part: Part) -> Arrays:
    return learner_arrays(from_bytes(part)) if isinstance(part, np.ndarray) else part


def _make_room(folder: Path, writing: int, previous: int) -> bool:
    """Call `remove_oldest`, and as a last resort remove the autosave, unless it alone protects the run."""
    if remove_oldest(folder, writing, previous):
        return True
    autosave = RunFolder(folder.parent).autosave
    if previous not in list_checkpoints(folder) or not autosave.exists():
        return False
    before_bytes = stored_bytes(autosave)
    with suppress(OSError):
        remove_own(autosave, AUTOSAVE_LAYOUT)
    return not autosave.exists() or stored_bytes(autosave) < before_bytes


class CheckpointStore(Protocol):
    """Checkpoints by number: a manifest, and parts of named arrays; `CheckpointDamaged` for one that is not there."""

    def begin(self, number: int, previous: int) -> None:
        """Prepare for a checkpoint; ``previous`` is the one that protects the run meanwhile, -1 for none."""

    def stage(self, state: StateArrays) -> np.ndarray:
        """Return the bytes (nbytes,) of a learner's part, which `write` takes without a copy."""

    def write(self, number: int, manifest: Mapping[str, Any], parts: Mapping[str, Part]) -> None:
        """Write a checkpoint whole, or not at all with an `OSError` or `CheckpointDamaged`."""

    def has(self, number: int) -> bool: ...
    def manifest(self, number: int) -> dict[str, Any]: ...
    def part(self, number: int, name: str) -> dict[str, np.ndarray]: ...


class DiskCheckpointStore:
    """Checkpoints in a folder, the newest ``kept`` of them (0: all), and older ones within ``budget_gb``."""

    def __init__(self, folder: Path, kept: int, budget_gb: float = 0.0) -> None:
        self.folder = folder
        self.kept = kept
        self.budget_gb = budget_gb
        self._make_room: MakeRoom = bool
        self._staged: dict[int, Path] = {}  # by the id of the bytes, for as long as those live

    def begin(self, number: int, previous: int) -> None:
        self.clear()
        self._make_room = RoomMaker(partial(_make_room, self.folder, number, previous))
        make_room_for_next(self.folder, number, previous)

    def clear(self) -> None:
        """Remove the files of parts that no checkpoint has taken, also those of a killed process."""
        self._staged.clear()
        clear_states(self.folder)

    def stage(self, state: StateArrays) -> np.ndarray:
        path = self.folder.absolute() / STATES / f"{os.getpid()}-{next(_serial)}"
        try:
            path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            write_state(path, state.pieces, self._make_room)
            data = StateFile(path).data
        except (OSError, ValueError):  # `write` tries again, and reports the cause
            return state.to_bytes()
        self._staged[id(data)] = path
        weakref.finalize(data, self._unstage, id(data))
        return data

    def _unstage(self, key: int) -> None:
        if (path := self._staged.pop(key, None)) is not None:
            with suppress(OSError):
                path.unlink()
                path.parent.rmdir()  # with the last of them

    def write(self, number: int, manifest: Mapping[str, Any], parts: Mapping[str, Part]) -> None:
        run = RunFolder(self.folder.parent)
        stored = {name: self._staged.get(id(part)) or part for name, part in parts.items()}
        try:
            write_run_checkpoint(self.folder, number, manifest, stored, self._make_room)
        finally:
            self._make_room = bool
            self.clear()
        thin_out(self.folder, self.kept, self.budget_gb)
        store_machine_states(run)

    def has(self, number: int) -> bool:
        return (self.folder / str(number)).exists()

    def manifest(self, number: int) -> dict[str, Any]:
        return read_manifest(self.folder, number)

    def part(self, number: int, name: str) -> dict[str, np.ndarray]:
        return read_part(self.folder, number, name)


class TemporaryCheckpointStore:
    """Checkpoints for the life of this object: the newest ``kept`` of them (0: all), and the ``pinned`` ones."""

    def __init__(self, kept: int, pinned: frozenset[int] = frozenset()) -> None:
        self.kept = kept
        self.pinned = pinned
        self._by_number: dict[int, tuple[bytes, Mapping[str, Part]]] = {}

    def __deepcopy__(self, memo: dict[int, Any]) -> TemporaryCheckpointStore:
        """Return another store with the same checkpoints, whose arrays are never written."""
        copied = TemporaryCheckpointStore(self.kept, self.pinned)
        copied._by_number = dict(self._by_number)
        return copied

    def begin(self, number: int, previous: int) -> None:
        """It needs no preparation."""

    def stage(self, state: StateArrays) -> np.ndarray:
        return state.to_bytes()

    def write(self, number: int, manifest: Mapping[str, Any], parts: Mapping[str, Part]) -> None:
        stored = dict(parts)
        for name, part in parts.items():
            if not isinstance(part, np.ndarray):
                stored[name] = dict(zip(part, move_to_disk(list(part.values())), strict=True))
        self._by_number[number] = msgspec.json.encode(dict(manifest)), stored
        for old in set(sorted(self._by_number)[: -self.kept if self.kept else 0]) - self.pinned:
            del self._by_number[old]

    def has(self, number: int) -> bool:
        return number in self._by_number

    def manifest(self, number: int) -> dict[str, Any]:
        manifest: dict[str, Any] = msgspec.json.decode(self._checkpoint(number)[0])
        return manifest

    def part(self, number: int, name: str) -> dict[str, np.ndarray]:
        parts = self._checkpoint(number)[1]
        if name not in parts:
            raise CheckpointDamaged(f"checkpoint {number} holds nothing of {name}")
        return dict(_arrays_of(parts[name]))

    def _checkpoint(self, number: int) -> tuple[bytes, Mapping[str, Part]]:
        if number not in self._by_number:
            available = ", ".join(map(str, sorted(self._by_number))) or "none"
            raise CheckpointDamaged(f"there is no checkpoint {number}; there are: {available}")
        return self._by_number[number]
