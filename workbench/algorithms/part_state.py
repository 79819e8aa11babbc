"""Whether a part keeps a state from one merge to the next, which no tape records."""

from __future__ import annotations

from functools import lru_cache

import numpy as np

from workbench.algorithms import codecs
from workbench.algorithms.aggregators import AGGREGATORS
from workbench.algorithms.context import trial_context
from workbench.algorithms.custom_parts import OUTER, RuleFailed, unpack_part_state
from workbench.algorithms.fragments import Fragmentation, TensorSpec
from workbench.algorithms.merging import MergeRow, MergeSettings
from workbench.algorithms.outer import OUTER_OPTIMIZERS, count_state_vectors
from workbench.algorithms.packed_states import split_states
from workbench.algorithms.syncer_arithmetic import SyncerArithmetic
from workbench.config.calling import ARGUMENTS, STATE, binding_of
from workbench.config.keys import SETTINGS
from workbench.config.registry import function_of, read_part, returns_another

_SHAPE = (8, 8)
_PARAMS = np.linspace(-1, 1, 64, dtype=np.float32)
_LEARNERS = 4


@lru_cache(maxsize=64)
def keeps_state(key: str, value: str) -> bool:
    """Return whether the part ``value`` of a live setting has a state.

    Weights and folds have one if they name it. Other functions are called once on a small matrix. One that cannot take
    it counts as having a state, like all of optax.

    >>> keeps_state("outer", "nesterov"), keeps_state("outer", "sgd")
    (True, False)
    """
    if key in ("weights", "fold"):
        part = read_part(value)
        folder = SETTINGS[key].slot
        return bool(part.digest) and binding_of(function_of(folder, part), ARGUMENTS[folder]).takes(STATE)
    try:
        if key == "codec":
            return bool(
                codecs.encode_contribution(0, _PARAMS / 2, _PARAMS, value, b"", trial_context(_PARAMS.size)).memory
            )
        if key == "outer":
            return _outer_keeps_state(value)
        if key == "correct":
            return bool(_memory_after(MergeSettings(merge="mean", correct=value)))
        return value not in AGGREGATORS and bool(_memory_after(MergeSettings(merge=value)))
    except RuleFailed:
        return True


def _outer_keeps_state(value: str) -> bool:
    if value in OUTER_OPTIMIZERS:
        return count_state_vectors(value) > 0
    part = read_part(value)
    if returns_another(function_of(OUTER, part)):  # calling it would let JAX take this machine's accelerators
        return True
    _, memory = split_states(_memory_after(MergeSettings(merge="mean", outer=value)))
    return unpack_part_state(part, memory) is not None


def _memory_after(settings: MergeSettings) -> bytes:
    fragmentation = Fragmentation((TensorSpec("kernel", _SHAPE, "float32", "matrix"),), (0,), 1)
    rows = [MergeRow(learner, np.roll(_PARAMS, learner + 1), 1.0, 0, 1) for learner in range(_LEARNERS)]
    return bytes(SyncerArithmetic(fragmentation, [_PARAMS]).merge(0, 1, rows, settings._replace(elapsed=0.0)).memory)
