"""Room on a device for the steps of several learners in virtual time.

Each step is dispatched as soon as it starts, which changes no record and no bit, but each learner holds a second copy
of its params. Steps and the host's work take turns instead if the copies would need more than 80 % of JAX's memory,
with a script, and on a CPU beyond ``CPU_BYTES``.
"""

import math
from collections.abc import Callable
from typing import Any

import jax

from workbench.training.devices.workload import DEVICE_SHARE
from workbench.training.inner_step.step import TrainStep
from workbench.utils.call_scope import work_devices, work_platform

CPU_BYTES = 256 << 20
"""Memory that steps under way may hold on a CPU. Beside the step of a larger model the host's work hardly counts."""


def concurrent_steps(train_step: TrainStep, example_batch: Callable[[], Any]) -> int:
    """Return the number of learners that fit if each holds the results of a step beside its inputs.

    A device runs one step at a time, so activations count once. On an accelerator the step is compiled to count them.
    """
    inputs_bytes, results_bytes = _step_bytes(train_step)
    if work_platform() == "cpu":
        return CPU_BYTES // results_bytes
    spare = _usable_bytes() - train_step.measure_memory(example_batch())
    return max(0, 1 + spare // (inputs_bytes + results_bytes))


def _usable_bytes() -> int:
    return int(DEVICE_SHARE * (work_devices()[0].memory_stats() or {}).get("bytes_limit", 0))


def state_bytes(train_step: TrainStep) -> int:
    """Return the size of a learner's params and opt_state on one of its devices."""
    return sum(map(device_bytes, train_step.shapes, train_step.shardings, strict=True))


def _step_bytes(train_step: TrainStep) -> tuple[int, int]:
    """Return the size on one device of a step's params and opt_state, and of those results that need new memory."""
    params_bytes, opt_state_bytes = map(device_bytes, train_step.shapes, train_step.shardings, strict=True)
    return params_bytes + opt_state_bytes, params_bytes + (0 if train_step.donates else opt_state_bytes)


def device_bytes(shapes: Any, shardings: Any) -> int:
    """Return the size of a tree of arrays on one device; without ``shardings`` they lie there whole."""
    leaves = jax.tree.leaves(shapes)
    if shardings is None:
        return sum(leaf.size * leaf.dtype.itemsize for leaf in leaves)
    placed = zip(leaves, jax.tree.leaves(shardings), strict=True)
    return sum(math.prod(sharding.shard_shape(leaf.shape)) * leaf.dtype.itemsize for leaf, sharding in placed)
