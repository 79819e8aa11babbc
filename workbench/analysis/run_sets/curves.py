"""The validation loss and logged values of several runs on common axes, and what each needed to reach a loss."""

import math
from collections.abc import Sequence

import numpy as np
import xarray as xr

from workbench.analysis.interpolation import first_reach, loss_at
from workbench.analysis.metrics.loss_curves import MEANINGS
from workbench.analysis.metrics.validation import LADDER, TENTHS
from workbench.analysis.run_sets.grid import RunLayout
from workbench.analysis.run_sets.logged import logged_curves, places_of
from workbench.analysis.run_sets.records import RunRecord
from workbench.analysis.tables import variable
from workbench.utils.array_type import Array

TARGET = "target_loss"
CURVES = {"tokens_processed": "loss_by_tokens", "time_s": "loss_by_time"}
"""The variable of the loss along each axis."""
COSTS = {"tokens_processed": "tokens_to_loss", "time_s": "time_to_loss"}
"""The variable of each cost of reaching a loss."""
TITLES = {"tokens_processed": ("tokens processed", "1"), "time_s": ("training time", "s")}
POINTS_MAX = 500
"""Most evaluations on an axis."""


def curves_of(records: Sequence[RunRecord], layout: RunLayout, reach: Sequence[float] | None, unit: str) -> xr.Dataset:
    """Return the variables `CURVES` and `COSTS`; ``reach`` are the losses to reach, by default those passed."""
    losses = [np.array(record.curve.get("loss", ()), float) for record in records]
    targets = np.array(_passed(losses) if reach is None else sorted(set(reach), reverse=True), float)
    curves = xr.Dataset(coords={TARGET: variable(TARGET, targets, f"validation loss to reach [{unit}]")})
    logged = [record.logged for record in records]
    for axis, (title, axis_unit) in TITLES.items():
        places = [np.array(record.curve.get(axis, ()), float) for record in records]
        runs = list(zip(places, losses, strict=True))
        points = np.union1d(_common_points(places), places_of(logged, axis))
        curves.coords[axis] = (axis, points, {"units": axis_unit, "long_name": title, "comment": MEANINGS[axis]})
        curves[CURVES[axis]] = (
            (*layout.dims, axis),
            layout.spread([loss_at(points, *run) for run in runs], np.full(len(points), np.nan)),
            {"units": unit, "long_name": "validation loss", "better": "lower"},
        )
        costs = [[float(first_reach(loss, spent, target)) for target in targets] for spent, loss in runs]
        curves[COSTS[axis]] = (
            (*layout.dims, TARGET),
            layout.spread(costs, np.full(len(targets), np.nan)),
            {"units": axis_unit, "long_name": f"{title} to reach the loss", "better": "lower"},
        )
        curves.update(logged_curves(logged, layout, axis, points))
    return curves


def _passed(losses: Sequence[Array]) -> list[float]:
    """Return the round losses that some run came down to."""
    finite = np.concatenate([[], *(loss[np.isfinite(loss)] for loss in losses)])
    low = finite.min(initial=math.inf)
    high = finite.max(initial=-math.inf)
    return [target for target in sorted({*LADDER, *TENTHS}, reverse=True) if low <= target < high]


def _common_points(places: Sequence[Array]) -> Array:
    """Return the places of all evaluations, or `POINTS_MAX` of them, the first and the last included."""
    points = np.unique(np.concatenate([[], *places]))
    points = points[np.isfinite(points)]
    if len(points) <= POINTS_MAX:
        return points
    return np.asarray(points[np.linspace(0, len(points) - 1, POINTS_MAX).round().astype(int)])
