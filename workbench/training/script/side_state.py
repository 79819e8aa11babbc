"""State of a script that no merge reaches, as a run's folder has it: the opt_state, and integer buffers within that."""

import zipfile
from contextlib import suppress
from pathlib import Path

import numpy as np

from workbench.algorithms.eval_memory import select_eval_params
from workbench.errors import ConfigError
from workbench.training.checkpoints.checkpoint_files import (
    SYNCER,
    CheckpointDamaged,
    list_checkpoints,
    read_manifest,
    read_part,
)
from workbench.utils.files import private
from workbench_loop.carried_state import extract_counters
from workbench_loop.rank_states import select_rank_state
from workbench_loop.state import unpack_opt_state


def checkpointed_opt_state(run: Path, checkpoint: int | None = None) -> tuple[list[np.ndarray], int]:
    """Return a learner's opt_state in a checkpoint, by default the newest, and its number; no leaves without one."""
    folder = run / "snapshots"
    for number in reversed(list_checkpoints(folder)) if checkpoint is None else [checkpoint]:
        with suppress(CheckpointDamaged):
            manifest = read_manifest(folder, number)
            if learners := sorted(manifest["digests"].keys() - {SYNCER}):
                arrays = read_part(folder, number, learners[0])
                count = sum(name.startswith("moments/") for name in arrays)
                return [arrays[f"moments/{index}"].copy() for index in range(count)], number
    return [], 0


def has_weights(run: Path, checkpoint: int, weights: list[np.ndarray]) -> bool:
    """Return whether a checkpoint is judged at these fragments, flat float32 (size,)."""
    with suppress(CheckpointDamaged):
        arrays = read_part(run / "snapshots", checkpoint, SYNCER)
        memories = [arrays.get(f"outer/{p}/memory", np.zeros(0, np.uint8)).data for p in range(len(weights))]
        stored = [select_eval_params(arrays[f"theta/{p}"], memory) for p, memory in enumerate(memories)]
        return all(map(np.array_equal, stored, weights, strict=True))
    return False


def save_counters(run: Path, weights_digest: str, opt_state: list[np.ndarray]) -> None:
    """Store the integer buffers of the copy that leaves its loop with the weights of this digest."""
    with open(_counters_path(run, weights_digest), "wb", opener=private) as file:
        np.savez(file, **_counters_of(opt_state))  # type: ignore[arg-type]


def stored_counters(run: Path, weights_digest: str, checkpoint: int | None = None) -> dict[str, np.ndarray]:
    """Return the integer buffers that belong to final weights, else those of a checkpoint; none if there is neither."""
    path = _counters_path(run, weights_digest)
    if checkpoint is None and path.exists():
        try:
            with np.load(path) as file:
                return dict(file)
        except (OSError, ValueError, EOFError, zipfile.BadZipFile) as error:
            raise ConfigError(f"the script's integer buffers, {path}, cannot be read: {error}") from error
    opt_state, _ = checkpointed_opt_state(run, checkpoint)
    return _counters_of(opt_state) if opt_state else {}


def _counters_of(opt_state: list[np.ndarray]) -> dict[str, np.ndarray]:
    return extract_counters(*select_rank_state(*unpack_opt_state(opt_state)))


def _counters_path(run: Path, weights_digest: str) -> Path:
    return run / "script" / f"counters-{weights_digest}.npz"
