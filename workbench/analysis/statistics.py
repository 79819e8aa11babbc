"""Median, 95th percentile and maximum, of a column or of many groups at once; intervals over seeds."""

import math
from collections.abc import Sequence
from typing import Any, NamedTuple, TypedDict

import numpy as np

from workbench.utils.array_type import Array


class SummaryStatistics(TypedDict):
    """Number, median, 95th percentile and maximum of some values; the last three are None without any."""

    count: int
    median: float | None
    p95: float | None
    max: float | None


def spread(values: Array) -> SummaryStatistics:
    """Describe a column; NaN entries have no value and do not count.

    The 95th percentile is the smallest value that at least 95 % do not exceed, so it is one that occurred.

    Examples
    --------
    >>> spread(np.array([1.0, 2.0, np.nan, 3.0]))
    {'count': 3, 'median': 2.0, 'p95': 3.0, 'max': 3.0}
    """
    sample = np.asarray(values, float)
    sample = sample[~np.isnan(sample)]
    if not len(sample):
        return {"count": 0, "median": None, "p95": None, "max": None}
    return {
        "count": len(sample),
        "median": float(np.median(sample)),
        "p95": float(np.quantile(sample, 0.95, method="inverted_cdf")),
        "max": float(sample.max()),
    }


def grouped_spread(values: Array, group: Array, groups: int) -> dict[str, Array]:
    """Describe the values of each group as `spread` does, with one sort for all groups.

    Parameters
    ----------
    values : array, (value,)
        NaN entries do not count.
    group : array, (value,)
        The index of each value's group; a value with a negative one belongs to none.
    groups : int
        The number of groups.

    Returns
    -------
    dict of arrays, (group,)
        ``count``, ``median``, ``p95`` and ``max``. The last three are NaN for an empty group.
    """
    is_counted = ~np.isnan(values) & (group >= 0)
    values = np.asarray(values, float)[is_counted]
    group = np.asarray(group, np.int64)[is_counted]
    order = np.lexsort((values, group))  # by group, and within it by value
    sorted_values = np.r_[values[order], np.nan]  # empty groups read the NaN at the end
    counts = np.bincount(group, minlength=groups)
    starts = np.cumsum(counts) - counts

    def take_ranks(ranks: Array) -> Array:
        """Return the value of each group at its entry of ``ranks``, (group,); its smallest has the rank 0."""
        indices = np.where(counts > 0, starts + ranks, -1)
        return np.asarray(sorted_values[indices])

    lower_medians = take_ranks((counts - 1) // 2)
    upper_medians = take_ranks(counts // 2)
    p95_ranks = (95 * counts + 99) // 100 - 1  # ceil(0.95 n) - 1, without the rounding of floats
    return {
        "count": counts,
        "median": (lower_medians + upper_medians) / 2,
        "p95": take_ranks(p95_ranks),
        "max": take_ranks(counts - 1),
    }


class ConfidenceInterval(NamedTuple):
    """A difference of means, or a ratio of geometric means, with its interval.

    Unknown numbers are NaN: without runs, or for the interval with fewer than two on either side. ``method`` is
    ``paired t``, ``Welch t`` or ``none``.
    """

    middle: float
    low: float
    high: float
    method: str

    def widen(self, error: float) -> ConfidenceInterval:
        """Return the interval of a difference with room for an error that all seeds share."""
        return self._replace(low=self.low - error, high=self.high + error)


UNKNOWN = ConfidenceInterval(middle=math.nan, low=math.nan, high=math.nan, method="none")
PAIRED = "paired t"
"""`ConfidenceInterval.method` of a difference between runs with the same seeds."""


def in_pairs(seeds: Sequence[Any], others: Sequence[Any]) -> bool:
    """Return whether both sides have the same seeds, once each."""
    labels = sorted(str(seed) for seed in seeds)
    other_labels = sorted(str(seed) for seed in others)
    are_distinct = len(set(labels)) == len(labels)
    return are_distinct and labels == other_labels


def mean_interval(values: Sequence[float], level: float = 0.95) -> tuple[float, float, float]:
    """Return the mean over seeds, and the lower and upper limit of its t-interval with the coverage ``level``.

    For n values with the sample standard deviation s, the interval is ``mean ± t_{n-1} s / sqrt(n)``. It assumes that
    they are independent and roughly normal. With one value the limits are NaN, and with none the mean is too.
    """
    sample = np.asarray(values, float)
    if not len(sample):
        return math.nan, math.nan, math.nan
    mean = float(sample.mean())
    if len(sample) < 2:
        return mean, math.nan, math.nan
    half_width = t_quantile(len(sample) - 1, level) * _estimate_standard_error(sample)
    return mean, mean - half_width, mean + half_width


def mean_difference(
    a: Sequence[float] | Array, b: Sequence[float] | Array, *, paired: bool, level: float = 0.95
) -> ConfidenceInterval:
    """Return ``mean(a) - mean(b)`` over seeds, with a t-interval.

    With s for a sample standard deviation, half the width of the interval is::

        paired:  t_{n-1} s_d / sqrt(n),  where d = a - b
        Welch:   t_v sqrt(s_a² / n_a + s_b² / n_b),  with v of `_estimate_welch_error`

    Both assume independent seeds. The paired interval needs roughly normal differences, and lets the two runs of a seed
    be correlated. Welch's needs independent, roughly normal sides, and lets their variances differ.

    Parameters
    ----------
    a, b : array, (seed,)
        The values of each side. If a side has only one, the limits are NaN; if it has none, the difference is too.
    paired : bool
        Whether both have the same seeds in the same order. Sides of unequal length get Welch's interval anyway.
    level : float
        Coverage of the interval.
    """
    first = np.asarray(a, float)
    second = np.asarray(b, float)
    fewest_seeds = min(len(first), len(second))
    if fewest_seeds == 0:
        return UNKNOWN
    difference = float(first.mean() - second.mean())
    if fewest_seeds == 1:
        return UNKNOWN._replace(middle=difference)

    if paired and len(first) == len(second):
        method = PAIRED
        standard_error = _estimate_standard_error(first - second)
        degrees = len(first) - 1.0
    else:
        method = "Welch t"
        standard_error, degrees = _estimate_welch_error(first, second)

    half_width = 0.0
    if standard_error:
        half_width = t_quantile(degrees, level) * standard_error
    low = difference - half_width
    high = difference + half_width
    return ConfidenceInterval(middle=difference, low=low, high=high, method=method)


def _estimate_welch_error(first: Array, second: Array) -> tuple[float, float]:
    """Return the standard error of the difference of two independent means, and its degrees of freedom (Welch, 1947).

    Each sample, (seed,), has at least two values. With ``u = s² / n`` for the variance of its mean::

        error = sqrt(u_1 + u_2),    degrees = (u_1 + u_2)² / (u_1² / (n_1 - 1) + u_2² / (n_2 - 1))
    """
    first_variance = _estimate_standard_error(first) ** 2
    second_variance = _estimate_standard_error(second) ** 2
    variance = first_variance + second_variance
    denominator = first_variance**2 / (len(first) - 1) + second_variance**2 / (len(second) - 1)
    if not denominator:  # neither sample varies, so any degrees give an interval without width
        return math.sqrt(variance), 1.0
    return math.sqrt(variance), variance**2 / denominator


def _estimate_standard_error(sample: Array) -> float:
    """Return ``s / sqrt(n)``, the standard error of the mean of n independent values; s² has the divisor n - 1."""
    if (sample == sample[0]).all():  # their mean may be rounded, which would leave a tiny deviation
        return 0.0
    return float(sample.std(ddof=1) / math.sqrt(len(sample)))


def log_ratio(
    a: Sequence[float] | Array, b: Sequence[float] | Array, *, paired: bool, level: float = 0.95
) -> ConfidenceInterval:
    """Return the ratio of two geometric means over seeds, ``exp(mean(log a) - mean(log b))``, with its interval.

    The limits are the exponentials of those of `mean_difference`, whose assumptions must hold for the logarithms. So
    the interval of b / a is the reciprocal one.

    Parameters
    ----------
    a, b : array, (seed,)
        Positive values of each side.
    paired, level
        As for `mean_difference`.
    """
    log_a = np.log(np.asarray(a, float))
    log_b = np.log(np.asarray(b, float))
    difference = mean_difference(log_a, log_b, paired=paired, level=level)
    return ConfidenceInterval(
        middle=math.exp(difference.middle),
        low=math.exp(difference.low),
        high=math.exp(difference.high),
        method=difference.method,
    )


def widened_level(level: float, pairs: int) -> float:
    """Return the coverage that each of ``pairs`` intervals needs, so that all hold together with at least ``level``.

    This is Bonferroni's ``1 - (1 - level) / pairs``, which holds however the intervals depend on each other.
    """
    if pairs < 2:
        return level
    return 1 - (1 - level) / pairs


def t_quantile(degrees: float, level: float) -> float:
    """Return half the width of a two-sided t-interval with the coverage ``level`` [standard errors].

    It is the quantile ``(1 + level) / 2`` of Student's t with so many ``degrees`` of freedom.
    """
    from scipy.special import stdtrit

    return float(stdtrit(degrees, 0.5 + level / 2))


def t_power(effect_size: float, pairs: int, level: float) -> float:
    """Return the chance that a paired t-interval lies wholly above 0.

    That is ``P(T > t_{n-1})``, where T has the noncentral t distribution with n - 1 degrees of freedom and the
    noncentrality ``effect_size sqrt(n)``. It assumes independent, normal differences.

    Parameters
    ----------
    effect_size : float
        The true mean of the differences [their standard deviations].
    pairs : int
        Their number n, at least 2.
    level : float
        Coverage of the two-sided interval.
    """
    from scipy.special import nctdtr

    degrees = pairs - 1
    noncentrality = effect_size * math.sqrt(pairs)
    critical_value = t_quantile(degrees, level)
    return 1.0 - float(nctdtr(degrees, noncentrality, critical_value))
