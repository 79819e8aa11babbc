"""The validation loss of a run between its evaluations."""

from __future__ import annotations

import numpy as np

from workbench.analysis.tables import Array


def loss_at(points: Array, places: Array, loss: Array, *, smooth: bool = False) -> Array:
    """Return a run's loss at points of an axis, (point,); NaN before its first evaluation and after its last.

    places, loss: (evaluation,); of several evaluations at one place, the last counts
    smooth: use a monotone cubic (PCHIP), as differences between runs need. A chord lies above a falling curve, and
        would favour the run that was evaluated at the point. A constant added to the loss only shifts the cubic.

    Otherwise this is the inverse of `first_reach`: linear in the logarithm, or in a loss that is not always positive.

    >>> loss_at(np.array([0, 50, 100, 150]), np.array([0.0, 100.0]), np.array([4.0, 1.0])).tolist()
    [4.0, 2.0, 1.0, nan]
    """
    if not len(places):
        return np.full(len(points), np.nan)
    places, last = np.unique(places[::-1], return_index=True)
    loss = np.where(np.isfinite(loss), loss, np.nan)[::-1][last]
    if smooth and len(places) > 1 and np.isfinite([places, loss]).all():
        from scipy.interpolate import PchipInterpolator  # type: ignore[import-untyped]

        between = PchipInterpolator(places, loss, extrapolate=False)(points)
    elif (loss <= 0).any():
        between = np.interp(points, places, loss, left=np.nan, right=np.nan)
    else:
        between = np.exp(np.interp(points, places, np.log(loss), left=np.nan, right=np.nan))
    before, after = evaluations_around(points, places)
    return np.asarray(np.where(places[before] == points, loss[after], between))


def evaluations_around(points: Array, places: Array) -> Array:
    """Return the indices of the ascending ``places`` before and after points, (2, point); equal where one is hit."""
    before = np.searchsorted(places, points, "right") - 1
    after = np.maximum(np.searchsorted(places, points, "left"), before)
    return np.asarray(np.clip([before, after], 0, len(places) - 1))
