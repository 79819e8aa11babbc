"""The validation loss and logged values of several runs on common axes, and what each needed to reach a loss."""

import math
from collections.abc import Sequence

import numpy as np
import xarray as xr

from workbench.analysis.interpolation import first_reaches, loss_at
from workbench.analysis.metrics.loss_curves import MEANINGS
from workbench.analysis.metrics.validation import LADDER, TENTHS
from workbench.analysis.run_sets.figures import BYTES_TOTAL
from workbench.analysis.run_sets.grid import RunLayout
from workbench.analysis.run_sets.logged import SUFFIXES, logged_curves, places_of
from workbench.analysis.run_sets.records import RunRecord
from workbench.analysis.tables import variable
from workbench.utils.array_type import Array

TARGET = "target_loss"
BYTES = "bytes_exchanged"
"""The axis of bytes in both directions. In a set of runs, `BYTES_TOTAL` is the number of a whole run."""
CURVES = {"tokens_processed": "loss_by_tokens", "time_s": "loss_by_time", BYTES: "loss_by_bytes"}
"""The variable of the loss along each axis."""
COSTS = {"tokens_processed": "tokens_to_loss", "time_s": "time_to_loss", BYTES: "bytes_to_loss"}
"""The variable of each cost of reaching a loss."""
COLUMNS = {"tokens_processed": "tokens_processed", "time_s": "time_s", BYTES: BYTES_TOTAL}
"""The column of one run's curve for each axis."""
TITLES = {
    "tokens_processed": ("tokens processed", "1"),
    "time_s": ("training time", "s"),
    BYTES: ("bytes in both directions", "B"),
}
POINTS_MAX = 500
"""Most evaluations on an axis."""


def curves_of(records: Sequence[RunRecord], layout: RunLayout, reach: Sequence[float] | None, unit: str) -> xr.Dataset:
    """Return the variables `CURVES` and `COSTS`; ``reach`` are the losses to reach, by default those passed."""
    losses = [np.array(record.curve.get("loss", ()), float) for record in records]
    targets = np.array(_passed(losses) if reach is None else sorted(set(reach), reverse=True), float)
    curves = xr.Dataset(coords={TARGET: variable(TARGET, targets, f"validation loss to reach [{unit}]")})
    logged = [record.logged for record in records]
    for axis, (title, axis_unit) in TITLES.items():
        places = [np.array(record.curve.get(COLUMNS[axis], ()), float) for record in records]
        runs = [(spent, loss[: len(spent)]) for spent, loss in zip(places, losses, strict=True)]  # none if unknown
        further_points = places_of(logged, axis) if axis in SUFFIXES else [0.0]  # NetCDF 3 has no empty dimension
        points = np.union1d(_common_points(places), further_points)
        meaning = MEANINGS[COLUMNS[axis]]
        curves.coords[axis] = (axis, points, {"units": axis_unit, "long_name": title, "comment": meaning})
        curves[CURVES[axis]] = (
            (*layout.dims, axis),
            layout.spread([loss_at(points, *run) for run in runs], np.full(len(points), np.nan)),
            {"units": unit, "long_name": "validation loss", "better": "lower"},
        )
        costs = [list(map(float, first_reaches(loss, spent, targets))) for spent, loss in runs]
        curves[COSTS[axis]] = (
            (*layout.dims, TARGET),
            layout.spread(costs, np.full(len(targets), np.nan)),
            {"units": axis_unit, "long_name": f"{title} to reach the loss", "better": "lower"},
        )
        if axis in SUFFIXES:
            curves.update(logged_curves(logged, layout, axis, points))
    return curves


def with_unknown_bytes(study: xr.Dataset) -> xr.Dataset:
    """Return a study that has curves with NaN in any variable of `BYTES` that it lacks, as one from before 0.28."""
    if CURVES[BYTES] in study or BYTES in study.coords:
        return study
    title, unit = TITLES[BYTES]
    losses = xr.full_like(study["val_loss"], np.nan).expand_dims({BYTES: [0.0]}, axis=-1)
    costs = xr.full_like(study[COSTS["time_s"]], np.nan)
    variables = {
        CURVES[BYTES]: losses.assign_attrs(study[CURVES["time_s"]].attrs),
        COSTS[BYTES]: costs.assign_attrs(units=unit, long_name=f"{title} to reach the loss"),
    }
    return study.assign(variables)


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
