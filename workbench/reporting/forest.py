"""The layout of a forest plot, which HTML and text share: one linear axis, and a mark for each row."""

import math
from collections.abc import Sequence
from statistics import median_low
from typing import NamedTuple

from workbench.reporting.result_table import ResultRow

RANGE_MAX = 20
"""A row leaves the axis if it reaches so many times further from zero than the median row."""
ARROW_ROOM = 0.25
"""Share by which the axis grows at an end that has an arrow."""


class ForestMark(NamedTuple):
    """A difference and its interval, as places on the axis from 0 to 1. A place beyond these is drawn as an arrow."""

    low: float
    middle: float
    high: float
    excludes_zero: bool


class Forest(NamedTuple):
    """An axis from ``low`` to ``high``, in the unit of the differences. It always includes zero."""

    low: float
    high: float

    def place(self, value: float) -> float:
        return (value - self.low) / (self.high - self.low)

    def mark(self, row: ResultRow) -> ForestMark | None:
        if not math.isfinite(row.difference):
            return None
        low, high = _interval_of(row)
        return ForestMark(
            low=self.place(low),
            middle=self.place(row.difference),
            high=self.place(high),
            excludes_zero=row.low > 0 or row.high < 0,
        )

    @property
    def end_labels(self) -> tuple[str, str]:
        return _format_end(self.low), _format_end(self.high)


def fit_forest(rows: Sequence[ResultRow]) -> Forest | None:
    """Return the axis on which the rows near zero can be told apart; None if no row differs from zero.

    >>> fit_forest([ResultRow("near", "", 0.017, 0.009, 0.025), ResultRow("far", "", 2.1, 1.7, 2.5)])
    Forest(low=0.0, high=0.032)
    """
    intervals = [_interval_of(row) for row in rows if math.isfinite(row.difference)]
    reaches = list(filter(None, map(_reach_of, intervals)))
    if not reaches:
        return None
    reach_max = RANGE_MAX * median_low(reaches)
    ends = [end for interval in intervals if _reach_of(interval) <= reach_max for end in interval]
    low = min(0.0, *ends)
    high = max(0.0, *ends)
    room = ARROW_ROOM * (high - low)
    if any(start < low for start, _ in intervals):
        low -= room
    if any(end > high for _, end in intervals):
        high += room
    decimals = 1 - math.floor(math.log10(high - low))
    step = 10.0**-decimals
    return Forest(
        low=min(low, round(math.floor(low / step) * step, decimals)),
        high=max(high, round(math.ceil(high / step) * step, decimals)),
    )


def _interval_of(row: ResultRow) -> tuple[float, float]:
    return (row.low, row.high) if math.isfinite(row.high - row.low) else (row.difference, row.difference)


def _reach_of(interval: tuple[float, float]) -> float:
    return max(-interval[0], interval[1])


def _format_end(value: float) -> str:
    return f"{value:+,g}" if value else ""
