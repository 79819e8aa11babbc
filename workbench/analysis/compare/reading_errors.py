"""The error of a figure that is read between evaluations, and the advice that makes it smaller.

All seeds are evaluated at about the same places, so they share this error, and an interval over seeds cannot show it.
"""

import math
from collections.abc import Sequence
from statistics import fmean
from typing import NamedTuple

import numpy as np

from workbench.analysis.compare.point import CommonPoint
from workbench.analysis.compare.sides import Side, SideRun
from workbench.analysis.interpolation import evaluations_around
from workbench.analysis.reach_costs import BRACKET_SHARE_MAX, SideCosts, TokenCurve, read_costs

EVALUATIONS_ADVISED = 16
"""Evaluations of a run with which all but its first eighth can be read."""


class ReadingError(NamedTuple):
    """The amount by which a difference may be off.

    size: in the unit of the difference
    is_bound: whether that is a worst case, and no estimate
    """

    size: float = 0.0
    is_bound: bool = False


def bound_loss_error(sides: Sequence[Side], point: CommonPoint) -> ReadingError:
    """Bound the error of the difference between two sides' losses at a point; 0 if the point or a curve is unknown.

    The bound is the sum of both sides' mean errors, as if all runs of a side erred in the same direction, and the two
    sides in opposite ones.
    """
    if math.isnan(point.place) or not _have_curves(sides, point.axis):
        return ReadingError()
    mean_errors = [fmean(_bound_interpolation_error(run, point) for run in side.counted) for side in sides]
    return ReadingError(size=sum(mean_errors), is_bound=True)


def _bound_interpolation_error(run: SideRun, point: CommonPoint) -> float:
    """Return by how much a run's interpolated loss at a point may be off; 0 if it was evaluated there.

    For a point x between evaluations at a and b, this is the change of the loss up to the nearer one::

        min(early_slope (x - a), slope (b - x)),  slope = |loss(b) - loss(a)| / (b - a)

    ``early_slope`` is ``slope``, unless b - a exceeds `BRACKET_SHARE_MAX` of b. Then most of the fall may have come
    just after a, so it is at least the slope that led up to a, and infinite if a is the first evaluation.
    """
    places = np.asarray(run.record.curve[point.axis], float)
    loss = np.asarray(run.record.curve["loss"], float)
    before, after = evaluations_around(np.array(point.place), places)
    width = places[after] - places[before]
    if width == 0:
        return 0.0
    slope = abs(loss[after] - loss[before]) / width

    earlier_rows = np.flatnonzero(places < places[before])
    if width <= BRACKET_SHARE_MAX * places[after]:
        early_slope = slope
    elif len(earlier_rows):
        previous = earlier_rows[-1]
        previous_slope = abs(loss[previous] - loss[before]) / (places[before] - places[previous])
        early_slope = max(slope, previous_slope)
    else:
        early_slope = np.inf

    change_since_before = early_slope * (point.place - places[before])
    change_until_after = slope * (places[after] - point.place)
    return float(min(change_since_before, change_until_after))


def estimate_cost_error(sides: Sequence[Side], axis: str, target: float) -> ReadingError:
    """Estimate the error of the difference between the costs with which two sides reach a loss.

    The estimate is how far other ways to interpolate move the difference (`ReachCosts.reading_error`). If some run
    reached the loss between distant evaluations, it may have done so anywhere between them. The result is then a
    bound: the sum of both sides' mean distances to the farther evaluation. It is 0 if a curve is unknown.

    Parameters
    ----------
    sides : sequence of Side
        The two sides.
    axis : str
        The cost, which gives the error its unit: ``tokens_processed`` or ``time_s``.
    target : float
        The loss; NaN if it is unknown, which gives an error of 0.
    """
    if math.isnan(target) or not _have_curves(sides, axis):
        return ReadingError()
    first, second = sides
    are_paired = [run.seed for run in first.counted] == [run.seed for run in second.counted]
    curves = []
    for side in sides:
        curves.append([[TokenCurve.of(run.record.curve, axis)] for run in side.counted])  # each run is one sample
    costs = read_costs(curves, [target], paired=are_paired)

    estimate = costs.reading_error().item()
    if math.isnan(estimate):  # a run was that low only in a dip, which the other side's evaluations would have missed
        return ReadingError(size=math.inf, is_bound=True)
    if costs.is_coarse.item():
        return ReadingError(size=_bound_cost_error(costs.first) + _bound_cost_error(costs.second), is_bound=True)
    return ReadingError(size=estimate)


def _bound_cost_error(costs: SideCosts) -> float:
    """Return the mean distance from each run's interpolated cost to the farther of the two evaluations around it."""
    # A run reached the loss between the costs ``after`` and ``by``; ``by_own`` is read from its own evaluations.
    to_later = costs.by - costs.by_own
    to_earlier = costs.by_own - costs.after
    return float(np.maximum(to_later, to_earlier).mean())


def _have_curves(sides: Sequence[Side], axis: str) -> bool:
    return all(run.has_curve(axis) for side in sides for run in side.counted)


def advise_evaluations(sides: Sequence[Side]) -> str:
    """Return the advice that gives these sides finer curves, as the end of a caveat."""
    runs = [run for side in sides for run in side.counted]
    intervals = [run.settings.get("eval_every") for run in runs]
    constant_intervals = [interval for interval in intervals if isinstance(interval, int)]
    if not constant_intervals:  # unknown, or changed during the runs
        return "evaluate more often"

    # The runs with the fewest merges limit how finely all can be read.
    fewest_merges = min(_count_merges(run) for run in runs)
    shortest_runs = [run for run in runs if _count_merges(run) == fewest_merges]
    if all(run.settings.get("eval_every") == 1 for run in shortest_runs):
        return "train for more rounds, or set a shorter sync_interval"
    advised_interval = fewest_merges // EVALUATIONS_ADVISED
    if longest_interval := max(constant_intervals):  # 0 means never
        advised_interval = min(advised_interval, longest_interval // 2)
    return f"set eval_every={max(1, advised_interval)}, or add evaluations with workbench evaluate"


def _count_merges(run: SideRun) -> int:
    return int(run.record.figures.get("merges") or 0)
