"""A merge whenever the estimated variance between learners reaches a threshold (Federated Dynamic Averaging)."""

import functools
import math
from collections.abc import Callable, Sequence
from typing import Any

import numpy as np

from workbench.algorithms.trigger import DriftContext

ESTIMATORS = ("linear", "sketch", "naive")


def variance(
    *, threshold: float = 4e-5, estimator: str = "linear", depth: int = 5, width: int = 250
) -> tuple[Callable[..., Any], Callable[..., bool]]:
    """Merge when the learners' estimated variance, per parameter, reaches a threshold.

    FDA, arXiv 2405.20988: V = mean ||d||^2 - ||mean d||^2 for drifts d. ``linear`` estimates the last term along the
    previous update, ``sketch`` by an AMS sketch of depth x width numbers, ``naive`` leaves it out.
    """
    if estimator not in ESTIMATORS:
        raise ValueError(f"estimator = {estimator!r}; allowed: {', '.join(ESTIMATORS)}")
    if threshold < 0 or min(depth, width) < 1:
        raise ValueError("the threshold must be at least 0, depth and width at least 1")

    def summarize(drift: np.ndarray, ctx: DriftContext) -> np.ndarray:
        scaled = drift.astype(np.float64) / math.sqrt(drift.size)
        if estimator == "sketch":
            return np.append(_dot(scaled, scaled), sketch(scaled, ctx.seed, depth, width))
        update = None if ctx.last_update is None or estimator == "naive" else ctx.last_update.astype(np.float64)
        if update is None or not update.any():
            return np.array([_dot(scaled, scaled)])
        return np.array([_dot(scaled, scaled), _dot(scaled, update) / math.sqrt(_dot(update, update))])

    def should_merge(summaries: Sequence[np.ndarray]) -> bool:
        return estimate(summaries, depth if estimator == "sketch" else 0) >= threshold

    return summarize, should_merge


def estimate(summaries: Sequence[np.ndarray], depth: int = 0) -> float:
    """Return the estimated variance, from sketches of ``depth`` rows or else from projections.

    If a learner lacks the previous update, the estimate is the naive one, which can only merge too early.
    """
    mean_square = float(np.mean([summary[0] for summary in summaries]))
    if min(map(len, summaries)) == 1:
        return mean_square
    mean = np.mean([summary[1:] for summary in summaries], axis=0).reshape(depth or 1, -1)
    error = 1 / math.sqrt(mean.shape[1]) if depth else 0.0
    return max(mean_square - float(np.median(np.square(mean).sum(axis=1))) / (1 + error), 0.0)


def sketch(vector: np.ndarray, seed: int, depth: int, width: int) -> np.ndarray:
    """Return the AMS sketch (depth, width) of a vector (n,); it is linear, and each row estimates ||vector||^2."""
    signed = [np.bincount(cells, vector, 2 * width) for cells in _cells(vector.size, seed, depth, width)]
    return np.array([row[:width] - row[width:] for row in signed])


@functools.cache
def _cells(size: int, seed: int, depth: int, width: int) -> list[np.ndarray]:
    """Return each element's bucket in each row, plus ``width`` for a minus sign; raw bits are stable across numpy."""
    bits = np.random.PCG64(seed)
    return [(np.asarray(bits.random_raw(size)) % (2 * width)).astype(np.uint16) for _ in range(depth)]


def _dot(first: np.ndarray, second: np.ndarray) -> float:
    return float((first * second).sum())  # BLAS would sum in an order that depends on the processor
