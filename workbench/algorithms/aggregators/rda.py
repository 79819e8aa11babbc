"""Radial-directional averaging: separate means of lengths and directions for each tensor; embeddings take the mean."""

import math
from typing import Any

import numpy as np
from numpy.typing import ArrayLike

from workbench.algorithms.aggregators.mean import MEAN
from workbench.algorithms.interfaces import Aggregator, AggregatorInputs, GeometrySums, OuterGradient
from workbench.algorithms.kernels import BLOCK, average_geometry, weighted_sum

CANCELLED = 1e-6
"""Largest length of a mean direction that counts as zero, since floating-point sums never reach zero exactly."""
_SMALLEST_FLOAT32 = float(np.finfo(np.float32).tiny)
_UNDERFLOW_SCALE = 2.0**40
"""Factor for coefficients share / ||v|| that would be zero in float32, as they are for ||v|| above about 1e37."""


def rda_reference(v: ArrayLike, w: ArrayLike) -> np.ndarray:
    """Return the radial-directional average, float64 (n,), of outer gradients v (learner, n) with weights w.

    This is the rule in plain numpy, to read or to copy. Runs use `apply`, which tests hold against it.

    >>> rda_reference([[2, 0], [0, 4]], [1, 1]).round(3)  # length 3, halfway between the two directions
    array([2.121, 2.121])
    """
    v = np.asarray(v, np.float64)
    w = np.asarray(w, np.float64)
    shares = w / w.sum()

    norms = np.linalg.norm(v, axis=1)
    unit_vectors = np.divide(v, norms[:, None], out=np.zeros_like(v), where=norms[:, None] > 0)
    mean_direction = shares @ unit_vectors
    resultant = np.linalg.norm(mean_direction)
    if resultant <= CANCELLED:
        return np.asarray(shares @ v)

    mean_norm = shares @ norms
    return np.asarray(mean_norm * mean_direction / resultant)


def apply(inputs: AggregatorInputs) -> tuple[OuterGradient, GeometrySums]:
    """Merge one tensor by radial-directional averaging, and write the result's direction to ``inputs.out``.

    This is the merge of Decoupled DiLoCo (arXiv 2604.21428, Appendix D.2). For outer gradients v with weights w::

        Delta = (sum w ||v|| / sum w) phi(sum w phi(v)),  where phi(x) = x / ||x|| and phi(0) = 0

    Outer gradients of M learners are nearly orthogonal, so the norm of their mean shrinks like 1/sqrt(M). This rule
    keeps the norm. A zero v counts in the mean of the norms. If the directions cancel (`CANCELLED`), we take the
    weighted mean; also for a single contributor, since both are equal.

    The length of the mean direction, ||sum w phi(v)|| / sum w, is the mean resultant length R of directional
    statistics: 1 if all directions are equal, about 1/sqrt(M) if they are orthogonal. Delta is about 1/R times as long
    as the weighted mean, so a small R means that Delta is mostly noise.
    """
    # The tensor is the elements [low, high). Anchors and values are addresses, and the shares are w / sum w.
    anchors, values, shares, low, high, out, _row = inputs
    if len(shares) == 1:
        return MEAN.apply(inputs)

    # First pass: the norms. Both passes form v = anchor - value on the fly.
    scratch = np.empty(min(BLOCK, high - low), np.float32)
    squared_norms, dots_with_mean, squared_norm_of_mean = average_geometry(anchors, values, shares, low, high, scratch)
    norms = np.sqrt(squared_norms)

    # Second pass: the mean direction, times `scale`.
    coefficients = np.divide(shares, norms, out=np.zeros(len(norms)), where=norms != 0)
    would_underflow = (coefficients > 0) & (coefficients < _SMALLEST_FLOAT32)
    scale = _UNDERFLOW_SCALE if would_underflow.any() else 1.0
    squared_length = weighted_sum(anchors, values, coefficients * scale, low, high, out)
    direction_length = math.sqrt(squared_length)
    resultant = direction_length / scale

    if resultant <= CANCELLED:
        weighted_sum(anchors, values, shares, low, high, out)
        factor = 1.0
        squared_norm_of_delta = squared_norm_of_mean
    else:
        mean_norm = math.nan
        if np.isfinite(norms).all():
            mean_norm = math.fsum((shares * norms).tolist())
        factor = mean_norm / direction_length
        squared_norm_of_delta = mean_norm * mean_norm

    geometry = GeometrySums(
        squares=squared_norms,
        dots=dots_with_mean,
        average=squared_norm_of_mean,
        merged=squared_norm_of_delta,
        resultant=resultant,
    )
    return OuterGradient(out, factor), geometry  # Delta = factor * out


RDA = Aggregator(apply, elementwise=False, others={"embedding": "mean"})


def rda(v: np.ndarray, w: np.ndarray, state: Any) -> np.ndarray:
    """Return the radial-directional average (n,) of one tensor: the mean norm, in the mean direction.

    Parameters
    ----------
    v : ndarray, float32 (learner, n)
        The learners' outer gradients.
    w : ndarray (learner,)
        Their weights.
    state
        Unused.
    """
    return RDA.on_arrays(v, w)
