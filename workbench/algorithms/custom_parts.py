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

import contextlib
import functools
import logging
import math
import sys
import threading
from collections.abc import Callable, Iterator, Sequence
from typing import Any, NamedTuple

import numpy as np
from threadpoolctl import ThreadpoolController

from workbench.algorithms.context import MergeContext, PartContext
from workbench.algorithms.eval_params import compute_eval_params, has_eval_params
from workbench.algorithms.logged.collector import separate_call
from workbench.algorithms.packed_states import pack, unpack
from workbench.algorithms.part_errors import note_error
from workbench.algorithms.part_tracebacks import keep_traceback
from workbench.algorithms.time_limit import TimeLimitExceeded, enforce_time_limit
from workbench.algorithms.weights import WEIGHTS, WeightRule
from workbench.config.calling import ARGUMENTS, Arguments, binding_of, call, is_state_or_context
from workbench.config.custom_code.inspection import signature_of, unwrap_function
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

# The registry's folders for merge rules, outer optimisers, weight rules and corrections.
FOLDER = "aggregators"
OUTER = "outer"
WEIGHT = "weights"
CORRECTIONS = "corrections"

RECORDED_BYTES_MAX = 1 << 14
"""Largest packed state of a part that the syncer's state machine calls [bytes]."""
WEIGHT_MAX = 1e200
"""Largest weight of a contribution, so that a sum of weights is finite."""
_NO_STATE = object()
"""State of a correction that returned none, as opposed to one that returned the state None."""


class RuleFailed(ValueError):
    """Error in a custom function, or in its result. The message names the function, the line and the reason."""


def call_part(folder: str, part: PartSpec, inputs: Sequence[Any], ctx: Any, memory: bytes = b"") -> tuple[Any, bytes]:
    """Call a part's function with its state and options, as `workbench.config.calling` describes.

    Parameters
    ----------
    folder, part : str, PartSpec
        The kind of part, such as ``"aggregators"``, and the part with its options.
    inputs : sequence
        The positional arguments of that kind, such as ``(v, w)``.
    ctx : PartContext or None
        The context, which the function gets if it asks for it.
    memory : bytes
        The packed state from the previous call. That of another function is ignored.

    Returns
    -------
    result : object
        The function's result, unchecked.
    memory : bytes
        Its next packed state; empty if it has none.

    Raises
    ------
    RuleFailed
        The function raises an error, or returns a state that cannot be packed.
    """
    state = unpack_part_state(part, memory)
    with run_part(folder, part) as function:
        result, state = call(function, ARGUMENTS[folder], inputs, ctx, state, part.options)
    if state is None:
        return result, b""
    return result, pack_part_state(folder, part, state)


@contextlib.contextmanager
def run_part(folder: str, part: PartSpec) -> Iterator[Callable[..., Any]]:
    """Yield a part's function for the block to call, and turn the block's errors into `RuleFailed`.

    The block runs on the CPU and under the time limit, and what it logs counts as one call. It has one BLAS thread,
    because sums by several threads differ from run to run.
    """
    try:
        function = function_of(folder, part)
        on_cpu: contextlib.AbstractContextManager[Any] = contextlib.nullcontext()
        jax = sys.modules.get("jax")  # a part that does without JAX should not load it
        if jax is not None:
            on_cpu = jax.default_device(call_setup().host_device)
        with _one_blas_thread, on_cpu, enforce_time_limit(), separate_call():
            yield function
    except TimeLimitExceeded as error:
        line = f"{where(folder, part, error)}: it ran for longer than machine.call_limit_s allows"
        keep_traceback(line, error)
        raise RuleFailed(line) from error
    except (Exception, SystemExit) as error:
        line = f"{where(folder, part, error)}: {line_about(error)}"
        note_error(error, line)
        raise RuleFailed(line) from error


def pack_part_state(folder: str, part: PartSpec, state: Any) -> bytes:
    """Serialise a state together with the name of its part, for `unpack_part_state`.

    Parameters
    ----------
    folder, part : str, PartSpec
        The kind of part, and the part. Its options are left out, so the state survives a change of them.
    state : object
        Numbers, text and arrays, in tuples, lists and dicts. Anything else raises `RuleFailed`.
    """
    try:
        owner = without_options(str(part))
        return pack((owner, state))
    except (TypeError, ValueError, OverflowError, RecursionError) as error:
        raise RuleFailed(f"{where(folder, part)}: {error}") from error


def unpack_part_state(part: PartSpec, memory: bytes) -> Any:
    """Return the state in ``memory``; None if there is none, or if it belongs to another part."""
    if not memory:
        return None
    owner, state = unpack(memory)
    if owner != without_options(str(part)):
        return None
    return state


def check_recordable(folder: str, part: PartSpec, memory: bytes) -> bytes:
    """Return ``memory`` unchanged, or raise `RuleFailed` if it is too large to be recorded at every change.

    Parameters
    ----------
    folder, part : str, PartSpec
        The kind of part and the part, which the error names.
    memory : bytes
        Its packed state.
    """
    if len(memory) > RECORDED_BYTES_MAX:
        raise RuleFailed(
            f"{where(folder, part)}: its state has {len(memory):,} bytes; allowed: {RECORDED_BYTES_MAX:,}, "
            "since the tape holds every change of it"
        )
    return memory


def convert_to_vector(folder: str, part: PartSpec, returned: Any, size: int, finite: bool = True) -> np.ndarray:
    """Convert a part's result to a contiguous float32 vector (size,), or raise `RuleFailed` if it is not one.

    Parameters
    ----------
    folder, part : str, PartSpec
        The kind of part and the part, which an error names.
    returned : object
        Its result. It is copied only if necessary.
    size : int
        The expected length.
    finite : bool
        Whether to refuse NaN and infinity too.
    """
    try:
        if returned is None or np.iscomplexobj(returned):  # numpy would cast these instead of refusing them
            raise TypeError
        vector = np.ascontiguousarray(np.asarray(returned), np.float32)
    except (TypeError, ValueError) as error:
        description = _describe_result(returned)
        raise RuleFailed(f"{where(folder, part)}: it returned {description}; expected {size} real numbers") from error

    if vector.shape != (size,):
        raise RuleFailed(f"{where(folder, part)}: it returned shape {vector.shape}; expected {(size,)}")
    if finite and not np.isfinite(vector).all():
        bad_indices = np.flatnonzero(~np.isfinite(vector))
        raise RuleFailed(
            f"{where(folder, part)}: it returned {len(bad_indices):,} values that are not finite, "
            f"the first at {bad_indices[0]}"
        )
    return vector


def _describe_result(returned: Any) -> str:
    """Name what a part returned in place of real numbers, for an error message."""
    if returned is None:
        return "nothing"
    if np.iscomplexobj(returned):
        return "complex numbers"
    return type(returned).__name__


@functools.cache
def _get_thread_pools() -> ThreadpoolController:
    """Return the controller of the BLAS and OpenMP libraries that were loaded at the first call."""
    return ThreadpoolController()


class _OneBlasThread:
    """Context with one BLAS thread. That limit is the process's, so only the last of concurrent calls may lift it."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._active_calls = 0

    def __enter__(self) -> None:
        with self._lock:
            limiter = _get_thread_pools().limit(limits=1)  # at each call, since OpenMP has a limit for each thread
            if self._active_calls == 0:
                self._first_limiter = limiter  # only this one knows the original limits
            self._active_calls += 1

    def __exit__(self, *error: object) -> None:
        with self._lock:
            self._active_calls -= 1
            if self._active_calls == 0:
                self._first_limiter.restore_original_limits()


_one_blas_thread = _OneBlasThread()


def merge_rule[F: Callable[..., Any]](function: F) -> F:
    """Mark a function as a merge rule, for ``wb.launch(merge=function)``.

    Parameters
    ----------
    function : callable
        ``rule(v, w, *, options)``: v (learner, n) float32 are differences between the syncer's fragment and those of
        the learners, and w (learner,) are shares with sum 1. It returns delta (n,). If it names ``state``, it gets that
        of this fragment's last merge, None at first, and returns (delta, state). If it names ``ctx``, it gets the
        `workbench.algorithms.context.MergeContext`.

    Returns
    -------
    callable
        The function itself, once its signature has been checked.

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
    unwrap_function(function)  # refuses other callables
    if not _has_merge_rule_signature(function):
        raise ConfigError(
            f"{function.__name__} takes other arguments than a merge rule; write def {function.__name__}(v, w, state, "
            "*, option=0.5)"
        )
    return function


def _has_merge_rule_signature(function: Callable[..., Any]) -> bool:
    """Return whether a function's positional parameters are v and w, followed at most by a state and a context."""
    arguments = ARGUMENTS[FOLDER]
    parameters = signature_of(function).parameters.values()
    positional = [parameter for parameter in parameters if parameter.kind is not parameter.KEYWORD_ONLY]
    if len(positional) < len(arguments.inputs):
        return False
    if any(parameter.kind is parameter.VAR_POSITIONAL for parameter in positional):
        return False

    binding = binding_of(function, arguments)
    passed_by_position = len(arguments.inputs) + len(binding.positional)
    return all(is_state_or_context(parameter) for parameter in positional[passed_by_position:])


def apply_correction(
    part: PartSpec, v: Sequence[np.ndarray], contexts: Sequence[MergeContext], memory: bytes
) -> tuple[list[np.ndarray], bytes]:
    """Call a correction on each outer gradient of a merge, with a separate state for each learner.

    Parameters
    ----------
    part : PartSpec
        The correction and its options.
    v : sequence of ndarray
        The outer gradient of each contribution, float32 (n,).
    contexts : sequence of MergeContext
        The context of each.
    memory : bytes
        The packed states after the fragment's last merge.

    Returns
    -------
    corrected : list of ndarray
        The new outer gradients, float32 (n,).
    memory : bytes
        The next packed states, including those of absent learners; empty if there are none.
    """
    state_by_learner = unpack_part_state(part, memory) or {}
    arguments = ARGUMENTS[CORRECTIONS]
    corrected = []
    for outer_grad, ctx in zip(v, contexts, strict=True):
        learner = int(ctx.learners[ctx.index])
        with separate_call(learner), run_part(CORRECTIONS, part) as function:
            state = state_by_learner.pop(learner, None)
            result, state = call(function, arguments, (outer_grad,), ctx, state, part.options, absent=_NO_STATE)
        if state is not _NO_STATE:  # a state of None is kept too, because stored digests cover it
            state_by_learner[learner] = state
        corrected.append(convert_to_vector(CORRECTIONS, part, result, outer_grad.size))

    if not state_by_learner:
        return corrected, b""
    return corrected, pack_part_state(CORRECTIONS, part, state_by_learner)


def apply_rule(
    part: PartSpec, v: np.ndarray, w: np.ndarray, memory: bytes, ctx: MergeContext | None = None
) -> tuple[np.ndarray, bytes]:
    """Call a merge rule. Return the merged outer gradient, float32 (n,), and the rule's next packed state.

    Parameters
    ----------
    part : PartSpec
        The rule and its options.
    v : ndarray
        The outer gradients, float32 (learner, n).
    w : ndarray
        Their shares, float32 (learner,), with sum 1.
    memory : bytes
        The packed state after the fragment's last merge. That of another rule is ignored.
    ctx : MergeContext, optional
        The context, which the rule gets if it asks for it.

    Raises
    ------
    RuleFailed
        The rule raises an error, or returns another shape, NaN, infinity or a state that cannot be packed.
    """
    result, next_memory = call_part(FOLDER, part, (v, w), ctx, memory)
    delta = convert_to_vector(FOLDER, part, result, size=v.shape[1])
    return delta, next_memory


class OuterResult(NamedTuple):
    """Result of an `outer_step`."""

    theta: np.ndarray  # float32 (n,): the next params
    memory: bytes  # the packed state, never empty
    eval_params: np.ndarray | None  # float32 (n,), if the optimiser averages


def apply_outer(
    part: PartSpec,
    theta: np.ndarray,
    delta: np.ndarray,
    memory: bytes,
    ctx: MergeContext | None = None,
    shaped: bool = False,
) -> tuple[np.ndarray, bytes]:
    """Make an outer step, and return only the next params (n,) and the packed state.

    Parameters
    ----------
    part, theta, delta, memory, ctx, shaped
        As in `outer_step`.
    """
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
    """Make an outer step with a plain function, or with the optax optimiser that a function returns.

    Parameters
    ----------
    part : PartSpec
        The outer optimiser and its options.
    theta : ndarray
        The syncer's params of the fragment, float32 (n,), read-only.
    delta : ndarray
        The merged outer gradient, float32 (n,).
    memory : bytes
        The packed state after the fragment's last merge. That of another optimiser is ignored.
    ctx : MergeContext, optional
        The context, which the function gets if it asks for it.
    shaped : bool
        Whether an optax optimiser gets a dict of the tensors that ``ctx`` describes, instead of one vector.
    keeps_eval_params : bool
        False in the replay of an old run, where evaluation params are ignored with a warning.

    Raises
    ------
    RuleFailed
        The optimiser raises an error, or returns another shape, NaN, infinity or a state that cannot be packed.
    """
    state = unpack_part_state(part, memory)
    tensor_ctx = None
    with run_part(OUTER, part) as function:
        is_optax_factory = returns_another(function)
        if is_optax_factory:
            optimizer, _no_state = call(function, Arguments(inputs=()), inputs=(), ctx=ctx, options=part.options)
            if shaped:
                tensor_ctx = ctx
            returned, opt_state, state = _apply_optax_update(optimizer, theta, delta, state, tensor_ctx)
        else:
            returned, state = call(function, ARGUMENTS[OUTER], (theta, delta), ctx, state, part.options)
            opt_state = state
    next_theta = convert_to_vector(OUTER, part, returned, theta.size)
    next_memory = pack_part_state(OUTER, part, state)

    eval_params = None
    if has_eval_params(opt_state):
        if keeps_eval_params:
            eval_params = _compute_flat_eval_params(part, opt_state, next_theta, tensor_ctx)
        else:
            _warn_of_ignored_eval_params(part.name)
    return OuterResult(theta=next_theta, memory=next_memory, eval_params=eval_params)


def _apply_optax_update(
    optimizer: Any,
    theta: np.ndarray,
    delta: np.ndarray,
    saved_leaves: list[np.ndarray] | None,
    ctx: MergeContext | None,
) -> tuple[np.ndarray, Any, list[np.ndarray]]:
    """Update ``theta`` (n,) with the gradient ``delta`` (n,). Return the new theta, the opt_state and its leaves.

    Only the leaves can be packed, so the next call gets them as ``saved_leaves``. With a ``ctx`` the optimiser sees a
    dict of tensors, and otherwise one vector.
    """
    import jax

    params: Any = theta
    grads: Any = delta
    if ctx is not None:
        params = ctx.unflatten(theta)
        grads = ctx.unflatten(delta)

    fresh_leaves, structure = jax.tree.flatten(optimizer.init(params))
    if ctx is not None and saved_leaves is not None:
        saved_leaves = _shape_flat_leaves(saved_leaves, fresh_leaves, ctx, theta.size)
    # A change of an option can change the structure of the state, as adding momentum does for SGD.
    structure_changed = saved_leaves is not None and len(saved_leaves) != len(fresh_leaves)
    if saved_leaves is None or structure_changed:
        opt_state = jax.tree.unflatten(structure, fresh_leaves)
    else:
        opt_state = jax.tree.unflatten(structure, saved_leaves)

    updates, opt_state = optimizer.update(grads, opt_state, params)
    leaves = jax.tree.leaves(opt_state)
    if structure_changed and len(leaves) != len(fresh_leaves):  # it would start afresh at every merge
        raise ValueError(
            f"the optimiser's update returns a state of {len(leaves)} arrays, its init of {len(fresh_leaves)}"
        )

    flat_updates = np.asarray(updates) if ctx is None else ctx.flatten(updates)
    next_theta = theta + flat_updates
    return next_theta, opt_state, [np.asarray(leaf) for leaf in leaves]


def _shape_flat_leaves(
    saved_leaves: list[np.ndarray], fresh_leaves: list[Any], ctx: MergeContext, size: int
) -> list[np.ndarray]:
    """Return the leaves of an opt_state over one vector (size,) as those over its tensors; others as they are.

    The earliest runs stored such an opt_state, and go on from it after a resume.
    """
    import jax

    shaped = [ctx.unflatten(leaf) if np.shape(leaf) == (size,) else leaf for leaf in saved_leaves]
    shaped_leaves = jax.tree.leaves(shaped)
    if list(map(np.shape, shaped_leaves)) == list(map(np.shape, fresh_leaves)):
        return shaped_leaves
    return saved_leaves


def _compute_flat_eval_params(
    part: PartSpec, opt_state: Any, theta: np.ndarray, ctx: MergeContext | None
) -> np.ndarray:
    """Return an averaging optimiser's evaluation params as a new vector (n,).

    ``ctx`` describes the tensors that the optimiser works on. It is None if that works on the flat ``theta``.
    """
    with run_part(OUTER, part):
        if ctx is None:
            eval_params = compute_eval_params(opt_state, theta)
        else:
            tensors: Any = compute_eval_params(opt_state, ctx.unflatten(theta))
            eval_params = ctx.flatten(tensors)
    # NaN shows in the validation loss. Refusing it would skip the round, and so change the training.
    return convert_to_vector(OUTER, part, eval_params, theta.size, finite=False).copy()


@functools.cache  # warns once for each optimiser
def _warn_of_ignored_eval_params(name: str) -> None:
    logger.warning(
        "outer = %s has evaluation params, but this run began before they were used: its validation losses and "
        "weights are those of the training params; train a new run for the others",
        name,
    )


def weight_rule(value: str) -> WeightRule:
    """Return the function ``(steps, tokens, age) -> weight`` for a value of the setting ``weights``.

    The rule must need no state or context (`weighs_by_counts`). A custom one raises `RuleFailed` on errors.
    """
    if value in WEIGHTS:
        return WEIGHTS[value]
    return functools.partial(_weigh_without_state, read_part(value))


def _weigh_without_state(part: PartSpec, steps: int, tokens: int, age: int) -> float:
    """Return a contribution's weight under a rule that needs no state or context."""
    weight, _memory = call_weights(part, (steps, tokens, age), ctx=None, memory=b"")
    return weight


def weighs_by_counts(value: str) -> bool:
    """Return whether the rule in the setting ``weights`` needs only steps, tokens and age.

    A rule that also takes a state or a context can only be computed by the syncer's state machine.
    """
    part = read_part(value)
    is_built_in = not part.digest
    if is_built_in:
        return True
    with run_part(WEIGHT, part) as function:
        return binding_of(function, ARGUMENTS[WEIGHT]).takes_only_inputs


def call_weights(
    part: PartSpec, counts: tuple[int, int, int], ctx: PartContext | None, memory: bytes
) -> tuple[float, bytes]:
    """Call a weight rule on one contribution. Return its weight, and the rule's next packed state.

    Parameters
    ----------
    part : PartSpec
        The rule and its options.
    counts : tuple of int
        The contribution's local steps, its tokens, and its age [versions].
    ctx : PartContext or None
        The context, which the rule gets if it asks for it.
    memory : bytes
        The packed state from the previous call.

    Raises
    ------
    RuleFailed
        The rule raises an error, returns no number from 0 to `WEIGHT_MAX`, or has a state too large to record.
    """
    result, next_memory = call_part(WEIGHT, part, counts, ctx, memory)

    expected = f"expected a number from 0 to {WEIGHT_MAX:g}"
    try:
        weight = float(result)
    except (TypeError, ValueError, OverflowError) as error:
        raise RuleFailed(f"{where(WEIGHT, part)}: it returned {type(result).__name__}; {expected}") from error
    if not 0 <= weight <= WEIGHT_MAX:
        raise RuleFailed(f"{where(WEIGHT, part)}: it returned {weight}; {expected}")

    check_recordable(WEIGHT, part, next_memory)
    return weight, next_memory


def staleness_discount(weights: Sequence[float], fresh_weights: Sequence[float]) -> float:
    """Return the factor on the merged outer gradient: min(1, sum(weights) / sum(fresh_weights)).

    ``fresh_weights`` are those that the same contributions would have at age 0. Without this factor, normalising the
    weights would cancel a discount that all contributions share.
    """
    total = math.fsum(weights)
    fresh_total = math.fsum(fresh_weights)
    if total < fresh_total:
        return total / fresh_total
    return 1.0
