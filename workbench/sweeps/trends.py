"""Trends: the gap between an arm and the reference at each point of an axis, and how it changes along it."""

import math
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass
from typing import Any, NamedTuple

import numpy as np

from workbench.analysis.compare.gaps import Gap
from workbench.analysis.compare.judge import Judge, Ruling
from workbench.analysis.run_sets.labels import are_numbers
from workbench.analysis.statistics import UNKNOWN, ConfidenceInterval
from workbench.sweeps.trend_fit import POINTS_MIN, TrendFit, TrendOutcome, combine_gaps, fit_trend
from workbench.utils.array_type import Array

ROUNDING = 1e-12
"""Share of the compared values by which the arithmetic of a fit may be off. Gaps without noise need this room."""


@dataclass(frozen=True)
class TrendPoint:
    """The gap at one point of a trend.

    Attributes
    ----------
    label : float
        The value of the axis.
    difference, low, high : float
        The arm minus the reference, and its interval, as in a verdict on this point alone; NaN if it is left out.
    left_out : str or None
        Code of the caveat for which the point is not fitted, such as ``failed_seeds``.
    is_at_edge : bool
        Whether tuning ended at an edge for the arm or the reference. Such a point is fitted.
    """

    label: Any
    difference: float
    low: float
    high: float
    left_out: str | None
    is_at_edge: bool


@dataclass(frozen=True)
class Trend:
    """The change of the gap between an arm and the reference along an axis.

    Attributes
    ----------
    between : tuple
        The arm and the reference. The gap is the first minus the second.
    along : str
        The dimension of the axis.
    outcome : str
        ``grows`` or ``shrinks``, which refer to the size of the gap; ``changes sign``; or ``inconclusive``.
    per_doubling, low, high : float
        The change of the gap for each doubling of the axis, and its interval; NaN if under three points are fitted,
        or if the comparison is unfair.
    seeds : int
        Number of seeds that all fitted points have.
    is_curved : bool
        Whether the gaps lie off a straight line by more than seed noise, so that ``per_doubling`` is only an average.
    points : tuple of TrendPoint
        All points in ascending order, with those that are left out.
    """

    between: tuple[Any, Any]
    along: str
    outcome: TrendOutcome
    per_doubling: float
    low: float
    high: float
    seeds: int
    is_curved: bool
    points: tuple[TrendPoint, ...]

    def to_json(self) -> dict[str, Any]:
        """Return everything as plain data."""
        return asdict(self)


class PairedGaps(NamedTuple):
    """The gaps between two arms along an axis.

    points: all points, with those that are left out
    gaps: those of the other points, on the seeds that they all have, (point, seed)
    errors: bounds on what all seeds of such a point are off by, from reading between evaluations, (point,)
    level: coverage of each interval
    """

    between: tuple[Any, Any]
    points: tuple[TrendPoint, ...]
    gaps: Array
    errors: Array
    level: float

    @property
    def seeds(self) -> int:
        return int(self.gaps.shape[1])

    def average(self) -> ConfidenceInterval:
        """Return the mean gap over the points that are not left out, with its t-interval over seeds."""
        if not self.gaps.size:
            return UNKNOWN
        weights = np.full(len(self.gaps), 1 / len(self.gaps))
        return combine_gaps(weights, self.gaps, self.errors, self.level)

    def fit(self, along: str, is_confounded: bool = False) -> Trend:
        """Return the trend, for an axis to which `explain_no_trend` has no objection.

        A confounded one is inconclusive and has only its points, since its slope would not be that of the axis.
        """
        places = np.array([point.label for point in self.points if point.left_out is None], float)
        fit = TrendFit()
        if len(places) >= POINTS_MIN and not is_confounded:
            fit = fit_trend(places, self.gaps, self.errors, self.level)
        return Trend(
            between=self.between,
            along=along,
            outcome=fit.outcome,
            per_doubling=fit.slope.middle,
            low=fit.slope.low,
            high=fit.slope.high,
            seeds=self.seeds,
            is_curved=fit.is_curved,
            points=self.points,
        )


def explain_no_trend(labels: Sequence[Any]) -> str | None:
    """Return why an axis with these labels has only a map; None if it has a trend."""
    if not are_numbers(labels):
        return "its points are not numbers, and so have no order"
    if len(labels) < POINTS_MIN:
        return f"it has fewer than {POINTS_MIN} points"
    if not all(0 < label < math.inf for label in labels):
        return "a doubling needs finite values above 0; select those with sel"
    return None


def pair_gaps(judges: Mapping[Any, Judge], arm: Any, reference: Any) -> PairedGaps:
    """Return the gaps of an arm to the reference, given the judge of each point by its label."""
    rulings = {label: judge.rule(arm, reference) for label, judge in judges.items()}
    points = tuple(_read_point(label, ruling) for label, ruling in rulings.items())
    fitted = [rulings[point.label].gap for point in points if point.left_out is None]
    seeds = _list_shared_seeds(fitted)

    gaps = np.zeros((len(fitted), len(seeds)))
    errors = np.zeros(len(fitted))
    for row, gap in enumerate(fitted):
        is_identical = gap.difference.low == gap.difference.high == 0  # the judge has seen only rounding
        if not is_identical:
            gaps[row] = [gap.first.values[seed] - gap.second.values[seed] for seed in seeds]
            magnitude = max(abs(value) for value in gap.second.values.values())
            errors[row] = gap.reading_error + ROUNDING * magnitude
    level = next(iter(rulings.values())).gap.level
    return PairedGaps(between=(arm, reference), points=points, gaps=gaps, errors=errors, level=level)


def _list_shared_seeds(gaps: Sequence[Gap]) -> list[Any]:
    """Return the seeds in which both sides of every gap have a value; only the first if each gap counts one seed."""
    if not gaps:
        return []
    seed_sets = [gap.first.values.keys() & gap.second.values.keys() for gap in gaps]
    seeds = sorted(set.intersection(*seed_sets))
    if all(gap.seeds == 1 for gap in gaps):  # the judge counts seeds that change nothing as one
        return seeds[:1]
    return seeds


def _read_point(label: Any, ruling: Ruling) -> TrendPoint:
    """Return the point with this label, from the ruling on the arm minus the reference there."""
    left_out = _find_exclusion(ruling)
    interval = ruling.gap.difference if left_out is None else UNKNOWN
    return TrendPoint(
        label=label,
        difference=interval.middle,
        low=interval.low,
        high=interval.high,
        left_out=left_out,
        is_at_edge="grid_edge" in dict(ruling.caveats),
    )


def _find_exclusion(ruling: Ruling) -> str | None:
    """Return the code of the caveat for which a point cannot be fitted; None if it can."""
    if ruling.gap.first.failed or ruling.gap.second.failed:  # a gap over the lucky seeds would flatter that side
        return "failed_seeds"
    if ruling.refusal is not None:
        return ruling.refusal.code
    if not ruling.gap.seeds:
        return "missing_seeds"
    return None
