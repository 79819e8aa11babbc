"""Caveats of the learning rates: those that were not tuned, and those whose best value may lie outside their grid."""

import math
from collections.abc import Collection, Iterator

import numpy as np
import xarray as xr

from workbench.analysis.compare.side_tables import SideTables, read_keys
from workbench.analysis.run_sets.tuning_error import TUNING_ERROR
from workbench.config.learning_rates import LEARNING_RATES, UNKNOWN_OUTER
from workbench.reporting.caveat import Caveat
from workbench.utils.formatting import listed, two_digits


def check_tuning(sides: SideTables, chosen: Collection[str] = ()) -> Iterator[Caveat]:
    """Yield the caveats of the sides' learning rates.

    Parameters
    ----------
    sides : mapping of str to xarray.Dataset
        The table of each side, by its name.
    chosen : collection of str
        Keys of the learning rates that the user picked for each side from a swept grid. They count as tuned.
    """
    yield from _check_untuned_rates(sides, chosen)
    yield from check_tuned_edges(sides)
    for name, table in sides.items():
        for rate_key in LEARNING_RATES:
            if rate_key in table.dims or rate_key in chosen:
                yield from check_swept_edge(table, rate_key, side_name=name)


def _check_untuned_rates(sides: SideTables, chosen: Collection[str]) -> Iterator[Caveat]:
    """Yield one caveat for all learning rates that some side has neither tuned nor ``chosen`` from a grid."""
    untuned_keys = {key for table in sides.values() for key in read_keys(table, "untuned")}
    tunable_keys = sorted(untuned_keys - {*chosen, UNKNOWN_OUTER})
    texts = []
    if tunable_keys:
        rates = ", ".join(tunable_keys)
        texts.append(f"not tuned for each configuration: {rates}")
        texts.append("sweep with tune=True (--tune)")
    if UNKNOWN_OUTER in untuned_keys:
        texts.append(
            "an outer optimiser was not tuned, because it has no float option named learning_rate, lr or rate, "
            "nor a schedule with one named peak"
        )
    if texts:
        yield Caveat.from_clauses("untuned", *texts)


def read_tuning_error(table: xr.Dataset) -> float:
    """Return the mean error of tuning of a side's runs; NaN if none of them was tuned."""
    if TUNING_ERROR not in table or table[TUNING_ERROR].dtype.kind != "f":
        return math.nan
    errors = table[TUNING_ERROR].values
    known_errors = errors[np.isfinite(errors)]
    return float(known_errors.mean()) if known_errors.size else math.nan


def check_tuning_error(name: str, table: xr.Dataset, deficit: float) -> Iterator[Caveat]:
    """Yield a caveat if a side's ``deficit`` in validation loss is within its error of tuning."""
    error = read_tuning_error(table)
    if deficit <= error:
        text = f"{name} is behind by {two_digits(deficit)}, and might gain {two_digits(error)} by better tuning"
        yield Caveat("within_tuning_error", f"the difference is within the error of tuning: {text}")


def check_tuned_edges(sides: SideTables) -> Iterator[Caveat]:
    """Yield a caveat for each tuned setting whose best value is the lowest or highest that some sides tried."""
    names_by_key: dict[str, list[str]] = {}
    for name, table in sides.items():
        for key in sorted(read_keys(table, "at_edge")):
            names_by_key.setdefault(key, []).append(name)
    for key, names in names_by_key.items():
        yield Caveat("grid_edge", f"the best {key} of {listed(names)} is at the edge of its grid")


def check_swept_edge(runs: xr.Dataset, rate_key: str, side_name: str | None = None) -> Iterator[Caveat]:
    """Yield a caveat if the best value of a swept learning rate is the lowest or highest of its grid.

    Parameters
    ----------
    runs : xarray.Dataset
        A whole sweep, or the table of one side.
    rate_key : str
        A dimension of ``runs``, whose best value has the lowest mean loss; or a coordinate with the chosen values.
    side_name : str, optional
        The side that the caveat names.
    """
    coordinate = runs[rate_key]
    rates = coordinate.values.ravel()
    if rates.dtype.kind in "US":  # a rate that changed during a run is a history in words, which has no order
        return

    if rate_key in runs.dims:
        other_dims = [dim for dim in runs["val_loss"].dims if dim != rate_key]
        mean_losses = runs["val_loss"].mean(other_dims, skipna=False)
        lowest_loss = mean_losses.fillna(np.inf).values.min()
        best_rates = rates[mean_losses.values == lowest_loss]
        edges = coordinate.attrs.get("grid_edges", [min(rates), max(rates)])
    else:
        best_rates = rates
        edges = coordinate.attrs.get("grid_edges", [])

    rates_at_edge = [rate for rate in best_rates.tolist() if rate in edges]
    if len(set(edges)) < 2 or not rates_at_edge:
        return
    subject = f"the best {rate_key}"
    if side_name is not None:
        subject += f" of {side_name}"
    yield Caveat.from_clauses(
        "grid_edge", f"{subject}, {rates_at_edge[0]}, is at the edge of its grid", "widen the grid"
    )
