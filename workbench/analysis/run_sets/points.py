"""The axis of a sweep in its Dataset: the mark on its coordinate, and the parameter counts."""

import math
from collections.abc import Sequence

import xarray as xr

from workbench.analysis.run_sets.grid import SEED, RunLayout
from workbench.analysis.run_sets.sweep_files import ALONG, SweepPoint

PARAMETER_COUNT = "parameter_count"
TRIAL = "trial"
"""Dimension of the hyperparameters that tuning has tried, and the first word of the variables along it."""


def find_axis(runs: xr.Dataset) -> str | None:
    """Return the dimension that a sweep was given as ``along``; None if there is none, or one point was selected."""
    marked = (str(dim) for dim in runs.dims if dim in runs.coords and runs[dim].attrs.get(ALONG))
    named = runs[PARAMETER_COUNT].attrs.get(ALONG) if PARAMETER_COUNT in runs else None
    return next(marked, named if named in runs.dims else None)


def with_axis(runs: xr.Dataset, key: str, parameter_counts: xr.Variable) -> xr.Dataset:
    """Return runs with their parameter counts, and with the dimension ``key`` marked for `find_axis`."""
    runs = runs.copy()
    runs[key].attrs[ALONG] = 1  # unlike an attribute of the Dataset, this follows a dimension that is renamed
    runs[PARAMETER_COUNT] = parameter_counts
    runs[PARAMETER_COUNT].attrs = {
        "units": "1",
        "long_name": "parameters of the model, with embeddings and frozen ones",
        ALONG: key,  # new labels from assign_coords lack the mark
    }
    return runs


def without_axis(runs: xr.Dataset) -> xr.Dataset:
    """Return runs over whose axis a verdict averages, as it does over any other setting."""
    key = find_axis(runs)
    if key is None:
        return runs
    runs = runs.copy()
    for variable in runs.variables.values():
        variable.attrs.pop(ALONG, None)
    return runs


def with_stored_axis(runs: xr.Dataset, points: Sequence[SweepPoint | None], layout: RunLayout) -> xr.Dataset:
    """Return runs from folders with the axis of their sweep, if they all have the same one.

    The labels get the sweep's order back, because its first arm is the reference.
    """
    known = [point for point in points if point is not None]
    keys = {point.key for point in known}
    if len(known) < len(points) or len(keys) != 1 or not keys <= set(layout.dims):
        return runs

    counts = layout.spread([point.parameter_count or math.nan for point in known], math.nan)
    runs = with_axis(runs, keys.pop(), xr.Variable(layout.dims, counts))
    orders = {}
    for dim in set(layout.dims) - {SEED}:
        positions = xr.Variable(layout.dims, layout.spread([point.positions.get(dim, 0) for point in known], 0))
        by_label = positions.max([other for other in layout.dims if other != dim])
        orders[dim] = by_label.values.argsort(kind="stable")
    return runs.isel(orders)
