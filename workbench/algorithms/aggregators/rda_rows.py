"""Radial-directional averaging of each row of a tensor separately; embeddings take the mean."""

import math
from typing import Any

import numpy as np

from workbench.algorithms.aggregators.rda import RDA
from workbench.algorithms.interfaces import AggregatorInputs, GeometrySums, OuterGradient


def apply(inputs: AggregatorInputs) -> tuple[OuterGradient, GeometrySums]:
    """Write the radial-directional average of each row of a tensor to ``inputs.out``.

    A row runs along the last axis. Decoupled DiLoCo (arXiv 2604.21428) leaves open whether its norms are those of
    tensors, as in `rda`, or of rows.
    """
    row_size = inputs.row
    if row_size == 0:  # a vector is one row
        row_size = inputs.high - inputs.low

    row_geometries = []
    for low in range(inputs.low, inputs.high, row_size):
        offset = low - inputs.low
        row_out = inputs.out[offset : offset + row_size]
        row_inputs = inputs._replace(low=low, high=low + row_size, out=row_out)
        gradient, geometry = RDA.apply(row_inputs)
        np.multiply(gradient.direction, np.float32(gradient.factor), out=row_out)
        row_geometries.append(geometry)
    return OuterGradient(inputs.out, factor=1.0), _sum_geometries(row_geometries)


def _sum_geometries(rows: list[GeometrySums]) -> GeometrySums:
    """Return the squared norms and dot products of a whole tensor, by adding those of its rows.

    Its resultant length is the harmonic mean of the rows', weighted by ||Delta||^2; NaN if no row has a direction.
    """
    squared_norm_of_delta = math.fsum(row.merged for row in rows)
    weighted_reciprocals = math.fsum(row.merged / row.resultant for row in rows if row.resultant > 0)
    resultant = math.nan
    if weighted_reciprocals != 0:
        resultant = squared_norm_of_delta / weighted_reciprocals

    return GeometrySums(
        squares=np.sum([row.squares for row in rows], axis=0),
        dots=np.sum([row.dots for row in rows], axis=0),
        average=math.fsum(row.average for row in rows),  # the squared norm of the weighted mean
        merged=squared_norm_of_delta,
        resultant=resultant,
    )


RDA_ROWS = RDA._replace(apply=apply)


def rda_rows(v: np.ndarray, w: np.ndarray, state: Any) -> np.ndarray:
    """Return the radial-directional average (n,) of one row of a tensor: the mean norm, in the mean direction.

    Parameters
    ----------
    v : ndarray, float32 (learner, n)
        The learners' outer gradients.
    w : ndarray (learner,)
        Their weights.
    state
        Unused.
    """
    return RDA_ROWS.on_arrays(v, w)
