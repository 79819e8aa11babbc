"""The error of a figure that is read between evaluations, and the advice that makes it smaller."""

from __future__ import annotations

import math
from collections.abc import Sequence
from statistics import fmean
from typing import NamedTuple

import numpy as np

from workbench.analysis.compare.point import CommonPoint, interpolation_error
from workbench.analysis.compare.sides import Side
from workbench.analysis.reach_costs import TokenCurve, read_costs

EVALUATIONS_ADVISED = 16
"""Evaluations of a run with which all but its first eighth can be read."""


class ReadingError(NamedTuple):
    """By how much a difference may be off, in its unit. If it ``is_bound``, that is a worst case and no estimate."""

    size: float = 0.0
    is_bound: bool = False


def bound_loss_error(sides: Sequence[Side], point: CommonPoint) -> ReadingError:
    """Return the error of the difference between two sides' losses at a point."""
    if math.isnan(point.place) or not _have_curves(sides, point.axis):
        return ReadingError()
    size = sum(fmean(interpolation_error(point, run) for run in side.counted) for side in sides)
    return ReadingError(size, is_bound=True)


def estimate_cost_error(sides: Sequence[Side], axis: str, target: float) -> ReadingError:
    """Return the error of the difference between the tokens or times with which two sides reach a target loss."""
    if math.isnan(target) or not _have_curves(sides, axis):
        return ReadingError()
    curves = [[[TokenCurve.of(run.record.curve, axis)] for run in side.counted] for side in sides]
    seeds = [[run.seed for run in side.counted] for side in sides]
    costs = read_costs(curves, [target], paired=seeds[0] == seeds[1])
    size = costs.reading_error().item()
    if math.isnan(size):  # a run was that low only in a dip, which the other side's evaluations would have missed
        return ReadingError(math.inf, is_bound=True)
    if not costs.is_coarse.item():
        return ReadingError(size)
    to_far_end = [np.maximum(side.by - side.by_own, side.by_own - side.after) for side in (costs.first, costs.second)]
    return ReadingError(float(sum(distances.mean() for distances in to_far_end)), is_bound=True)


def _have_curves(sides: Sequence[Side], axis: str) -> bool:
    return all(len(run.record.curve.get(axis, ())) for side in sides for run in side.counted)


def advise_evaluations(sides: Sequence[Side]) -> str:
    """Return what to set so that these runs have finer curves."""
    runs = [run for side in sides for run in side.counted]
    intervals = [every for run in runs if isinstance(every := run.settings.get("eval_every"), int)]
    if not intervals:
        return "evaluate more often"
    counts = [int(run.record.figures.get("merges") or 0) for run in runs]
    merges = min(counts)
    # The runs with the fewest merges limit how finely all can be read.
    if all(run.settings.get("eval_every") == 1 for run, count in zip(runs, counts, strict=True) if count == merges):
        return "train for more rounds, or set a shorter sync_interval"
    every = max(1, min(merges // EVALUATIONS_ADVISED, max(intervals) // 2))
    return f"set eval_every={every}, or add evaluations with workbench evaluate"
