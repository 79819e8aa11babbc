"""Whether a part keeps a state from one merge to the next, which no tape records."""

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

# The inputs of a trial call.
_FRAGMENT = 0
_SHAPE = (8, 8)
_PARAMS = np.linspace(-1, 1, 64, dtype=np.float32)
_LEARNERS = 4


@lru_cache(maxsize=64)
def keeps_state(key: str, value: str) -> bool:
    """Return whether the part that the live setting ``key = value`` selects has a state.

    A weight rule or a fold has one if it takes the argument ``state``. Other functions are tried on a small matrix. One
    that fails there counts as having a state, and so does every optax optimiser.

    >>> keeps_state("outer", "nesterov"), keeps_state("outer", "sgd")
    (True, False)
    """
    if key in ("weights", "fold"):
        return _takes_state_argument(key, value)
    try:
        if key == "codec":
            return _codec_keeps_state(value)
        if key == "outer":
            return _outer_keeps_state(value)
        if key == "correct":
            return bool(_run_trial_merge(MergeSettings(merge="mean", correct=value)))
        if value in AGGREGATORS:  # no compiled merge rule has a state
            return False
        return bool(_run_trial_merge(MergeSettings(merge=value)))
    except RuleFailed:
        return True


def _takes_state_argument(key: str, value: str) -> bool:
    """Return whether the setting ``key = value`` selects a custom function that takes ``state``."""
    part = read_part(value)
    is_built_in = not part.digest
    if is_built_in:
        return False
    folder = SETTINGS[key].slot
    function = function_of(folder, part)
    return binding_of(function, ARGUMENTS[folder]).takes(STATE)


def _codec_keeps_state(codec: str) -> bool:
    """Return whether a codec has a state after encoding a small matrix."""
    ctx = trial_context(_PARAMS.size)
    encoded = codecs.encode_contribution(_FRAGMENT, _PARAMS / 2, _PARAMS, codec, memory=b"", ctx=ctx)
    return bool(encoded.memory)


def _outer_keeps_state(outer: str) -> bool:
    """Return whether an outer optimiser has a state. One of optax is assumed to."""
    if outer in OUTER_OPTIMIZERS:
        return count_state_vectors(outer) > 0
    part = read_part(outer)
    is_optax_factory = returns_another(function_of(OUTER, part))
    if is_optax_factory:  # calling it would let JAX take this machine's accelerators
        return True

    part_states = _run_trial_merge(MergeSettings(merge="mean", outer=outer))
    _merge_rule_state, outer_state = split_states(part_states)
    return unpack_part_state(part, outer_state) is not None


def _run_trial_merge(settings: MergeSettings) -> bytes:
    """Merge a few different contributions to a small matrix, and return the packed states that the parts leave."""
    matrix = TensorSpec("kernel", shape=_SHAPE, dtype="float32", kind="matrix")
    fragmentation = Fragmentation(tensors=(matrix,), assignment=(_FRAGMENT,), fragments=1)
    rows = []
    for learner in range(_LEARNERS):
        values = np.roll(_PARAMS, learner + 1)
        rows.append(MergeRow(learner, values, weight=1.0, base_version=0, steps=1))

    arithmetic = SyncerArithmetic(fragmentation, initial=[_PARAMS])
    new_version = 1
    info = arithmetic.merge(_FRAGMENT, new_version, rows, settings._replace(elapsed=0.0))
    return bytes(info.memory)
