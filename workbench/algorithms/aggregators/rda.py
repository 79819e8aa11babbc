"""Radial-directional averaging: separate means of lengths and directions for each tensor; embeddings take the mean."""

from __future__ import annotations

import math
from typing import Any

import numpy as np
from numpy.typing import ArrayLike

from workbench.algorithms.aggregators.mean import MEAN
from workbench.algorithms.interfaces import Aggregator, AggregatorInputs, GeometrySums, OuterGradient
from workbench.algorithms.kernels import BLOCK, average_geometry, weighted_sum

CANCELLED = 1e-6
"""Largest length of a mean direction that counts as zero, since floating-point sums never reach zero exactly."""
_SMALLEST = float(np.finfo(np.float32).tiny)
_LIFT = 2.0**40
"""Factor for coefficients share / ||v|| below `_SMALLEST`, which count as zero in float32 (||v|| above about 1e37)."""


def rda_reference(v: ArrayLike, w: ArrayLike) -> np.ndarray:
    """Return the radial-directional average (n,) of differences v (learner, n) with weights w (learner,), in float64.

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
    """Delta = (sum w ||v|| / sum w) phi(sum w phi(v)) per tensor, phi(x) = x / ||x||, phi(0) = 0 (arXiv 2604.21428).

    Outer gradients of different learners are nearly orthogonal, so the norm of their mean shrinks like 1/sqrt(M). This
    rule keeps the norm. A zero v counts in the mean of the norms. If the directions cancel (`CANCELLED`), the direct
    average is taken; also for a single contributor, since both are equal.

    The length of the mean direction, ||sum w phi(v)|| / sum w, is the mean resultant length R of directional
    statistics: 1 if all directions are equal, about 1/sqrt(M) if they are orthogonal. Delta is about 1/R times as long
    as the direct average, so a small R means that Delta is mostly noise.
    """
    anchors, values, shares, low, high, out, _ = inputs
    if len(shares) == 1:
        return MEAN.apply(inputs)
    # As `rda_reference`, in two passes that form v = anchor - value on the fly: the norms, then the mean direction.
    block = np.empty(min(BLOCK, high - low), np.float32)
    squares, dots, average = average_geometry(anchors, values, shares, low, high, block)
    norms = np.sqrt(squares)
    coefficients = np.divide(shares, norms, out=np.zeros_like(norms), where=norms != 0)
    lift = _LIFT if np.any((coefficients > 0) & (coefficients < _SMALLEST)) else 1.0
    length = math.sqrt(weighted_sum(anchors, values, coefficients * lift, low, high, out))
    resultant = length / lift
    if resultant <= CANCELLED:
        weighted_sum(anchors, values, shares, low, high, out)
        return OuterGradient(out, 1.0), GeometrySums(squares, dots, average, average, resultant)
    radius = math.fsum((shares * norms).tolist()) if np.isfinite(norms).all() else math.nan
    return OuterGradient(out, radius / length), GeometrySums(squares, dots, average, radius * radius, resultant)


RDA = Aggregator(apply, elementwise=False, others={"embedding": "mean"})


def rda(v: np.ndarray, w: np.ndarray, state: Any) -> np.ndarray:
    """Return the radial-directional average of v (learner, n) with weights w (learner,), as one tensor."""
    return RDA.on_arrays(v, w)
