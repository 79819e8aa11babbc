"""Checkpoints on disk: arrays as safetensors, everything else as JSON; complete or absent.

A checkpoint is the folder ``snapshots/N`` with ``manifest.json`` and a folder of arrays for the syncer and for each
learner. It is written under another name, synced, read back, and renamed. Remains of a crash under other names are
removed. In format 1, which is only read, each of those folders is an Orbax checkpoint.
"""

import os
import re
import shutil
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple
from zipfile import BadZipFile, ZipFile

import msgspec
import numpy as np
import psutil

from workbench.algorithms.digest import combine, digest
from workbench.errors import ConfigError
from workbench.training.checkpoints.state_files import StateFile, write_arrays, write_state
from workbench.training.checkpoints.write_errors import MakeRoom, RoomMaker, verify_on_disk, write_verified
from workbench.utils.files import private, sync_to_disk
from workbench.utils.ownership import FILE, foreign_files, layout_at, remove_own, vacate
from workbench.utils.run_layout import CHECKPOINT_DRAFTS, CHECKPOINT_LAYOUT
from workbench.utils.stored_versions import check_known

FORMAT = 2
MANIFEST = "manifest.json"
ARRAYS = "state.safetensors"
STATES = ".states"
"""Folder beside the checkpoints for states on their way to one, or to a peer."""
HISTORY = "history"
MANIFEST_BYTES_MAX = 256 << 20
DRAFT = ".draft-"
SYNCER = "syncer"


class CheckpointDamaged(ValueError):
    """A checkpoint that is missing, or that differs from its manifest."""


class StagedArrays(NamedTuple):
    """A file of arrays in `STATES`, with the `arrays_digest` that they had in memory."""

    path: Path
    digest: int


type PartSource = Mapping[str, np.ndarray] | StagedArrays | np.ndarray | Path
"""Arrays by name, or their file; the bytes (nbytes,) of a learner's state, or their file in `STATES`."""


def learner_part(learner: int) -> str:
    """Return the name of a learner's arrays."""
    return f"L{learner}"


def arrays_digest(arrays: Mapping[str, np.ndarray]) -> int:
    """Return one digest of named arrays, in the order of their names."""
    words = [word for name in sorted(arrays) for word in (digest(name.encode()), digest(arrays[name]))]
    return combine(words)


def write_checkpoint(
    folder: Path,
    number: int,
    manifest: Mapping[str, Any],
    parts: Mapping[str, PartSource],
    history: bytes = b"",
    make_room: MakeRoom = bool,
    check_syncer: Callable[[Mapping[str, np.ndarray]], None] | None = None,
) -> None:
    """Write a checkpoint, whole or not at all; `OSError` if a file fails, or does not hold what was meant.

    Parameters
    ----------
    folder, number
        The run's ``snapshots``, and the checkpoint's name there.
    manifest
        The machines' description, in plain values. It has the digest that each learner took of its state.
    parts
        Content by name. Files are linked.
    history
        From `workbench.tape.checkpoints.history_file`.
    make_room
        Called if the disk is full.
    check_syncer
        Gets the syncer's arrays as they are on disk, and may raise `CheckpointDamaged`.
    """
    sweep(folder)
    room = RoomMaker.of(make_room)
    draft = folder / f"{DRAFT}{number}-{os.getpid()}"
    try:
        draft.mkdir(mode=0o700, parents=True)
        digests = {}
        for name, part in parts.items():
            digests[name] = f"{_save(draft / name, part, _sent_digest(manifest, name), room):016x}"
            if name == SYNCER and check_syncer is not None:
                check_syncer(StateFile(draft / name / ARRAYS).arrays())
        text = msgspec.json.format(msgspec.json.encode({**manifest, "format": FORMAT, "digests": digests}), indent=1)
        _save_bytes(draft / MANIFEST, text, room)
        if history:
            _save_bytes(draft / HISTORY, history, room)
        sync_to_disk(draft)
        target = folder / str(number)
        vacate(target, CHECKPOINT_LAYOUT)
        draft.rename(target)
        sync_to_disk(folder)
    except BaseException as error:
        shutil.rmtree(draft, ignore_errors=True)
        if isinstance(error, OSError):
            room.after_error(error)  # for the next checkpoint: a linked file cannot be written again
        raise


def why_unwritten(error: Exception) -> str:
    """Return the reason that the tape records for a checkpoint which could not be written."""
    return f"it could not be written: {getattr(error, 'strerror', None) or error}"


def sweep(folder: Path) -> None:
    """Remove the remains of dead writers; those of living processes stay."""
    for stale in folder.glob(f"{DRAFT}*"):
        pid = stale.name.rpartition("-")[2]
        if pid.isdigit() and int(pid) != os.getpid() and psutil.pid_exists(int(pid)):
            continue
        with suppress(OSError):
            remove_own(stale, layout_at(CHECKPOINT_DRAFTS, stale.name))


def clear_states(folder: Path) -> None:
    """Remove `STATES` below ``folder``. Checkpoints keep what they have linked, and readers what they have mapped."""
    shutil.rmtree(folder / STATES, ignore_errors=True)


def remove_checkpoint(folder: Path, number: int) -> None:
    """Remove a checkpoint. It loses its name first, so that a kill leaves a draft and not a damaged checkpoint.

    A folder with foreign files keeps its name and those, and loses its manifest first.
    """
    path = folder / str(number)
    with suppress(OSError):
        if not foreign_files(path, CHECKPOINT_LAYOUT):
            path = path.rename(folder / f"{DRAFT}removed-{number}-{os.getpid()}")
    with suppress(OSError):
        remove_own(path, {re.escape(MANIFEST): FILE})
        remove_own(path, CHECKPOINT_LAYOUT)


def list_checkpoints(folder: Path) -> list[int]:
    """Return the numbers of the existing checkpoints in ascending order, without the first weights (0)."""
    numbers = [int(path.parent.name) for path in folder.glob(f"*/{MANIFEST}") if path.parent.name.isdigit()]
    return sorted(number for number in numbers if number > 0)


def keep_newest(folder: Path, count: int) -> None:
    """Remove all but the newest ``count`` checkpoints; 0 keeps all."""
    for number in list_checkpoints(folder)[: -count if count else 0]:
        remove_checkpoint(folder, number)


def read_manifest(folder: Path, number: int) -> dict[str, Any]:
    """Return the manifest of a checkpoint; `CheckpointDamaged` if there is none, or it cannot be read."""
    path = folder / str(number) / MANIFEST
    try:
        if path.stat().st_size > MANIFEST_BYTES_MAX:
            raise CheckpointDamaged(f"{path} has {path.stat().st_size} bytes; allowed: up to {MANIFEST_BYTES_MAX}")
        manifest = msgspec.json.decode(path.read_bytes(), type=dict[str, Any])
    except FileNotFoundError as error:
        available = ", ".join(map(str, list_checkpoints(folder))) or "none"
        raise CheckpointDamaged(f"there is no checkpoint {number} in {folder}; there are: {available}") from error
    except (OSError, msgspec.MsgspecError) as error:
        raise CheckpointDamaged(f"{path} cannot be read: {error}") from error
    check_known(path, "format", manifest.get("format"), FORMAT)
    if manifest.get("snapshot") != number or not isinstance(manifest.get("digests"), dict):
        raise CheckpointDamaged(f"{path} is no manifest of checkpoint {number}")
    if manifest.get("format", 1) not in (1, FORMAT):
        raise CheckpointDamaged(f"{path} has format {manifest['format']!r:.20}, which no release writes")
    return manifest


def check_formats(folder: Path) -> None:
    """Raise `NewerRelease` if any checkpoint in a folder has a newer format."""
    for number in list_checkpoints(folder):
        with suppress(CheckpointDamaged):  # whoever needs that checkpoint reports it
            read_manifest(folder, number)


def read_part(folder: Path, number: int, part: str) -> dict[str, np.ndarray]:
    """Return a part's arrays by name, read-only; `CheckpointDamaged` if they are missing, or not of their digest."""
    manifest = read_manifest(folder, number)
    expected = manifest["digests"].get(part)
    if expected is None:
        raise CheckpointDamaged(f"checkpoint {number} in {folder} holds nothing of {part}")
    arrays = _load(folder / str(number) / part, manifest.get("format", 1))
    actual = f"{arrays_digest(arrays):016x}"
    if actual != expected:
        raise CheckpointDamaged(f"{part} of checkpoint {number} in {folder} has hash {actual}; expected {expected}")
    # Releases before 0.12 took the manifest's ``digests`` from the written file, whatever it had lost.
    if manifest.get("format") == FORMAT and not _is_as_sent(folder / str(number) / part, manifest):
        raise CheckpointDamaged(f"{part} of checkpoint {number} in {folder} has another hash than its learner sent")
    return arrays


def _is_as_sent(path: Path, manifest: Mapping[str, Any]) -> bool:
    with suppress(ValueError, OSError, KeyError, TypeError, AttributeError):  # a manifest may hold any JSON
        file = StateFile(path / ARRAYS)
        return not file.is_state or _sent_digest(manifest, path.name) in (None, digest(file.data))
    return False


def stored_state_bytes(folder: Path, number: int, learner: int) -> np.ndarray | None:
    """Return a learner's part as the bytes that it sent, uint8 (nbytes,), unchecked; None if it has only arrays."""
    with suppress(FileNotFoundError):
        file = StateFile(folder / str(number) / learner_part(learner) / ARRAYS)
        if file.is_state:
            return file.data
    return None


def _sent_digest(manifest: Mapping[str, Any], part: str) -> int | None:
    """Return the digest that a learner took of its state in memory; None if the manifest has none for this part."""
    learners = manifest.get("learners", {})
    return next((entry["digest"] for m, entry in learners.items() if learner_part(int(m)) == part), None)


def _save(folder: Path, part: PartSource, sent_digest: int | None, room: RoomMaker) -> int:
    """Make the folder of a part, synced and verified, and return its `arrays_digest`."""
    folder.mkdir(mode=0o700)
    if isinstance(part, Path | np.ndarray):
        part_digest = _save_state(folder / ARRAYS, part, sent_digest, room)
    else:
        part_digest = _save_arrays(folder / ARRAYS, part, room)
    sync_to_disk(folder)
    return part_digest


def _save_state(path: Path, state: Path | np.ndarray, sent_digest: int | None, room: RoomMaker) -> int:
    def is_intact() -> bool:
        file = StateFile(path)
        return bool(file.arrays()) and sent_digest in (None, digest(file.data))

    if isinstance(state, Path):
        os.link(state, path)
        verify_on_disk(path, is_intact)
    else:
        write_verified(path, partial(write_state, path, [state], room), is_intact, room)
    return arrays_digest(StateFile(path).arrays())


def _save_arrays(path: Path, arrays: Mapping[str, np.ndarray] | StagedArrays, room: RoomMaker) -> int:
    expected = arrays.digest if isinstance(arrays, StagedArrays) else arrays_digest(arrays)

    def is_intact() -> bool:
        return arrays_digest(StateFile(path).arrays()) == expected

    if isinstance(arrays, StagedArrays):
        os.link(arrays.path, path)
        verify_on_disk(path, is_intact)
    else:
        write_verified(path, partial(write_arrays, path, arrays, room), is_intact, room)
    return expected


def _save_bytes(path: Path, content: bytes, room: RoomMaker) -> None:
    write_verified(path, lambda: path.write_bytes(content), lambda: path.read_bytes() == content, room)


def _load(path: Path, checkpoint_format: int) -> dict[str, np.ndarray]:
    try:
        if checkpoint_format == FORMAT:
            return StateFile(path / ARRAYS).arrays()
        from workbench.training.checkpoints.checkpoint_reader import array_checkpointer  # which loads Orbax

        with array_checkpointer() as checkpointer:
            restored = checkpointer.restore(path.resolve())
    except (ValueError, OSError, KeyError) as error:
        raise CheckpointDamaged(f"{path} cannot be read: {str(error).partition(chr(10))[0]}") from error
    return {name.replace(".", "/"): np.asarray(array) for name, array in restored.items()}


def initial_path(run: Path) -> Path:
    """Return the file of the run's first weights: checkpoint 0."""
    return run / "snapshots" / "0" / "weights.npz"


def save_initial(run: Path, weights: list[np.ndarray]) -> None:
    """Write the first weights, flat float32 (size,) for each fragment; `OSError` if that fails."""
    path = initial_path(run)
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    draft = path.with_name(".weights.npz")
    arrays = {f"fragment_{p}": flat for p, flat in enumerate(weights)}

    def write() -> None:
        with open(draft, "wb", opener=private) as file:  # written as it is made: a large model has no room for a copy
            np.savez(file, allow_pickle=False, **arrays)

    def is_intact() -> bool:
        with suppress(BadZipFile, EOFError), ZipFile(draft) as archive:
            return archive.namelist() == [f"{name}.npy" for name in arrays] and archive.testzip() is None
        return False

    write_verified(draft, write, is_intact)
    draft.replace(path)


def load_initial(run: Path, sizes: tuple[int, ...]) -> list[np.ndarray]:
    """Return the first weights, one vector (size,) for each fragment.

    `ConfigError` if the file is missing, damaged, or of another model.
    """
    try:
        with np.load(initial_path(run), allow_pickle=False) as stored:
            weights = [stored[f"fragment_{p}"] for p in range(len(sizes))] if len(stored.files) == len(sizes) else []
    except (OSError, ValueError, KeyError, EOFError, BadZipFile) as error:
        raise ConfigError(f"the initial weights, {initial_path(run)}, cannot be read: {error}") from error
    if [w.shape for w in weights] != [(size,) for size in sizes]:
        raise ConfigError(f"{initial_path(run)} holds weights of another model; expected fragments of {list(sizes)}")
    return weights
