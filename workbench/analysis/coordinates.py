"""Coordinates of metrics: those of the tape's tables, on whatever a row of the metric is."""

from collections.abc import Hashable

import numpy as np
import xarray as xr

from workbench.analysis.tables import tables_of, total_before
from workbench.tape.coordinates import ATTRIBUTES, TABLE_COORDINATES
from workbench.tape.labelled import with_row_selection
from workbench.tape.row_numbers import NUMBERED, with_row_numbers
from workbench.tape.step_index import with_step_rows
from workbench.utils.array_type import Array

CONTRIBUTION = NUMBERED["contribution"]
_TABLES = {"merge": "merges", "contribution": "contributions"}
"""Table that has the rows of a dimension."""
_TIMED = ("row", "bin", "gap", "fault")
"""Dimensions whose rows have a time, but no event."""
_EVALUATED = ("loss", "accuracy")
"""Results of an evaluation; its other variables are axes to draw them over."""


def with_coordinates[T](result: T, tape: xr.DataTree) -> T:
    """Give the result of an analysis the coordinates that apply to its rows, and selection by them.

    What the result has already keeps its values. Anything but a Dataset or DataArray is returned unchanged.
    """
    is_old_export = "time_s" not in tape["steps"].variables  # NetCDF files of earlier releases have no coordinates
    if not isinstance(result, xr.Dataset):
        return with_row_selection(result)
    if is_old_export:
        return with_row_selection(with_row_numbers(result, result.dims))  # type: ignore[return-value]
    axes = [name for name in ATTRIBUTES if name in result.data_vars and result[name].ndim == 1]
    if "eval" in result.dims:
        axes = [str(name) for name in result.data_vars if name not in _EVALUATED]
    dataset: xr.Dataset = result.set_coords(axes)
    for dim in result.dims:
        taken = {*dataset.variables, *dataset.dims} - {dim}
        missing = [name for name in ATTRIBUTES if name not in taken]
        dataset = dataset.assign_coords(_coordinates(dataset, dim, tape, missing))
    dataset = with_row_numbers(dataset, result.dims)
    if "step" in dataset.xindexes and "step" not in result.xindexes:
        dataset = with_step_rows(dataset.drop_indexes("step"))
    return with_row_selection(dataset)  # type: ignore[return-value]


def _coordinates(result: xr.Dataset, dim: Hashable, tape: xr.DataTree, names: list[str]) -> dict[str, xr.Variable]:
    """Return those of the named coordinates that the rows along a dimension have."""
    if dim in _TABLES:
        columns = tape[_TABLES[str(dim)]].variables
        rows = result[dim].values if dim in result.coords else slice(None)
        return {name: columns[name][rows] for name in names if name in columns and columns[name].dims == (dim,)}
    if "event" in result.variables and result["event"].dims == (dim,):
        columns = tape["events"].variables
        events = result["event"].values
        names = [name for name in names if dim != "step" or name in TABLE_COORDINATES["steps"]]
        coords = {name: xr.Variable((dim,), columns[name].values[events], columns[name].attrs) for name in names}
        # A merge has no local step, for example.
        return {name: coord for name, coord in coords.items() if not coord.size or (coord.values != -1).any()}
    if dim in _TIMED and (time_s := _time_s(result, tape)) is not None:
        steps = tape["steps"].variables
        tokens = total_before(np.nextafter(time_s, np.inf), steps["time_s"].values, steps["tokens"].values)
        values = {"time_s": time_s, "tokens_processed": tokens}
        return {name: xr.Variable((dim,), values[name], ATTRIBUTES[name]) for name in names if name in values}
    return {}


def _time_s(result: xr.Dataset, tape: xr.DataTree) -> Array | None:
    """Return the time of each row [s]: its own, the opening of a round, the middle of a bin, the start of a gap."""
    if "time_s" in result.variables:
        return result["time_s"].values
    if "opened_s" in result.variables:
        return result["opened_s"].values
    if "opened_ns" in result.variables:
        return tables_of(tape).since_began(result["opened_ns"].values)
    if "start_s" in result.variables:
        return (result["start_s"].values + result.get("end_s", result["start_s"]).values) / 2
    return None
