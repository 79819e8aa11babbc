"""Median, 95th percentile and maximum, of a column or of many groups at once; intervals over seeds."""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Any, NamedTuple

import numpy as np

from workbench.analysis.tables import Array

SummaryStatistics = dict[str, Any]
"""``count``, ``median``, ``p95``, ``max``; None instead of numbers if there is no value."""


def spread(values: Array) -> SummaryStatistics:
    """Describe a column; NaN entries have no value and do not count.

    The 95th percentile is the smallest value that at least 95 % do not exceed, so it is one that occurred.

    Examples
    --------
    >>> spread(np.array([1.0, 2.0, np.nan, 3.0]))
    {'count': 3, 'median': 2.0, 'p95': 3.0, 'max': 3.0}
    """
    known = np.asarray(values, float)
    known = known[~np.isnan(known)]
    if not len(known):
        return {"count": 0, "median": None, "p95": None, "max": None}
    return {
        "count": len(known),
        "median": float(np.median(known)),
        "p95": float(np.quantile(known, 0.95, method="inverted_cdf")),
        "max": float(known.max()),
    }


def grouped_spread(values: Array, group: Array, groups: int) -> dict[str, Array]:
    """Describe the values of each group as `spread` does; NaN where a group is empty.

    ``group`` holds the number of each value's group; a negative one belongs to none.
    """
    known = ~np.isnan(values) & (group >= 0)
    values = np.asarray(values, float)[known]
    group = np.asarray(group, np.int64)[known]
    values = np.r_[values[np.lexsort((values, group))], np.nan]
    count = np.bincount(group, minlength=groups)
    start = np.cumsum(count) - count

    def at(place: Array) -> Array:
        return np.asarray(values[np.where(count > 0, start + place, len(values) - 1)])

    return {
        "count": count,
        "median": (at((count - 1) // 2) + at(count // 2)) / 2,
        "p95": at(-(-count * 95 // 100) - 1),
        "max": at(count - 1),
    }


class ConfidenceInterval(NamedTuple):
    """A difference of means, or a ratio of geometric means, with its interval.

    Unknown numbers are NaN: without runs, or for the interval with fewer than two on either side. ``method`` is
    ``paired t``, ``Welch t``, ``ratio t`` or ``none``.
    """

    middle: float
    low: float
    high: float
    method: str

    def widen(self, error: float) -> ConfidenceInterval:
        """Return the interval of a difference with room for an error that all seeds share."""
        return self._replace(low=self.low - error, high=self.high + error)


UNKNOWN = ConfidenceInterval(math.nan, math.nan, math.nan, "none")


PAIRED = "paired t"
"""`ConfidenceInterval.method` of a difference between runs with the same seeds."""


def in_pairs(seeds: Sequence[Any], others: Sequence[Any]) -> bool:
    """Return whether both sides have the same seeds, once each."""
    return sorted(map(str, seeds)) == sorted(map(str, others)) and len(set(map(str, seeds))) == len(seeds)


def mean_difference(
    a: Sequence[float] | Array, b: Sequence[float] | Array, *, paired: bool, level: float = 0.95
) -> ConfidenceInterval:
    """Return the difference mean(a) - mean(b) over seeds, with a t-interval of this coverage.

    Paired (the same seeds on both sides, in the same order): d_i = a_i - b_i, mean(d) ± t_{n-1} s_d / sqrt(n). Else
    Welch (1947): ± t_v sqrt(s_a²/n_a + s_b²/n_b) with Welch-Satterthwaite degrees of freedom v.
    """
    sample = np.asarray(a, float)
    other = np.asarray(b, float)
    if not len(sample) or not len(other):
        return UNKNOWN
    middle = float(sample.mean() - other.mean())
    if paired and len(sample) == len(other) >= 2:
        error = _error(sample - other)
        degrees = len(sample) - 1.0
        method = PAIRED
    elif min(len(sample), len(other)) >= 2:
        squares = [_error(sample) ** 2, _error(other) ** 2]
        error = math.sqrt(sum(squares))
        method = "Welch t"
        parts = squares[0] ** 2 / (len(sample) - 1) + squares[1] ** 2 / (len(other) - 1)
        degrees = sum(squares) ** 2 / parts if parts else 1.0
    else:
        return UNKNOWN._replace(middle=middle)
    half = t_quantile(degrees, level) * error if error else 0.0
    return ConfidenceInterval(middle, middle - half, middle + half, method)


def log_ratio(
    a: Sequence[float] | Array, b: Sequence[float] | Array, *, paired: bool, level: float = 0.95
) -> ConfidenceInterval:
    """Return the ratio of the geometric means of positive numbers over seeds: `mean_difference` of their logarithms.

    The logarithm makes the interval of b / a the reciprocal one.
    """
    difference = mean_difference(np.log(np.asarray(a, float)), np.log(np.asarray(b, float)), paired=paired, level=level)
    return ConfidenceInterval(
        math.exp(difference.middle), math.exp(difference.low), math.exp(difference.high), difference.method
    )


def mean_interval(values: Sequence[float], level: float = 0.95) -> tuple[float, float, float]:
    """Return the mean over seeds and its t-interval, mean ± t_{n-1} s / sqrt(n); NaN limits below two values."""
    sample = np.asarray(values, float)
    if not len(sample):
        return math.nan, math.nan, math.nan
    middle = float(sample.mean())
    if len(sample) < 2:
        return middle, math.nan, math.nan
    half = t_quantile(len(sample) - 1, level) * _error(sample)
    return middle, middle - half, middle + half


def ratio_interval(numerators: Array, denominators: Array, level: float = 0.95) -> ConfidenceInterval:
    """Return the ratio of two sums over independent samples, (sample,), with its t-interval; NaN limits below two.

    The standard error is that of the ratio estimator: of the mean of numerator - ratio x denominator, over the mean
    denominator.
    """
    ratio = float(numerators.sum() / denominators.sum())
    if len(numerators) < 2:
        return ConfidenceInterval(ratio, math.nan, math.nan, "none")
    error = _error(numerators - ratio * denominators) / float(denominators.mean())
    half = t_quantile(len(numerators) - 1, level) * error
    return ConfidenceInterval(ratio, ratio - half, ratio + half, "ratio t")


def widened_level(level: float, pairs: int) -> float:
    """Return the coverage that each of several intervals needs, so that all hold together at ``level`` (Bonferroni)."""
    return level if pairs < 2 else 1 - (1 - level) / pairs


def t_quantile(degrees: float, level: float) -> float:
    """Return the half-width of a two-sided interval of Student's t with this coverage, in standard errors."""
    from scipy.special import stdtrit  # type: ignore[import-untyped]

    return float(stdtrit(degrees, 0.5 + level / 2))


def t_power(effect_size: float, pairs: int, level: float) -> float:
    """Return the chance that the t-interval over so many pairs lies above 0.

    ``effect_size`` is the true mean of their differences, in standard deviations.
    """
    from scipy.special import nctdtr

    return 1.0 - float(nctdtr(pairs - 1, effect_size * math.sqrt(pairs), t_quantile(pairs - 1, level)))


def _error(values: Array) -> float:
    """Return the standard error of the mean; 0 if all values are equal, however their mean was rounded."""
    return 0.0 if (values == values[0]).all() else float(values.std(ddof=1) / math.sqrt(len(values)))
