"""The weight of a batch, measured: the weighted losses of the parts must give the loss of the whole.

Two batches are a whole. They exchange half of their examples, which splits the same whole in another way, and the
weighted mean of their losses must stay. Every example keeps its row, and so its random numbers. No batch grows, so this
needs neither more memory than a forward pass nor a loss that takes other shapes.
"""

import math
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

import jax
import jax.numpy as jnp
import numpy as np

from workbench.models.batch_weights import LossNumbers

TOLERANCE = 1e-5
HALF_PRECISION_TOLERANCE = 2e-2
"""Largest change of the weighted mean that counts as rounding, as a share of the loss."""
PROOF_FACTOR = 20
"""A weight is proven wrong if it misses by so many tolerances, while another count is within one."""


class BatchSplit(NamedTuple):
    """Two batches, and the two that they become when they exchange the second half of their examples."""

    first: Any
    second: Any
    first_mixed: Any
    second_mixed: Any


class SplitVerdict(NamedTuple):
    """Whether some weights give the loss of the whole.

    Attributes
    ----------
    is_right
        Whether they do.
    count_index
        If they do not: the place among the `LossNumbers` of a count that does, if there is one.
    is_proven
        Whether that count is better by `PROOF_FACTOR`.
    """

    is_right: bool
    count_index: int | None = None
    is_proven: bool = False


def shapes_of(batch: Any) -> Any:
    """Return a value that is equal for batches with the same structure, shapes and dtypes."""
    leaves, structure = jax.tree.flatten(batch)
    return structure, [(np.shape(leaf), getattr(leaf, "dtype", type(leaf))) for leaf in leaves]


def make_splits(all_batches: Sequence[Any], numbers_of: Callable[[Any], LossNumbers]) -> list[BatchSplit]:
    """Return up to two splits of the batches with the first one's shape; ``numbers_of`` takes such a batch.

    Batches with equal counts would fit any weight, so those are paired whose counts differ most.
    """
    batches = [batch for batch in all_batches if shapes_of(batch) == shapes_of(all_batches[0])]
    numbers = np.array([numbers_of(batch).values for batch in batches], float).T  # (number, batch)
    if all_counts := [counts for counts in numbers if are_counts(counts) and counts.any()]:
        most_uneven = max(all_counts, key=lambda counts: counts.std() / counts.mean())
        batches = [batches[index] for index in np.argsort(-most_uneven, kind="stable")]
    if count_rows(batches[0]) == 1:  # two examples make a batch that has halves
        batches = list(map(repeat_example, batches))
    rows = count_rows(batches[0])
    splits = []
    for index in range(min(2, len(batches) // 2) if rows else 0):
        first = batches[index]
        second = exchange_rows(first, batches[-1 - index], start=0)
        mixed = exchange_rows(first, second, rows // 2), exchange_rows(second, first, rows // 2)
        splits.append(BatchSplit(first, second, *mixed))
    return splits


def make_time_major_splits(all_batches: Sequence[Any], numbers_of: Callable[[Any], LossNumbers]) -> list[BatchSplit]:
    """Return `make_splits` for arrays (time, batch, …); none if the largest array has no such axes."""
    leaves, structure = jax.tree.flatten(all_batches[0])
    leading_axes = np.shape(max(leaves, key=np.size, default=0))[:2]
    if len(leading_axes) < 2 or min(leading_axes) < 2:
        return []
    is_time_major = jax.tree.unflatten(structure, [np.shape(leaf)[:2] == leading_axes for leaf in leaves])

    def swap_axes(batch: Any) -> Any:
        return jax.tree.map(lambda leaf, swaps: leaf.swapaxes(0, 1) if swaps else leaf, batch, is_time_major)

    batches = [swap_axes(batch) for batch in all_batches if shapes_of(batch) == shapes_of(all_batches[0])]
    splits = make_splits(batches, lambda batch: numbers_of(swap_axes(batch)))
    return [BatchSplit(*map(swap_axes, split)) for split in splits]


def count_rows(batch: Any) -> int:
    """Return the examples in a batch: the leading axis of its largest array, or 0 if it has none."""
    largest: Any = max(jax.tree.leaves(batch), key=np.size, default=0)
    return len(largest) if np.ndim(largest) else 0


def exchange_rows(batch: Any, other: Any, start: int) -> Any:
    """Return a batch with the examples of another from a row on. What has no row for each example stays."""
    rows = count_rows(batch)

    def exchange(leaf: Any, other_leaf: Any) -> Any:
        if np.shape(leaf)[:1] != (rows,):
            return leaf
        return _concatenate(leaf[:start], other_leaf[start:])

    return jax.tree.map(exchange, batch, other)


def repeat_example(batch: Any) -> Any:
    """Return a batch of one example with that example twice."""
    return jax.tree.map(lambda leaf: _concatenate(leaf, leaf) if np.shape(leaf)[:1] == (1,) else leaf, batch)


def _concatenate(first: Any, second: Any) -> Any:
    library = jnp if isinstance(first, jax.Array) else np  # random keys are no arrays of numpy
    return library.concatenate([first, second])


def judge_weights(
    splits: Sequence[BatchSplit],
    loss_of: Callable[[Any], float],
    weight_of: Callable[[Any], float],
    numbers_of: Callable[[Any], LossNumbers],
) -> SplitVerdict:
    """Check some weights; if they fail, try each number that the loss computes from the batch alone in their place.

    The three functions take a batch of the splits.
    """

    def tabulate(function: Callable[[Any], Any]) -> np.ndarray:
        return np.array([list(map(function, split)) for split in splits], float)

    losses = tabulate(loss_of)
    error = _measure_error(losses, tabulate(weight_of))
    if error <= TOLERANCE:
        return SplitVerdict(is_right=True)
    tolerance = HALF_PRECISION_TOLERANCE if numbers_of(splits[0].first).is_rounded else TOLERANCE
    if error <= tolerance:
        return SplitVerdict(is_right=True)

    numbers = tabulate(lambda batch: numbers_of(batch).values)  # (split, batch, number)
    for index in range(numbers.shape[-1]):
        counts = numbers[..., index]
        has_losses = (counts.sum(axis=1) > 0).all() and np.isfinite(losses[counts > 0]).all()
        if are_counts(counts) and has_losses and _measure_error(losses, counts) <= tolerance:
            return SplitVerdict(is_right=False, count_index=index, is_proven=error > PROOF_FACTOR * tolerance)
    return SplitVerdict(is_right=False)


def are_counts(numbers: np.ndarray) -> bool:
    """Return whether all of some floats are whole, and not negative."""
    return bool((np.isfinite(numbers) & (numbers >= 0) & (numbers == numbers.round())).all())


def are_proportional(weights: Any, others: Any, tolerance: float) -> bool:
    """Return whether two sequences of weights give the same mean, up to a relative difference of each share."""
    return np.allclose(np.multiply(weights, sum(others)), np.multiply(others, sum(weights)), rtol=tolerance)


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
