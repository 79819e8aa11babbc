"""Copies of the backend at a fork, one for each seed or arm that goes on from it.

The backend of a large model is *parked* meanwhile: its arrays wait on disk, and only a copy of it can compute.
"""

import copy
import gc
import logging
from collections.abc import Iterator
from types import BuiltinFunctionType, FunctionType, ModuleType
from typing import Any

import jax
import numpy as np

from workbench.algorithms.pages import trim_heap
from workbench.config.sizes import PARAM_BYTES
from workbench.training.checkpoints.disk_arrays import is_large, is_on_disk, move_to_disk, scratch_folder
from workbench.training.script.trainer import SuspendedScript
from workbench.virtual.jax_backend import JaxBackend

logger = logging.getLogger(__name__)

COLLECTED_PARAMS_MIN = 250_000
"""Number of parameters from which the memory of an ended simulation is worth a garbage collection."""


class _ParkedDeviceArray:
    """Values of a JAX array on disk. Its deep copy is a JAX array again, on the same devices."""

    def __init__(self, values: np.ndarray, array: jax.Array) -> None:
        self._values = values
        self._sharding = self._device = None
        if array.committed:
            self._sharding = array.sharding
        else:
            self._device = array.device

    def __deepcopy__(self, memo: dict[int, Any]) -> Any:
        with jax.default_device(self._device):
            # A CPU device uses the file's pages in place, which a step that donates them could not write.
            return jax.device_put(self._values, self._sharding).copy()


def _build_memo(backend: JaxBackend) -> dict[int, Any]:
    """Return a memo for `copy.deepcopy` with the objects that all copies share."""
    return {id(item): item for item in (backend.program, backend.config, backend.fragmentation)}


def _find_arrays(backend: JaxBackend) -> Iterator[Any]:
    """Yield the numpy and JAX arrays that a deep copy would duplicate."""
    seen = _build_memo(backend)
    waiting: list[Any] = [vars(backend)]
    while waiting:
        item = waiting.pop()
        if id(item) in seen or isinstance(item, type | ModuleType | FunctionType | BuiltinFunctionType):
            continue
        seen[id(item)] = item
        if isinstance(item, np.ndarray | jax.Array):
            if item.ndim:  # a scalar may have a weak type, which a file would lose
                yield item
        elif not hasattr(item, "__deepcopy__"):
            waiting += gc.get_referents(item)


def park_backend(backend: JaxBackend) -> None:
    """Move the arrays of a large model from memory and devices to disk. A small model's backend stays as it is.

    After the move, only a copy from `copy_backend` can compute.
    """
    if backend.is_parked or not is_large(PARAM_BYTES * sum(backend.fragmentation.sizes)):
        return
    arrays = list(_find_arrays(backend))
    memo = _build_memo(backend)
    for learner in backend.learners.values():
        trainer: object = learner.trainer
        if isinstance(trainer, SuspendedScript):  # a deep copy of it would start a script
            memo[id(trainer)] = trainer

    moved = move_to_disk(arrays)
    if not all(map(is_on_disk, moved)):
        logger.warning("the fork stays in memory, since %s lacks room; set TMPDIR to a larger disk", scratch_folder())
    for array, stored in zip(arrays, moved, strict=True):
        if isinstance(array, jax.Array) and stored is not array:
            stored = _ParkedDeviceArray(stored, array)
        memo[id(array)] = stored
    # In place, because the recomputation that led here refers to this object.
    vars(backend).update(copy.deepcopy(vars(backend), memo))
    backend.is_parked = True


def copy_backend(backend: JaxBackend) -> JaxBackend:
    """Return a copy of a backend that can compute, and shares nothing mutable with it."""
    memo = _build_memo(backend)
    memo[id(backend.initial)] = backend.initial
    if backend.is_parked or sum(backend.fragmentation.sizes) >= COLLECTED_PARAMS_MIN:
        gc.collect()  # the world of the previous simulation is full of cycles, and as large as this one
        trim_heap()
    parts = [part for checkpoint in backend.incomplete.values() for part in checkpoint.learners.values()]
    for payload in (*backend.payloads.values(), *parts):
        if isinstance(payload, np.ndarray) and payload.dtype == np.uint8:  # serialised bytes, which nobody writes
            memo[id(payload)] = payload
    copied = copy.deepcopy(backend, memo)
    copied.is_parked = False
    return copied
