"""The estimator of a trend: how a paired gap changes for each doubling of an axis."""

from typing import Literal, NamedTuple

import numpy as np

from workbench.analysis.statistics import PAIRED, UNKNOWN, ConfidenceInterval, mean_interval, widened_level
from workbench.utils.array_type import Array

POINTS_MIN = 3

type TrendOutcome = Literal["grows", "shrinks", "changes sign", "inconclusive"]


class TrendFit(NamedTuple):
    """A fitted trend. ``is_curved`` says that some point lies off the straight line by more than seed noise."""

    outcome: TrendOutcome = "inconclusive"
    slope: ConfidenceInterval = UNKNOWN
    is_curved: bool = False


def fit_trend(places: Array, gaps: Array, errors: Array, level: float) -> TrendFit:
    """Fit a line to the gaps of each seed, and judge the mean of their slopes.

    With ``x = log2(places)``, the least-squares slope of seed ``s`` is::

        b[s] = sum_p w[p] gaps[p, s],    w = (x - mean(x)) / sum((x - mean(x))²)

    and the estimate is ``mean(b) ± t_{n-1} std(b) / sqrt(n)`` over the ``n`` seeds. This assumes that seeds are
    independent, and that ``b`` is roughly normal. The gaps of one seed may be correlated in any way, and their noise
    may differ between points. An error that all seeds share, such as that of a badly tuned point, is not seen.

    The gap *changes sign* if it is above 0 at one point and below 0 at another, each beyond its interval. Unless the
    slope excludes 0 too, these intervals are widened for the number of points. Otherwise the gap *grows* or *shrinks*
    if the slope excludes 0, and some point shows its sign.

    Parameters
    ----------
    places : array, (point,)
        At least `POINTS_MIN` distinct positive values of the axis.
    gaps : array, (point, seed)
        Paired differences between two arms, all finite.
    errors : array, (point,)
        Bounds on known errors that more seeds would not reduce. They widen every interval.
    level : float
        Coverage of an interval.

    Examples
    --------
    >>> gaps = np.array([[0.10, 0.11, 0.12], [0.21, 0.20, 0.22], [0.31, 0.30, 0.32]])
    >>> fit = fit_trend(np.array([2, 4, 8]), gaps, np.zeros(3), 0.95)
    >>> fit.outcome, round(fit.slope.middle, 3)
    ('grows', 0.1)
    """
    points = len(places)
    doublings = np.log2(places) - np.log2(places).mean()
    slope_weights = doublings / (doublings**2).sum()
    slope = combine_gaps(slope_weights, gaps, errors, level)
    slope_sign = read_sign(slope)

    joint_level = widened_level(level, points)
    # Row p of this matrix turns the gaps of a seed into the distance of point p from that seed's line.
    residual_weights = np.eye(points) - 1 / points - np.outer(doublings, slope_weights)
    residuals = [combine_gaps(weights, gaps, errors, joint_level) for weights in residual_weights]
    is_curved = any(read_sign(residual) for residual in residuals)

    sign_level = level if slope_sign else joint_level
    point_gaps = [combine_gaps(weights, gaps, errors, sign_level) for weights in np.eye(points)]
    gap_signs = {read_sign(gap) for gap in point_gaps} - {0}
    return TrendFit(outcome=_name_outcome(slope_sign, gap_signs), slope=slope, is_curved=is_curved)


def combine_gaps(weights: Array, gaps: Array, errors: Array, level: float) -> ConfidenceInterval:
    """Return the mean over seeds of ``weights @ gaps``, with its t-interval widened by ``|weights| @ errors``.

    Each seed gives one weighted sum. These are assumed to be independent and roughly normal.

    Parameters
    ----------
    weights : array, (point,)
        Coefficients of the sum, such as those of a mean or of a slope.
    gaps : array, (point, seed)
        Paired differences between two arms.
    errors : array, (point,)
        Bounds on errors that all seeds share. The widening is their worst case, in which none cancel.
    level : float
        Coverage of the t-interval.
    """
    middle, low, high = mean_interval((weights @ gaps).tolist(), level)
    shared_error = float(np.abs(weights) @ errors)
    return ConfidenceInterval(middle=middle, low=low, high=high, method=PAIRED).widen(shared_error)


def read_sign(interval: ConfidenceInterval) -> int:
    """Return 1 for an interval above 0, -1 for one below, and 0 if it includes 0 or is unknown."""
    return int(interval.low > 0) - int(interval.high < 0)


def _name_outcome(slope_sign: int, gap_signs: set[int]) -> TrendOutcome:
    """Return what the size of a gap does along the axis.

    ``slope_sign`` is 1 or -1, or 0 within noise. ``gap_signs`` has the signs that any point shows beyond noise.
    """
    if len(gap_signs) == 2:
        return "changes sign"
    if not slope_sign or not gap_signs:
        return "inconclusive"
    if slope_sign in gap_signs:
        return "grows"
    return "shrinks"
