"""Arithmetic on the points of a line: downsampling that keeps its picture, and moving averages."""

import math

import numpy as np

from workbench.errors import ConfigError
from workbench.utils.array_type import Array

POINTS_MAX = 2000
"""Most points of one line: two for each pixel of a wide screen."""


def downsample_extremes(y: Array, most: int = POINTS_MAX) -> Array:
    """Return the indices of at most ``most`` points that keep a line's spikes, in order.

    The line is cut into equal stretches. The minimum and the maximum of each are kept, and both ends of the line. NaN
    is kept only where a stretch holds nothing else.

    >>> spike = np.r_[np.zeros(500), 9.0, np.zeros(500)]
    >>> kept = downsample_extremes(spike, 10)
    >>> len(kept) <= 10, float(spike[kept].max())
    (True, 9.0)
    """
    count = len(y)
    if count <= most:
        return np.arange(count)
    stretch_count = max(2, (most - 2) // 2)
    edges = np.linspace(0, count, stretch_count + 1).astype(np.int64)
    stretch_of_point = np.repeat(np.arange(stretch_count), np.diff(edges))

    # Sorted by stretch and then by value, each stretch begins with its extreme.
    values = np.asarray(y, float)
    starts = edges[:-1]
    minima = np.lexsort((np.where(np.isnan(values), np.inf, values), stretch_of_point))[starts]
    maxima = np.lexsort((np.where(np.isnan(values), np.inf, -values), stretch_of_point))[starts]
    return np.unique(np.r_[0, minima, maxima, count - 1])


def downsample_evenly(count: int, most: int = POINTS_MAX) -> Array:
    """Return at most ``most`` evenly spread indices below ``count``, both ends included, for data without spikes."""
    return np.unique(np.linspace(0, count - 1, min(count, most)).astype(np.int64))


def find_stretches(values: Array) -> tuple[Array, Array, Array]:
    """Find the stretches of equal consecutive values.

    Returns
    -------
    start, stop : ndarray (stretch,)
        The first index of each, and the first behind it.
    value : ndarray (stretch,)

    Examples
    --------
    >>> [part.tolist() for part in find_stretches(np.array([1, 1, 0, 0, 0]))]
    [[0, 2], [2, 5], [1, 0]]
    """
    if not len(values):
        return np.arange(0), np.arange(0), values
    start = np.r_[0, np.flatnonzero(values[1:] != values[:-1]) + 1]
    return start, np.r_[start[1:], len(values)], values[start]


def measure_covered_shares(low: Array, high: Array, edges: Array) -> Array:
    """Return the share of each bin that some spans cover, (bin,), from 0 to 1.

    Parameters
    ----------
    low, high : array (span,)
        Starts and ends of the spans, which are in order and do not overlap.
    edges : array (bin + 1,)
    """
    if not len(low):
        return np.zeros(len(edges) - 1)
    high = np.maximum(high, low)
    lengths = high - low

    # The length covered so far rises within a span and is level between two, so it can be interpolated.
    knots = high.repeat(2)
    knots[0::2] = low
    covered_at_knots = lengths.cumsum().repeat(2)
    covered_at_knots[0::2] -= lengths
    covered_at_edges = np.interp(edges, np.maximum.accumulate(knots), covered_at_knots)
    shares: Array = np.diff(covered_at_edges) / np.diff(edges)
    return shares.clip(0.0, 1.0)


FAINT = 0.35
"""Opacity of a line behind its own average."""


def compute_moving_average(values: Array, smooth: float) -> Array:
    """Return the exponential moving average, in which every value has its full weight from the start.

    ``m_n = sum_i smooth^(n - i) v_i / sum_i smooth^(n - i)`` over the finite values up to n. So a series of equal
    values stays as it is (the correction of Adam, Kingma and Ba 2015).

    Parameters
    ----------
    values : array (value,)
        Those that are not finite are skipped. The average is NaN before the first finite one.
    smooth : float
        The decay, from 0, which gives the values themselves, to below 1. Any other raises `ConfigError`.

    Examples
    --------
    >>> compute_moving_average(np.array([2.0, 2.0, 2.0]), 0.9).tolist()
    [2.0, 2.0, 2.0]
    >>> compute_moving_average(np.array([0.0, 3.0]), 0.5).tolist()
    [0.0, 2.0]
    """
    check_smooth(smooth)
    mean = 0.0
    weight = 0.0
    means = []
    for value in np.asarray(values, float).tolist():
        if math.isfinite(value):
            weight = smooth * weight + 1
            low, high = sorted((mean, value))
            moved = (1 - 1 / weight) * mean + value / weight
            mean = min(max(moved, low), high)  # rounding must not carry it beyond the values
        means.append(mean if weight > 0 else math.nan)
    return np.array(means, float)


def check_smooth(smooth: float) -> None:
    """Raise `ConfigError` unless ``smooth`` is a valid decay of `compute_moving_average`."""
    if not 0 <= smooth < 1:
        raise ConfigError(f"smooth = {smooth!r}; allowed: 0 (as it is) to below 1, as in smooth=0.9")
