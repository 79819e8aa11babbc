"""The weight of a batch, checked by numbers: the weighted losses of the parts must give the loss of the whole.

Two batches are a whole. They exchange half of their examples, which splits the same whole in another way, and the
weighted mean of their losses must stay. Every example keeps its row, and so its random numbers. No batch grows, so the
check needs neither more memory than a forward pass nor a loss that takes other shapes.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, NamedTuple

import jax
import jax.numpy as jnp
import numpy as np

from workbench.models.batch_weights import LossCount, read_count
from workbench.models.building import measured_loss
from workbench.models.dataflow import ancestors, dependents, evaluate, trace
from workbench.models.layers import matmul_precision
from workbench.models.loss_metrics import TOKENS
from workbench.models.numerics import numerics_of
from workbench.training.custom_data import count_tokens
from workbench.training.trial.equal_traces import is_half_precision
from workbench.training.trial.subject import TrialFindings, TrialSubject, compile_if_fits, shapes_of, trial_key
from workbench.training.validation import compiled_count, compiled_loss

TOLERANCE = 1e-5
HALF_PRECISION_TOLERANCE = 2e-2
"""Largest change of the weighted mean that counts as rounding, as a share of the loss."""
PROOF_FACTOR = 20
"""A weight is proven wrong if it misses by so many tolerances, while another count is within one."""
COUNT_TOLERANCE = 0.01
"""Relative difference up to which two counts weight batches alike."""

_ADVICE = 'return the count of its main term, as in loss, {"tokens": count}'
_UNCHECKED = (
    "the weighted losses of two batches change when they exchange examples, so the weight of a batch in a mean is a "
    f"guess; that is expected if its examples interact, as in a contrastive loss, and otherwise {_ADVICE}"
)


class _Split(NamedTuple):
    """Two batches, and the two that they become when they exchange the second half of their examples."""

    first: Any
    second: Any
    first_mixed: Any
    second_mixed: Any


class _Result(NamedTuple):
    """Whether the run's weights are right.

    ``true_weight`` is a function of a batch, if they are not, and a count in the loss gives the loss of the whole.
    """

    is_right: bool
    true_weight: Callable[[Any], float] | None = None


def check_training_weights(subject: TrialSubject, findings: TrialFindings) -> None:
    """Check the weights of micro-batches, and of the learners' gradients, if the run takes a mean of either."""
    config = subject.config
    accumulates = config.inner.accumulation > 1 or bool(config.global_batch)
    merges_gradients = config.inner.payload == "gradient"
    if not accumulates and not merges_gradients:
        return
    batches = subject.batches
    key = trial_key(0)
    count = _read_count(subject, batches[0])
    if count.is_declared:
        return

    weigh = jax.jit(count.weight_of)
    weights = [float(weigh(batch, key)) for batch in batches]
    if merges_gradients and not _are_proportional(weights, list(map(count_tokens, batches))):
        problem = "divides by another count than the run's tokens, by which the learners' gradients are weighted"
        findings.notes.append(f"its loss {problem}; {_ADVICE}")
        return
    if accumulates and not count.is_fixed and not _is_counted_in_examples(weigh, batches):
        problem = "divides by a number that it does not count in the examples, and which becomes a micro-batch's weight"
        findings.notes.append(f"its loss {problem}; {_ADVICE}")
        return

    splits = _make_splits(batches)
    if not splits:
        return
    params = subject.nonzero_tensors
    if shapes_of(splits[0].first) != shapes_of(batches[0]):
        weigh = jax.jit(_read_count(subject, splits[0].first).weight_of)

    def check(loss_key: jax.Array | None) -> _Result:
        loss = partial(measured_loss(config.model), key=loss_key)
        compiled = compile_if_fits(loss, params, splits[0].first)
        return _check_splits(loss, compiled, params, splits, lambda batch: float(weigh(batch, key)))

    with matmul_precision(config.model):
        result = check(key)
        has_statistics = subject.changing != subject.trained
        if not result.is_right and result.true_weight is None and has_statistics:
            result = check(None)  # in evaluation mode a BatchNorm leaves the examples apart
    if result.is_right:
        return
    if result.true_weight is None:
        findings.notes.append(_UNCHECKED)
        return

    true_weights = list(map(result.true_weight, batches))
    in_step = slice(len(subject.step_batches))
    if not _are_proportional(weights[in_step], true_weights[in_step]):
        findings.problems.append(_describe_wrong_weights("micro-batches", weights[in_step], true_weights[in_step]))
    elif not _are_proportional(weights, true_weights):
        findings.notes.append(_describe_wrong_weights("batches", weights, true_weights))


def check_validation_weights(subject: TrialSubject, findings: TrialFindings) -> None:
    """Check the weights of validation batches, with the functions that the run compiles for them anyway."""
    model = subject.config.model
    all_batches = subject.program.heldout
    batches = [batch for batch in all_batches if shapes_of(batch) == shapes_of(all_batches[0])]
    splits = _make_splits(batches)
    if not splits:
        return
    params = jax.device_put(subject.nonzero_tensors)

    def weigh(batch: Any) -> float:
        return float(compiled_count(model)(params, batch)[0])

    with matmul_precision(model):
        compiled = compiled_loss(model)
        if TOKENS in compiled(params, batches[0])[1]:
            return
        if shapes_of(splits[0].first) != shapes_of(batches[0]):
            compiled = compile_if_fits(measured_loss(model), params, splits[0].first)
        result = _check_splits(measured_loss(model), compiled, params, splits, weigh)
    if result.is_right:
        return
    if result.true_weight is None:
        findings.notes.append(_UNCHECKED)
        return

    weights = list(map(weigh, batches))
    true_weights = list(map(result.true_weight, batches))
    if not _are_proportional(weights, true_weights):  # the steps are right, so the run trains
        findings.notes.append(_describe_wrong_weights("validation batches", weights, true_weights))


def _read_count(subject: TrialSubject, batch: Any) -> LossCount:
    model = subject.config.model
    skips_noise = numerics_of(model).skips_random_divisors
    return read_count(measured_loss(model), subject.tensors, batch, trial_key(0), skips_noise)


def _is_counted_in_examples(weigh: Callable[[Any, Any], Any], batches: Sequence[Any]) -> bool:
    """Return whether a weight can be a count. One that comes with the batch, or with the key, may be a noise level."""
    weight = float(weigh(batches[0], trial_key(0)))
    if not weight.is_integer() and weight != float(weigh(batches[0], trial_key(1))):
        return False
    with_same_examples = [_exchange(batch, batches[0], start=0) for batch in batches[1:]]
    return all(float(weigh(batch, trial_key(0))) == weight for batch in with_same_examples)


def _make_splits(batches: Sequence[Any]) -> list[_Split]:
    """Return up to two splits of batches of one shape. The last batch is in the first, since it is often padded."""
    if _count_rows(batches[0]) == 1:  # two examples make a batch that has halves
        batches = [_join(batch, batch) for batch in batches]
    rows = _count_rows(batches[0])
    splits = []
    for index in range(min(2, len(batches) // 2) if rows else 0):
        first = batches[index]
        second = _exchange(first, batches[-1 - index], start=0)
        splits.append(_Split(first, second, _exchange(first, second, rows // 2), _exchange(second, first, rows // 2)))
    return splits


def _count_rows(batch: Any) -> int:
    """Return the examples in a batch: the leading axis of its largest array, or 0 if it has none."""
    largest: Any = max(jax.tree.leaves(batch), key=np.size, default=0)
    return len(largest) if np.ndim(largest) else 0


def _exchange(batch: Any, other: Any, start: int) -> Any:
    """Return a batch with the examples of another from a row on. What has no row for each example stays."""
    rows = _count_rows(batch)

    def exchange(leaf: Any, other_leaf: Any) -> Any:
        if np.shape(leaf)[:1] != (rows,):
            return leaf
        return _concatenate(leaf[:start], other_leaf[start:])

    return jax.tree.map(exchange, batch, other)


def _join(batch: Any, other: Any) -> Any:
    def join(leaf: Any, other_leaf: Any) -> Any:
        return _concatenate(leaf, other_leaf) if np.shape(leaf)[:1] == (1,) else leaf

    return jax.tree.map(join, batch, other)


def _concatenate(first: Any, second: Any) -> Any:
    library = jnp if isinstance(first, jax.Array) else np  # random keys are no arrays of numpy
    return library.concatenate([first, second])


def _check_splits(
    loss: Callable[..., Any],
    compiled: Callable[..., Any],
    params: Any,
    splits: list[_Split],
    weigh: Callable[[Any], float],
) -> _Result:
    """Check some weights; if they fail, try each number that the loss computes from the batch alone in their place.

    Parameters
    ----------
    loss, compiled
        Function from (params, batch) to the loss and its metrics, and the same compiled.
    params, splits
        The tensors and the batches to use.
    weigh
        Function from a batch to the weight that the run gives it.
    """
    losses = np.array([[float(compiled(params, batch)[0]) for batch in split] for split in splits])
    error = _measure_error(losses, np.array([list(map(weigh, split)) for split in splits]))
    if error <= TOLERANCE:
        return _Result(is_right=True)

    value, numbers_in = _trace_numbers(loss, params, splits[0].first)
    is_rounded = any(is_half_precision(node) and not node.shape for node in ancestors(value))
    tolerance = HALF_PRECISION_TOLERANCE if is_rounded else TOLERANCE
    if error <= tolerance:
        return _Result(is_right=True)

    numbers = np.array([[numbers_in(batch) for batch in split] for split in splits])  # (split, batch, candidate)
    for index in range(numbers.shape[-1] if error > PROOF_FACTOR * tolerance else 0):
        counts = numbers[..., index]
        is_count = (counts >= 0).all() and (counts == counts.round()).all() and (counts.sum(axis=1) > 0).all()
        if is_count and np.isfinite(losses[counts > 0]).all() and _measure_error(losses, counts) <= tolerance:
            return _Result(is_right=False, true_weight=partial(_weigh_by, numbers_in, index))
    return _Result(is_right=False)


def _weigh_by(numbers_in: Callable[[Any], np.ndarray], index: int, batch: Any) -> float:
    if _count_rows(batch) == 1:
        return float(numbers_in(_join(batch, batch))[index]) / 2
    return float(numbers_in(batch)[index])


def _trace_numbers(loss: Callable[..., Any], params: Any, batch: Any) -> tuple[Any, Callable[[Any], np.ndarray]]:
    """Return the node of a loss, and a function from a batch to the scalars that it computes without the params."""
    (params_nodes, batch_nodes), (value, _) = trace(loss, params, batch)
    from_batch_alone = dependents(batch_nodes, value) - dependents(params_nodes, value)
    scalars = [
        node
        for node in ancestors(value)
        if node in from_batch_alone and math.prod(node.shape) == 1 and jnp.issubdtype(node.dtype, jnp.number)
    ]
    compute = jax.jit(partial(evaluate, scalars, batch_nodes))
    return value, lambda batch: np.array([float(np.real(number).item()) for number in jax.device_get(compute(batch))])


def _measure_error(losses: np.ndarray, weights: np.ndarray) -> float:
    """Return the largest relative change of a weighted mean by an exchange; both arrays are (split, batch)."""
    errors = [0.0]
    for split_losses, split_weights in zip(losses, weights, strict=True):
        terms = np.where(split_weights > 0, split_losses, 0) * split_weights  # without tokens, the loss is 0 / 0
        totals = split_weights.reshape(2, 2).sum(axis=1)
        if not np.isfinite(terms).all():
            return math.inf
        if totals.all() and terms.any():
            before, after = terms.reshape(2, 2).sum(axis=1) / totals
            errors.append(abs(before - after) * totals.sum() / np.abs(terms).sum())
    return max(errors)


def _are_proportional(weights: Sequence[float], others: Sequence[float]) -> bool:
    return np.allclose(np.multiply(weights, sum(others)), np.multiply(others, sum(weights)), rtol=COUNT_TOLERANCE)


def _describe_wrong_weights(subject: str, weights: Sequence[float], counts: Sequence[float]) -> str:
    def ratio(numbers: Sequence[float]) -> str:
        return " : ".join(f"{number:g}" for number in list(numbers)[:8])

    return f"its {subject} get the weights {ratio(weights)}, but their losses are means over {ratio(counts)}; {_ADVICE}"
