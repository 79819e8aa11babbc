"""Parts of a method that are plain functions on arrays: merge rules, outer optimisers and weights.

``merge(v, w, *, options)``: v (learner, n) float32 is the syncer's fragment minus those of the learners. w (learner,)
float32 are shares with sum 1. It returns delta (n,).

``outer(theta, delta, *, options)``: theta (n,) float32 is the syncer's fragment. It returns the next theta (n,). A
function that takes only options returns an optax optimiser instead, whose gradient is delta. The state of either may
have evaluation params (`workbench.algorithms.eval_params`).

``weights(steps, tokens, age, *, options)`` returns the weight of a contribution, a number of at least 0.

``correct(v, *, options)``: v (n,) float32 is one contribution's difference. It returns another v.

Each may take ``state`` and ``ctx`` (`workbench.config.calling`). They run on one thread; errors name function and line.

In a merge with a stale contribution, ``weights`` is called again with ``age = 0``, and the state of that call is
dropped. The outer gradient shrinks by the ratio of the two sums.
"""

from __future__ import annotations

import contextlib
import functools
import logging
import math
import sys
import threading
from collections.abc import Callable, Iterator, Sequence
from typing import Any, NamedTuple, TypeVar

import numpy as np
from threadpoolctl import ThreadpoolController

from workbench.algorithms.context import MergeContext, PartContext
from workbench.algorithms.eval_params import compute_eval_params, has_eval_params
from workbench.algorithms.logged.collector import separate_call
from workbench.algorithms.packed_states import pack, unpack
from workbench.algorithms.part_errors import note_error
from workbench.algorithms.time_limit import TimeLimitExceeded, enforce_time_limit
from workbench.algorithms.weights import WEIGHTS, WeightRule
from workbench.config.calling import ARGUMENTS, Arguments, binding_of, call, is_state_or_context
from workbench.config.custom_code.inspection import plain, signature_of
from workbench.config.registry import (
    PartSpec,
    function_of,
    line_about,
    read_part,
    returns_another,
    where,
    without_options,
)
from workbench.errors import ConfigError
from workbench.utils.call_scope import call_setup

logger = logging.getLogger(__name__)

_ABSENT = object()
RECORDED_BYTES_MAX = 1 << 14
"""Largest packed state of a part that the syncer's machine calls."""


class RuleFailed(ValueError):
    """Error in a custom function, or in its result; the message names function, line and reason."""


def unpack_part_state(part: PartSpec, memory: bytes) -> Any:
    """Return the state that a function returned before; None if it is from another function."""
    owner, state = unpack(memory) if memory else ("", None)
    return state if owner == without_options(str(part)) else None


def pack_part_state(folder: str, part: PartSpec, state: Any) -> bytes:
    """Return a part's state as bytes that `unpack_part_state` reads."""
    try:
        return pack((without_options(str(part)), state))
    except (TypeError, ValueError, OverflowError, RecursionError) as error:
        raise RuleFailed(f"{where(folder, part)}: {error}") from error


def convert_to_vector(folder: str, part: PartSpec, returned: Any, size: int, finite: bool = True) -> np.ndarray:
    """Return a function's result as float32 (size,); raise `RuleFailed` for another shape or, if asked, NaN."""
    try:
        if returned is None or np.iscomplexobj(returned):
            raise TypeError
        vector = np.ascontiguousarray(np.asarray(returned), np.float32)
    except (TypeError, ValueError) as error:
        if returned is None:
            held = "nothing"
        elif np.iscomplexobj(returned):
            held = "complex numbers"
        else:
            held = type(returned).__name__
        raise RuleFailed(f"{where(folder, part)}: it returned {held}; expected {size} real numbers") from error
    if vector.shape != (size,):
        raise RuleFailed(f"{where(folder, part)}: it returned shape {vector.shape}; expected {(size,)}")
    if finite and not np.isfinite(vector).all():
        bad = np.flatnonzero(~np.isfinite(vector))
        raise RuleFailed(
            f"{where(folder, part)}: it returned {len(bad):,} values that are not finite, the first at {bad[0]}"
        )
    return vector


@contextlib.contextmanager
def run_part(folder: str, part: PartSpec) -> Iterator[Callable[..., Any]]:
    """Yield the function of a part; calls in this context run on the host.

    They use one BLAS thread, because sums by several threads differ from run to run.
    """
    try:
        function = function_of(folder, part)
        jax = sys.modules.get("jax")
        host = jax.default_device(call_setup().host_device) if jax else contextlib.nullcontext()
        with _one_blas_thread, host, enforce_time_limit(), separate_call():
            yield function
    except TimeLimitExceeded as error:
        raise RuleFailed(f"{where(folder, part, error)}: it ran for longer than machine.call_limit_s allows") from error
    except (Exception, SystemExit) as error:
        note_error(error)
        raise RuleFailed(f"{where(folder, part, error)}: {line_about(error)}") from error


def call_part(folder: str, part: PartSpec, inputs: Sequence[Any], ctx: Any, memory: bytes = b"") -> tuple[Any, bytes]:
    """Call the function in a slot as `workbench.config.calling` describes; return its result and its packed state.

    ``memory`` is the packed state of the call before; that of another function is ignored. Without a state it is empty.
    `RuleFailed` if the function raises, or returns a state that cannot be kept.
    """
    state = unpack_part_state(part, memory)
    with run_part(folder, part) as function:
        result, state = call(function, ARGUMENTS[folder], inputs, ctx, state, part.options)
    return result, b"" if state is None else pack_part_state(folder, part, state)


def check_recordable(folder: str, part: PartSpec, memory: bytes) -> bytes:
    """Return a packed state that goes into a record at every change; `RuleFailed` if it is too large for that."""
    if len(memory) > RECORDED_BYTES_MAX:
        raise RuleFailed(
            f"{where(folder, part)}: its state has {len(memory):,} bytes; allowed: {RECORDED_BYTES_MAX:,}, "
            "since the tape holds every change of it"
        )
    return memory


@functools.cache
def _blas() -> ThreadpoolController:
    return ThreadpoolController()


class _OneBlasThread:
    """Context with one BLAS thread. That limit is the process's, so only the last of concurrent calls may lift it."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._calls = 0

    def __enter__(self) -> None:
        with self._lock:
            limiter = _blas().limit(limits=1)  # at each call: OpenMP has a limit for each thread
            if not self._calls:
                self._first_limiter = limiter
            self._calls += 1

    def __exit__(self, *error: object) -> None:
        with self._lock:
            self._calls -= 1
            if not self._calls:
                self._first_limiter.restore_original_limits()


_one_blas_thread = _OneBlasThread()


FOLDER = "aggregators"
OUTER = "outer"
WEIGHT = "weights"
CORRECTIONS = "corrections"
WEIGHT_MAX = 1e200
"""Largest weight of a contribution, so that a sum of weights is finite."""
F = TypeVar("F", bound=Callable[..., Any])


def merge_rule(function: F) -> F:
    """Mark a function as a merge rule, for ``wb.launch(merge=function)``.

    Parameters
    ----------
    function : callable
        ``rule(v, w, *, options)``: v (learner, n) float32 are differences between the syncer's fragment and those of
        the learners, and w (learner,) are shares with sum 1. It returns delta (n,). If it names ``state``, it gets that
        of this fragment's last merge, None at first, and returns (delta, state). If it names ``ctx``, it gets the
        `workbench.algorithms.context.MergeContext`.

    Raises
    ------
    ConfigError
        It takes other arguments.

    Examples
    --------
    >>> @merge_rule
    ... def largest(v, w, state, *, scale=1.0):
    ...     return scale * v[w.argmax()]
    """
    plain(function)
    arguments = ARGUMENTS[FOLDER]
    by_place = [p for p in signature_of(function).parameters.values() if p.kind is not p.KEYWORD_ONLY]
    further = by_place[len(arguments.inputs) + len(binding_of(function, arguments).positional) :]
    is_open = any(p.kind is p.VAR_POSITIONAL for p in by_place)
    if len(by_place) < len(arguments.inputs) or is_open or not all(map(is_state_or_context, further)):
        raise ConfigError(
            f"{function.__name__} takes other arguments than a merge rule; write def {function.__name__}(v, w, state, "
            "*, option=0.5)"
        )
    return function


def apply_correction(
    part: PartSpec, v: Sequence[np.ndarray], contexts: Sequence[MergeContext], memory: bytes
) -> tuple[list[np.ndarray], bytes]:
    """Correct the differences (n,) of a merge; return them, and the packed states, one for each learner."""
    states = unpack_part_state(part, memory) or {}
    corrected = []
    for difference, ctx in zip(v, contexts, strict=True):
        learner = int(ctx.learners[ctx.index])
        with separate_call(learner), run_part(CORRECTIONS, part) as function:
            state = states.pop(learner, None)
            result, state = call(function, ARGUMENTS[CORRECTIONS], (difference,), ctx, state, part.options, _ABSENT)
        if state is not _ABSENT:  # stored digests tell a state of None from none
            states[learner] = state
        corrected.append(convert_to_vector(CORRECTIONS, part, result, difference.size))
    return corrected, pack_part_state(CORRECTIONS, part, states) if states else b""


def apply_rule(
    part: PartSpec, v: np.ndarray, w: np.ndarray, memory: bytes, ctx: MergeContext | None = None
) -> tuple[np.ndarray, bytes]:
    """Call a user's rule on v (learner, n) and w (learner,), both float32; return delta (n,) and the rule's packed
    state.

    ``memory`` is its state after the last merge of the fragment; that of another rule is ignored. It raises
    `RuleFailed` if the rule does, or returns another shape, values that are not finite, or a state that cannot be kept.
    """
    delta, kept = call_part(FOLDER, part, (v, w), ctx, memory)
    return convert_to_vector(FOLDER, part, delta, v.shape[1]), kept


class OuterResult(NamedTuple):
    """Result of an outer step with a function; arrays are float32 (n,)."""

    theta: np.ndarray
    memory: bytes  # packed state, never empty
    eval_params: np.ndarray | None  # of an optimiser that averages


def apply_outer(
    part: PartSpec,
    theta: np.ndarray,
    delta: np.ndarray,
    memory: bytes,
    ctx: MergeContext | None = None,
    shaped: bool = False,
) -> tuple[np.ndarray, bytes]:
    """Return what training needs of an `outer_step`: the next theta (n,) and the packed state."""
    result = outer_step(part, theta, delta, memory, ctx, shaped)
    return result.theta, result.memory


def outer_step(
    part: PartSpec,
    theta: np.ndarray,
    delta: np.ndarray,
    memory: bytes,
    ctx: MergeContext | None = None,
    shaped: bool = False,
    keeps_eval_params: bool = True,
) -> OuterResult:
    """Make an outer step with a function.

    ``theta`` and ``delta`` are float32 (n,): the syncer's fragment, read-only, and the outer gradient. Memory and
    errors are as in `apply_rule`. With ``shaped`` an optax optimiser gets the tensors of ``ctx``, not one vector.
    Without ``keeps_eval_params``, as in old runs, an optimiser that averages only causes a warning.
    """
    state = unpack_part_state(part, memory)
    tensors = None
    with run_part(OUTER, part) as function:
        if returns_another(function):
            optimizer, _ = call(function, Arguments(()), (), ctx, None, part.options)
            tensors = ctx if shaped else None
            after, opt_state, state = _transformed(optimizer, theta, delta, state, tensors)
        else:
            after, state = call(function, ARGUMENTS[OUTER], (theta, delta), ctx, state, part.options)
            opt_state = state
    result = OuterResult(convert_to_vector(OUTER, part, after, theta.size), pack_part_state(OUTER, part, state), None)
    if not has_eval_params(opt_state):
        return result
    if not keeps_eval_params:
        _warn_of_training_params(part.name)
        return result
    return result._replace(eval_params=_flat_eval_params(part, opt_state, result.theta, tensors))


def _flat_eval_params(part: PartSpec, opt_state: Any, theta: np.ndarray, ctx: MergeContext | None) -> np.ndarray:
    """Return the evaluation params (n,) of an opt_state whose params are the tensors of ``ctx``, or else one vector."""
    with run_part(OUTER, part):
        eval_params: Any = compute_eval_params(opt_state, theta if ctx is None else ctx.unflatten(theta))
        flat = eval_params if ctx is None else ctx.flatten(eval_params)
    # NaN shows in the validation loss. Refusing it would skip the round, and so change the training.
    return convert_to_vector(OUTER, part, flat, theta.size, finite=False).copy()


@functools.cache
def _warn_of_training_params(name: str) -> None:
    logger.warning(
        "outer = %s has evaluation params, but this run began before they were used: its validation losses and "
        "weights are those of the training params; train a new run for the others",
        name,
    )


def _transformed(
    optimizer: Any, theta: np.ndarray, delta: np.ndarray, state: Any, ctx: MergeContext | None
) -> tuple[np.ndarray, Any, list[np.ndarray]]:
    """Return theta after an optax update, the opt_state, and its leaves, which are the next ``state``."""
    import jax

    params, grads = (flat if ctx is None else ctx.unflatten(flat) for flat in (theta, delta))
    fresh, structure = jax.tree.flatten(optimizer.init(params))
    # A change of an option can change the form of the state, as a momentum does for SGD.
    has_other_form = state is not None and len(state) != len(fresh)
    opt_state = jax.tree.unflatten(structure, fresh if state is None or has_other_form else state)
    updates, opt_state = optimizer.update(grads, opt_state, params)
    leaves = jax.tree.leaves(opt_state)
    if has_other_form and len(leaves) != len(fresh):  # it would start afresh at every merge
        raise ValueError(f"the optimiser's update returns a state of {len(leaves)} arrays, its init of {len(fresh)}")
    step = np.asarray(updates) if ctx is None else ctx.flatten(updates)
    return theta + step, opt_state, [np.asarray(leaf) for leaf in leaves]


def weight_rule(value: str) -> WeightRule:
    """Return the function of a rule that `weighs_by_counts`; a custom function raises `RuleFailed` on errors."""
    return WEIGHTS[value] if value in WEIGHTS else functools.partial(_weight, read_part(value))


def weighs_by_counts(value: str) -> bool:
    """Return whether weights follow from steps, tokens and age alone; only the syncer's machine can compute others."""
    part = read_part(value)
    if not part.digest:
        return True
    with run_part(WEIGHT, part) as function:
        return binding_of(function, ARGUMENTS[WEIGHT]).takes_only_inputs


def staleness_discount(weights: Sequence[float], fresh_weights: Sequence[float]) -> float:
    """Return the factor on the outer gradient, from the weights of its contributions and those at age 0.

    It is the ratio of their sums, which normalisation would cancel, and at most 1.
    """
    discounted = math.fsum(weights)
    fresh = math.fsum(fresh_weights)
    return discounted / fresh if discounted < fresh else 1.0


def call_weights(
    part: PartSpec, counts: tuple[int, int, int], ctx: PartContext | None, memory: bytes
) -> tuple[float, bytes]:
    """Return the weight for a contribution's steps, tokens and age, and the rule's packed state."""
    result, memory = call_part(WEIGHT, part, counts, ctx, memory)
    expected = f"expected a number from 0 to {WEIGHT_MAX:g}"
    try:
        weight = float(result)
    except (TypeError, ValueError, OverflowError) as error:
        raise RuleFailed(f"{where(WEIGHT, part)}: it returned {type(result).__name__}; {expected}") from error
    if not 0 <= weight <= WEIGHT_MAX:
        raise RuleFailed(f"{where(WEIGHT, part)}: it returned {weight}; {expected}")
    return weight, check_recordable(WEIGHT, part, memory)


def _weight(part: PartSpec, steps: int, tokens: int, age: int) -> float:
    return call_weights(part, (steps, tokens, age), None, b"")[0]
