"""Frozen tensors in a run's folder, and in its header. They are stored once, beside the initial weights.

A large one that the run has already among the arrays of its custom parts is only named there (format 2).
"""

import json
import re
from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

import ml_dtypes  # noqa: F401 - registers bfloat16 with numpy
import numpy as np
import xxhash

from workbench.algorithms.digest import digest
from workbench.config.custom_code.array_files import ARRAYS, is_intact, load_array
from workbench.errors import ConfigError
from workbench.training.checkpoints.checkpoint_files import arrays_digest, initial_path
from workbench.training.checkpoints.write_errors import write_verified
from workbench.utils.stored_versions import check_known

FORMAT = "1"
FORMAT_WITH_PART_ARRAYS = "2"
SHARED_BYTES_MIN = 1 << 12
"""Size from which a tensor is not written if a part's array has its bytes. Smaller ones are mostly equal by chance."""


class PartArrayDamaged(ConfigError):
    """A file that holds a frozen tensor is missing or damaged. The stored model reads it too, so no replay helps."""


def frozen_path(run: Path) -> Path:
    return initial_path(run).with_name("frozen.safetensors")


def frozen_digest(frozen: Mapping[str, np.ndarray]) -> str:
    return f"{arrays_digest(frozen):016x}"


def initial_digest(flats: Iterable[np.ndarray], frozen: Mapping[str, np.ndarray]) -> int:
    """Return the xxh3-64 of a run's whole initial model: its flat fragments, then its frozen tensors by name."""
    hasher = xxhash.xxh3_64()
    for array in (*flats, *(frozen[name] for name in sorted(frozen))):
        hasher.update(np.ascontiguousarray(array).reshape(-1).view(np.uint8).data)  # a buffer cannot be bfloat16
    return hasher.intdigest()


def frozen_header(frozen: Mapping[str, np.ndarray]) -> dict[str, Any]:
    """Return the entry ``frozen`` of a run's header, with digest and shapes; none for a run that trains everything."""
    shapes = {name: list(tensor.shape) for name, tensor in frozen.items()}
    return {"frozen": {"digest": frozen_digest(frozen), "shapes": shapes}} if frozen else {}


def check_frozen(frozen: Mapping[str, np.ndarray], header: Mapping[str, Any]) -> None:
    """Raise `ConfigError` if frozen tensors that were made anew are not those of a run's header."""
    if frozen and frozen_digest(frozen) != header["frozen"]["digest"]:
        raise ConfigError("the frozen tensors differ from their recorded hash; put back the model's files of that run")


def save_frozen(run: Path, frozen: Mapping[str, np.ndarray]) -> None:
    """Write the frozen tensors, which are C-contiguous, if there are any; `OSError` if that fails."""
    if not frozen:
        return
    from safetensors import SafetensorError, safe_open
    from safetensors.numpy import save_file

    path = frozen_path(run)
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    draft = path.with_name(f".{path.name}")
    metadata = {"workbench_frozen_format": FORMAT, "digest": frozen_digest(frozen)}
    in_parts = _find_in_parts(run, frozen)
    if in_parts:
        metadata |= {"workbench_frozen_format": FORMAT_WITH_PART_ARRAYS, "in_parts": json.dumps(in_parts)}
    tensors = {name: tensor for name, tensor in frozen.items() if name not in in_parts}

    def write() -> None:
        try:
            save_file(tensors, draft, metadata)
        except SafetensorError as error:
            raise OSError(f"cannot write {path}: {error}") from error

    def is_written() -> bool:
        with suppress(SafetensorError), safe_open(draft, "numpy") as file:
            return all(digest(file.get_tensor(name)) == digest(tensor) for name, tensor in tensors.items())
        return False

    write_verified(draft, write, is_written)
    draft.chmod(0o600)
    draft.replace(path)


def _find_in_parts(run: Path, frozen: Mapping[str, np.ndarray]) -> dict[str, dict[str, Any]]:
    """Return file, dtype and shape of each tensor whose bytes are those of an array of a custom part, by name."""
    large = {name: tensor for name, tensor in frozen.items() if tensor.nbytes >= SHARED_BYTES_MIN}
    sizes = {tensor.nbytes for tensor in large.values()}
    file_by_digest = {}
    for path in sorted((run / ARRAYS).glob("*.npy")):
        array = np.load(path, mmap_mode="r", allow_pickle=False)
        if array.nbytes in sizes:
            file_by_digest[digest(array)] = path.stem
    if not file_by_digest:
        return {}
    in_parts = {}
    for name, tensor in large.items():
        if file := file_by_digest.get(digest(tensor)):
            in_parts[name] = {"array": file, "dtype": tensor.dtype.name, "shape": tensor.shape}
    return in_parts


def _read_from_parts(run: Path, in_parts: Mapping[str, Any]) -> dict[str, np.ndarray]:
    """Return the tensors of `_find_in_parts`."""
    tensors = {}
    for name, entry in in_parts.items():
        if not re.fullmatch("[0-9a-f]{32}", entry["array"]):
            raise ValueError(f"{entry['array']!r:.80} is no digest of an array")
        array = _read_array(run / ARRAYS / f"{entry['array']}.npy", name)
        tensors[name] = array.reshape(-1).view(entry["dtype"]).reshape(entry["shape"])
    return tensors


def _read_array(path: Path, name: str) -> np.ndarray:
    """Return the array in a run's file, which holds the tensor ``name``."""
    if is_intact(path):
        return np.asarray(np.load(path, allow_pickle=False))
    problem = "is damaged or cannot be read"
    if not path.exists():
        problem = "is missing"
        with suppress(ConfigError):  # a machine that trains an effect gets the arrays apart from its copy of the run
            return load_array(path.stem)
    raise PartArrayDamaged(f"{path}, which holds the frozen tensor {name}, {problem}; put that file back from a backup")


def load_frozen(run: Path) -> dict[str, np.ndarray]:
    """Return the frozen tensors of a run that has some, by name; `ConfigError` if the file is missing or damaged."""
    from safetensors import SafetensorError, safe_open

    path = frozen_path(run)
    try:
        with safe_open(path, "numpy") as file:
            metadata = file.metadata() or {}
            frozen = {name: file.get_tensor(name) for name in sorted(file.keys())}
    except (OSError, SafetensorError) as error:
        raise ConfigError(f"the frozen tensors, {path}, cannot be read: {error}") from error
    check_known(path, "format", metadata.get("workbench_frozen_format"), int(FORMAT_WITH_PART_ARRAYS))
    try:
        frozen |= _read_from_parts(run, json.loads(metadata.get("in_parts", "{}")))
    except PartArrayDamaged:
        raise
    except (OSError, EOFError, ValueError, TypeError, KeyError, AttributeError) as error:
        raise ConfigError(f"the frozen tensors that {path} names in {ARRAYS} cannot be read: {error}") from error
    if metadata.get("digest") != frozen_digest(frozen):
        raise ConfigError(f"{path} is damaged: the frozen tensors differ from their hash")
    return dict(sorted(frozen.items()))


def recorded_frozen(run: Path, header: Mapping[str, Any]) -> dict[str, np.ndarray]:
    """Return the frozen tensors that a run's header names, if any; `ConfigError` unless its folder holds these."""
    if "frozen" not in header:
        return {}
    frozen = load_frozen(run)
    if frozen_digest(frozen) != header["frozen"]["digest"]:
        raise ConfigError(f"{frozen_path(run)} holds the frozen tensors of another run")
    return frozen
