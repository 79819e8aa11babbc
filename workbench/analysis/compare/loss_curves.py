"""The validation losses of several runs on one axis, and what each run needed to reach a loss."""

from collections.abc import Mapping, Sequence
from typing import NamedTuple, TypedDict

import numpy as np
import xarray as xr

from workbench.analysis.compare.forks import locate_fork
from workbench.analysis.interpolation import evaluations_around, first_reach, loss_at
from workbench.analysis.metrics.loss_curves import MEANINGS
from workbench.analysis.metrics.shared_evaluations import count_common_merges, read_shared_curves
from workbench.analysis.metrics.validation import get_bracket
from workbench.analysis.tables import or_none, variable
from workbench.utils.array_type import Array

REACHED = ("tokens_processed", "tokens_merged", "time_s", "merges")
"""Costs of reaching a loss."""


class ReachedLoss(TypedDict):
    """The costs at which each run first reached a loss; None for a run that did not.

    loss: the target
    tokens_processed, tokens_merged, time_s, merges: by run, interpolated between two evaluations
    brackets: for each of these costs, its values at those two evaluations, by run
    """

    loss: float
    tokens_processed: list[float | None]
    tokens_merged: list[float | None]
    time_s: list[float | None]
    merges: list[float | None]
    brackets: dict[str, list[list[float] | None]]


class InterpolatedLosses(NamedTuple):
    """A run's loss at some points, and the lower and the higher of the two losses measured around each, (point,)."""

    loss: Array
    least: Array
    most: Array


def measure_reach_costs(tapes: Sequence[xr.DataTree], losses: Sequence[float]) -> list[ReachedLoss]:
    """Return for each loss the costs at which the runs first reached it, on a monotone cubic through log(loss)."""
    if not losses:
        return []
    curves = read_shared_curves(tapes)
    rows = []
    for loss in losses:
        costs = {}
        brackets = {}
        for axis in REACHED:
            reaches = [first_reach(curve["loss"], curve[axis], loss) for curve in curves]
            costs[axis] = [or_none(reach) for reach in reaches]
            brackets[axis] = [get_bracket(reach) for reach in reaches]
        row = ReachedLoss(
            loss=loss,
            tokens_processed=costs["tokens_processed"],
            tokens_merged=costs["tokens_merged"],
            time_s=costs["time_s"],
            merges=costs["merges"],
            brackets=brackets,
        )
        rows.append(row)
    return rows


def align_losses(tapes: Sequence[xr.DataTree], labels: Sequence[str], axis: str) -> xr.Dataset:
    """Return the losses of runs at common points of an axis, and their differences to the first run, (run, point).

    The points are all evaluations that lie between evaluations of every run. Between two evaluations of a run the
    logarithm of the loss is interpolated. ``least`` and ``most`` are the losses measured around a point, both equal to
    ``loss`` if it was measured there.

    A difference is ``told`` if both losses were measured at the point, or if their ranges do not overlap. This assumes
    that a loss stays within its range. Up to its fork from the first run, a run is ``shared``, and none is told.

    Parameters
    ----------
    tapes : sequence of xarray.DataTree
        The runs.
    labels : sequence of str
        Their names, for the coordinate ``run``.
    axis : str
        A cost, such as ``tokens_processed`` or ``time_s``.
    """
    curves = read_shared_curves(tapes)
    points = list_common_points([curve[axis] for curve in curves])
    runs = [interpolate_losses(curve, axis, points) for curve in curves]
    loss = np.stack([run.loss for run in runs])
    least = np.stack([run.least for run in runs])
    most = np.stack([run.most for run in runs])

    first_tape, *other_tapes = tapes
    forks = [locate_fork(first_tape, tape, axis, count_common_merges(first_tape, tape)) for tape in other_tapes]
    is_shared = points <= np.array([-np.inf, *forks])[:, None]
    is_measured = least == most
    are_both_measured = is_measured & is_measured[0]
    are_ranges_apart = (least > most[0]) | (most < least[0])
    is_resolved = (are_both_measured | are_ranges_apart) & ~is_shared

    dims = ("run", "point")
    return xr.Dataset(
        {
            "loss": variable(dims, loss, "validation loss [nats]"),
            "difference": variable(dims, loss - loss[0], f"validation loss less that of {labels[0]} [nats]"),
            "least": variable(dims, least, "lower of the losses measured around it [nats]"),
            "most": variable(dims, most, "higher of the losses measured around it [nats]"),
            "told": variable(dims, is_resolved, "whether the evaluations tell the difference"),
            "shared": variable(dims, is_shared, "whether it is still one run with the first"),
        },
        coords={"run": list(labels), axis: variable("point", points, MEANINGS[axis])},
    )


def interpolate_losses(run: Mapping[str, Array], axis: str, points: Array) -> InterpolatedLosses:
    """Return a run's losses at ``points``, (point,), given its columns ``loss`` and ``axis``, (evaluation,)."""
    if not len(points):
        return InterpolatedLosses(loss=points, least=points, most=points)
    neighbours = run["loss"][evaluations_around(points, run[axis])]  # (2, point)
    return InterpolatedLosses(
        loss=loss_at(points, run[axis], run["loss"]),
        least=neighbours.min(axis=0),
        most=neighbours.max(axis=0),
    )


def list_common_points(axes: Sequence[Array]) -> Array:
    """Return the places of any run's evaluations that lie between the first and the last of every run, ascending."""
    if not all(len(places) for places in axes):
        return np.empty(0)
    latest_start = max(places.min() for places in axes)
    earliest_end = min(places.max() for places in axes)
    points = np.unique(np.concatenate([np.asarray(places, float) for places in axes]))
    return points[(points >= latest_start) & (points <= earliest_end)]
