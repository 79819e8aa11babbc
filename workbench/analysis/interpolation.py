"""The validation loss of a run between its evaluations."""

import math
from collections.abc import Iterable, Iterator
from typing import Any

import numpy as np

from workbench.utils.array_type import Array

BISECTIONS = 52
"""Halvings of a bracket, after which a float64 no longer changes."""


def loss_at(points: Array, places: Array, loss: Array, *, logarithmic: bool = True) -> Array:
    """Return a run's loss at points of an axis, (point,); NaN before its first evaluation and after its last.

    The loss follows a monotone cubic (PCHIP). A chord lies above a falling curve, and would favour the run that was
    evaluated more often.

    places, loss: (evaluation,); of several evaluations at one place, the last counts
    logarithmic: interpolate the logarithm of a positive loss, which is the inverse of `first_reach`. Without it, a
        constant that is added to the loss changes no difference between runs.

    >>> loss_at(np.array([0, 50, 100, 150]), np.array([0.0, 100.0]), np.array([4.0, 1.0])).round(9).tolist()
    [4.0, 2.0, 1.0, nan]
    """
    if not len(places):
        return np.full(len(points), np.nan)
    places, last = np.unique(places[::-1], return_index=True)
    loss = np.where(np.isfinite(loss), loss, np.nan)[::-1][last]
    logarithmic = logarithmic and not (loss <= 0).any()
    values = np.log(loss) if logarithmic else loss
    slopes = _fit_slopes(places, values)
    before, after = evaluations_around(points, places)
    width = np.where(before < after, places[after] - places[before], np.nan)
    part = (points - places[before]) / width
    between = _evaluate_cubic(part, values[before], values[after], width * slopes[before], width * slopes[after])
    if logarithmic:
        between = np.exp(between)
    return np.asarray(np.where(places[before] == points, loss[after], between))


class Reach(float):
    """Cost at which a loss was first reached; NaN if it was not.

    The loss is known only at evaluations, so it was reached after one and by the next. Between them the logarithm of
    the loss follows a monotone cubic.

    Attributes
    ----------
    after, by : float
        Cost at the last evaluation above the loss, and at the next one.

    Examples
    --------
    >>> Reach(41.5, 0.0, 100.0)
    41.5 (after 0, by 100)
    """

    after: float
    by: float

    def __new__(cls, near: float, after: float, by: float) -> Reach:
        instance = super().__new__(cls, near)
        instance.after = float(after)
        instance.by = float(by)
        return instance

    def __reduce__(self) -> tuple[type[Reach], tuple[float, float, float]]:
        """Keep the bracket in copies."""
        return Reach, (float(self), self.after, self.by)

    def __repr__(self) -> str:
        return "nan" if math.isnan(self) else f"{float(self):.6g} (after {self.after:.6g}, by {self.by:.6g})"


def first_reach(loss: Array, spent: Array, target: float, *, on_chord: bool = False) -> Reach:
    """Return the cost at which a loss was first reached, on the cubic of `loss_at`.

    After an evaluation without a finite loss there is no line: the cost at the next one counts.

    loss, spent: (evaluation,)
    on_chord: read a straight line instead, to see how much the shape of the curve matters

    Examples
    --------
    >>> first_reach(np.array([4.0, 2.0]), np.array([0, 100]), 3.0)
    41.5037 (after 0, by 100)
    """
    (reach,) = first_reaches(loss, spent, [target], on_chord=on_chord)
    return reach


def first_reaches(loss: Array, spent: Array, targets: Iterable[float], *, on_chord: bool = False) -> Iterator[Reach]:
    """Yield the `first_reach` of several losses; the cubic is fitted once for all."""
    loss = np.asarray(loss, float)
    is_logarithmic = not (loss <= 0).any()  # a custom loss may have no logarithm
    values = np.log(loss) if is_logarithmic else loss
    knot_slopes = None
    for target in targets:
        at = np.flatnonzero(loss <= target)
        if not len(at):
            yield Reach(math.nan, math.nan, math.nan)
            continue
        last = int(at[0])
        first = max(last - 1, 0)
        after = float(spent[first])
        by = float(spent[last])
        if after == by or loss[last] == target or not np.isfinite(loss[[first, last]]).all():
            yield Reach(by, after, by)
            continue

        above, below = values[[first, last]].tolist()
        slopes = [below - above] * 2
        if not on_chord:
            if knot_slopes is None:
                knot_slopes = _fit_slopes(np.asarray(spent, float), values)
            slopes = ((by - after) * knot_slopes[[first, last]]).tolist()
        part = _bisect_cubic(math.log(target) if is_logarithmic else target, above, below, *slopes)
        yield Reach(after + part * (by - after), after, by)


def _bisect_cubic(target: float, start: float, end: float, start_slope: float, end_slope: float) -> float:
    """Return the part of the way at which a falling cubic of `_evaluate_cubic` meets a target."""
    part = 0.0
    for halvings in range(1, BISECTIONS + 1):
        further = part + 0.5**halvings
        if _evaluate_cubic(further, start, end, start_slope, end_slope) >= target:
            part = further
    return part


def _evaluate_cubic(part: Any, start: Any, end: Any, start_slope: Any, end_slope: Any) -> Any:
    """Return the cubic with these values and slopes at 0 and 1, at a ``part`` of the way; numbers or arrays."""
    rise = end - start
    bend = (1 - part) * (start_slope - rise) - part * (end_slope - rise)
    return start + part * rise + part * (1 - part) * bend


def _fit_slopes(places: Array, values: Array) -> Array:
    """Return the slopes of SciPy's PCHIP at its knots, (evaluation,).

    Unlike there, a value that is not finite or a repeated place only ends a piece of the curve.
    """
    missing = [np.nan, np.nan]
    with np.errstate(divide="ignore", invalid="ignore"):
        widths = np.concatenate([missing, np.diff(places), missing])
        secants = np.concatenate([missing, np.diff(values), missing]) / widths
        secants[np.isinf(secants)] = np.nan
        left = secants[1:-2]
        right = secants[2:-1]
        left_weight = widths[1:-2] + 2 * widths[2:-1]
        right_weight = 2 * widths[1:-2] + widths[2:-1]
        harmonic_mean = (left_weight + right_weight) / (left_weight / left + right_weight / right)
        slopes = np.where(left * right > 0, harmonic_mean, 0.0)
        slopes = np.where(np.isnan(left), _fit_end_slope(right, secants[3:], widths[2:-1], widths[3:]), slopes)
        return np.where(np.isnan(right), _fit_end_slope(left, secants[:-3], widths[1:-2], widths[:-3]), slopes)


def _fit_end_slope(near: Array, far: Array, near_width: Array, far_width: Array) -> Array:
    """Return the slope at the end of a piece from its last two secants, within the range that keeps it monotone."""
    factor = 1 + (1 - far / near) * near_width / (near_width + far_width)
    return np.where(np.isnan(factor), near, near * np.clip(factor, 0, 3))


def evaluations_around(points: Array, places: Array) -> Array:
    """Return the indices of the ascending ``places`` before and after points, (2, point); equal where one is hit."""
    before = np.searchsorted(places, points, "right") - 1
    after = np.maximum(np.searchsorted(places, points, "left"), before)
    return np.asarray(np.clip([before, after], 0, len(places) - 1))
