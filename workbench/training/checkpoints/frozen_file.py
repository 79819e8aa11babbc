"""Frozen tensors in a run's folder, and in its header. They are stored once, beside the initial weights."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

import numpy as np
import xxhash

from workbench.algorithms.digest import digest
from workbench.errors import ConfigError
from workbench.training.checkpoints.checkpoint_files import arrays_digest, initial_path
from workbench.training.checkpoints.write_errors import write_verified

FORMAT = "1"


def frozen_path(run: Path) -> Path:
    return initial_path(run).with_name("frozen.safetensors")


def frozen_digest(frozen: Mapping[str, np.ndarray]) -> str:
    return f"{arrays_digest(frozen):016x}"


def initial_digest(flats: Iterable[np.ndarray], frozen: Mapping[str, np.ndarray]) -> int:
    """Return the xxh3-64 of a run's whole initial model: its flat fragments, then its frozen tensors by name."""
    hasher = xxhash.xxh3_64()
    for array in (*flats, *(frozen[name] for name in sorted(frozen))):
        hasher.update(np.ascontiguousarray(array).data)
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
    """Write the frozen tensors, C-contiguous float32, if there are any; `OSError` if that fails."""
    if not frozen:
        return
    from safetensors import SafetensorError, safe_open
    from safetensors.numpy import save_file

    path = frozen_path(run)
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    draft = path.with_name(f".{path.name}")

    def write() -> None:
        try:
            save_file(dict(frozen), draft, {"workbench_frozen_format": FORMAT, "digest": frozen_digest(frozen)})
        except SafetensorError as error:
            raise OSError(f"cannot write {path}: {error}") from error

    def is_intact() -> bool:
        with suppress(SafetensorError), safe_open(draft, "numpy") as file:
            return all(digest(file.get_tensor(name)) == digest(tensor) for name, tensor in frozen.items())
        return False

    write_verified(draft, write, is_intact)
    draft.chmod(0o600)
    draft.replace(path)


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
    if metadata.get("workbench_frozen_format", FORMAT) != FORMAT:
        raise ConfigError(f"{path} has a newer format; update the workbench to read it")
    if metadata.get("digest") != frozen_digest(frozen):
        raise ConfigError(f"{path} is damaged: the frozen tensors differ from their hash")
    return frozen


def recorded_frozen(run: Path, header: Mapping[str, Any]) -> dict[str, np.ndarray]:
    """Return the frozen tensors that a run's header names, if any; `ConfigError` unless its folder holds these."""
    if "frozen" not in header:
        return {}
    frozen = load_frozen(run)
    if frozen_digest(frozen) != header["frozen"]["digest"]:
        raise ConfigError(f"{frozen_path(run)} holds the frozen tensors of another run")
    return frozen
