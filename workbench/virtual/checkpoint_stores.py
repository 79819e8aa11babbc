"""Checkpoints in virtual time: those of a run in its folder, and temporary ones for a what-if."""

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

type Arrays = Mapping[str, np.ndarray]
type Part = Arrays | np.ndarray
"""A part of a checkpoint: arrays by name, or the bytes (nbytes,) of a learner's state."""

_staged_file_numbers = itertools.count()


class CheckpointStore(Protocol):
    """Checkpoints by number. Each has a manifest, and a named part for the syncer and for each learner."""

    def begin(self, number: int, previous: int) -> None:
        """Prepare for a checkpoint; ``previous`` is the one that protects the run meanwhile, -1 for none."""

    def stage(self, state: StateArrays) -> np.ndarray:
        """Return the bytes (nbytes,) of a learner's part, which `write` takes without a copy."""

    def write(self, number: int, manifest: Mapping[str, Any], parts: Mapping[str, Part]) -> None:
        """Write a checkpoint whole, or not at all with an `OSError` or `CheckpointDamaged`."""

    def has(self, number: int) -> bool:
        """Return whether a checkpoint is stored, intact or not."""

    def manifest(self, number: int) -> dict[str, Any]:
        """Return a checkpoint's manifest. Raises `CheckpointDamaged` if it cannot be read."""

    def part(self, number: int, name: str) -> dict[str, np.ndarray]:
        """Return the arrays of a checkpoint's part by name. Raises `CheckpointDamaged` if they cannot be read."""


class DiskCheckpointStore:
    """A `CheckpointStore` in a run's folder.

    Parameters
    ----------
    folder : Path
        The folder of the checkpoints, within that of the run.
    kept : int
        Number of the newest checkpoints that are kept; 0 keeps all.
    budget_gb : float
        Space within which older ones are kept too [GB].
    """

    def __init__(self, folder: Path, kept: int, budget_gb: float = 0.0) -> None:
        self.folder = folder
        self.kept = kept
        self.budget_gb = budget_gb
        self._make_room: MakeRoom = lambda: False  # only a checkpoint in progress may remove others
        self._staged: dict[int, Path] = {}  # by the id of the bytes, for as long as those live

    def begin(self, number: int, previous: int) -> None:
        """Remove leftover staged files, and let this checkpoint free disk space while ``previous`` stays."""
        self.clear()
        self._make_room = RoomMaker(partial(_free_disk_space, self.folder, number, previous))
        make_room_for_next(self.folder, number, previous)

    def clear(self) -> None:
        """Remove the files of parts that no checkpoint has taken, also those of a killed process."""
        self._staged.clear()
        clear_states(self.folder)

    def stage(self, state: StateArrays) -> np.ndarray:
        """Write a learner's part to a file, and return its mapped bytes (nbytes,). The file goes when they do.

        If the file cannot be written, the bytes are returned in memory.
        """
        path = self.folder.absolute() / STATES / f"{os.getpid()}-{next(_staged_file_numbers)}"
        try:
            path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            write_state(path, state.pieces, self._make_room)
            data = StateFile(path).data
        except OSError, ValueError:  # `write` tries again, and reports the cause
            return state.to_bytes()
        self._staged[id(data)] = path
        weakref.finalize(data, self._remove_staged_file, id(data))
        return data

    def _remove_staged_file(self, data_id: int) -> None:
        path = self._staged.pop(data_id, None)
        if path is not None:
            with suppress(OSError):
                path.unlink()
                path.parent.rmdir()  # succeeds with the last of them

    def write(self, number: int, manifest: Mapping[str, Any], parts: Mapping[str, Part]) -> None:
        """Write a checkpoint, with staged parts from their files. Then remove the old ones that are not kept."""
        paths_or_parts = {name: self._staged.get(id(part), part) for name, part in parts.items()}
        try:
            write_run_checkpoint(self.folder, number, manifest, paths_or_parts, self._make_room)
        finally:
            self._make_room = lambda: False
            self.clear()
        thin_out(self.folder, self.kept, self.budget_gb)
        store_machine_states(RunFolder(self.folder.parent))

    def has(self, number: int) -> bool:
        return (self.folder / str(number)).exists()

    def manifest(self, number: int) -> dict[str, Any]:
        return read_manifest(self.folder, number)

    def part(self, number: int, name: str) -> dict[str, np.ndarray]:
        return read_part(self.folder, number, name)


def _free_disk_space(folder: Path, writing: int, previous: int) -> bool:
    """Remove the oldest checkpoint as `remove_oldest` does, or else the autosave. Return whether that freed space.

    ``writing`` is the number of the checkpoint in progress, and ``previous`` that of the one which must stay meanwhile.
    The autosave goes only if that one exists.
    """
    if remove_oldest(folder, writing, previous):
        return True

    autosave = RunFolder(folder.parent).autosave
    is_protected_by_checkpoint = previous in list_checkpoints(folder)
    if not is_protected_by_checkpoint or not autosave.exists():
        return False
    before_bytes = stored_bytes(autosave)
    with suppress(OSError):
        remove_own(autosave, AUTOSAVE_LAYOUT)
    return not autosave.exists() or stored_bytes(autosave) < before_bytes


class TemporaryCheckpointStore:
    """A `CheckpointStore` for the life of this object.

    Parameters
    ----------
    kept : int
        Number of the newest checkpoints that are kept; 0 keeps all.
    pinned : frozenset of int
        Numbers of checkpoints that are kept in any case.
    """

    def __init__(self, kept: int, pinned: frozenset[int] = frozenset()) -> None:
        self.kept = kept
        self.pinned = pinned
        self._by_number: dict[int, tuple[bytes, Mapping[str, Part]]] = {}  # the manifest as JSON, and the parts

    def __deepcopy__(self, memo: dict[int, Any]) -> TemporaryCheckpointStore:
        """Return another store that shares the present checkpoints, whose arrays are never written."""
        store = TemporaryCheckpointStore(self.kept, self.pinned)
        store._by_number = dict(self._by_number)
        return store

    def begin(self, number: int, previous: int) -> None:
        """Do nothing, since no preparation is needed."""

    def stage(self, state: StateArrays) -> np.ndarray:
        return state.to_bytes()

    def write(self, number: int, manifest: Mapping[str, Any], parts: Mapping[str, Part]) -> None:
        """Keep a checkpoint, and forget those beyond the newest ``kept`` unless they are pinned."""
        stored_parts = dict(parts)
        for name, part in parts.items():
            if not isinstance(part, np.ndarray):
                stored_parts[name] = dict(zip(part, move_to_disk(list(part.values())), strict=True))
        self._by_number[number] = (msgspec.json.encode(dict(manifest)), stored_parts)

        if self.kept:
            for old_number in sorted(self._by_number)[: -self.kept]:
                if old_number not in self.pinned:
                    del self._by_number[old_number]

    def has(self, number: int) -> bool:
        return number in self._by_number

    def manifest(self, number: int) -> dict[str, Any]:
        manifest_json, _parts = self._get_checkpoint(number)
        return msgspec.json.decode(manifest_json, type=dict)

    def part(self, number: int, name: str) -> dict[str, np.ndarray]:
        _manifest_json, parts = self._get_checkpoint(number)
        if name not in parts:
            raise CheckpointDamaged(f"checkpoint {number} holds nothing of {name}")
        part = parts[name]
        if isinstance(part, np.ndarray):
            part = learner_arrays(from_bytes(part))
        return dict(part)

    def _get_checkpoint(self, number: int) -> tuple[bytes, Mapping[str, Part]]:
        if number not in self._by_number:
            available = ", ".join(map(str, sorted(self._by_number))) or "none"
            raise CheckpointDamaged(f"there is no checkpoint {number}; there are: {available}")
        return self._by_number[number]
