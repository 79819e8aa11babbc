"""Radial-directional averaging of each row of a tensor separately; embeddings take the mean."""

from __future__ import annotations

import math
from typing import Any

import numpy as np

from workbench.algorithms.aggregators.rda import RDA
from workbench.algorithms.interfaces import AggregatorInputs, GeometrySums, OuterGradient


def apply(inputs: AggregatorInputs) -> tuple[OuterGradient, GeometrySums]:
    """Apply `rda` to each row, the last axis of the tensor; a vector is one row (arXiv 2604.21428).

    The resultant length is the harmonic mean over rows, weighted by the squared norms of their outer gradients.
    """
    row = inputs.row or inputs.high - inputs.low
    seen: list[GeometrySums] = []
    for low in range(inputs.low, inputs.high, row):
        out = inputs.out[low - inputs.low : low - inputs.low + row]
        gradient, geometry = RDA.apply(inputs._replace(low=low, high=low + row, out=out))
        np.multiply(gradient.direction, np.float32(gradient.factor), out=out)
        seen.append(geometry)
    merged = math.fsum(geometry.merged for geometry in seen)
    noise = math.fsum(geometry.merged / geometry.resultant for geometry in seen if geometry.resultant > 0)
    squares, dots = (np.sum([getattr(geometry, name) for geometry in seen], axis=0) for name in ("squares", "dots"))
    average = math.fsum(geometry.average for geometry in seen)
    resultant = merged / noise if noise else math.nan
    return OuterGradient(inputs.out, 1.0), GeometrySums(squares, dots, average, merged, resultant)


RDA_ROWS = RDA._replace(apply=apply)


def rda_rows(v: np.ndarray, w: np.ndarray, state: Any) -> np.ndarray:
    """Return the radial-directional average of v (learner, n) with weights w (learner,), as one row."""
    return RDA_ROWS.on_arrays(v, w)
