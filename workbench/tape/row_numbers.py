"""The numbers of merges, events and contributions as an index, so that no selection counts them anew.

Tables align by these numbers. The exception is arithmetic between two slices by position, as in
``norm[1:] - norm[:-1]``, which would be zero then.
"""

from collections.abc import Hashable, Iterable, Mapping
from typing import Any

import numpy as np
import pandas as pd
import xarray as xr

NUMBERED = {
    "merge": "number of the merge, from 0",
    "event": "number of the event on the tape",
    "contribution": "row of /contributions",
}
"""Dimensions whose positions are numbers that other tables, commands and pages refer to, with their long names."""
_IS_SLICE = "is_slice_by_position"
"""Key in the encoding of such a coordinate."""


def number_rows(dim: str, count: int) -> xr.Coordinates:
    """Return the numbers of all rows along one of `NUMBERED`; they take no memory."""
    attrs = {"units": "1", "long_name": NUMBERED[dim]}
    return xr.Coordinates({dim: xr.Variable(dim, pd.RangeIndex(count), attrs)})


def with_row_numbers(table: xr.Dataset, dims: Iterable[Hashable]) -> xr.Dataset:
    """Number the rows of a whole table along those of the dimensions that are `NUMBERED`, and have no labels yet."""
    for dim in dims:
        if dim in NUMBERED and dim not in table.variables:
            table = table.assign_coords(number_rows(str(dim), table.sizes[dim]))
    return table


def has_row_numbers(data: xr.Dataset | xr.DataArray, dim: Hashable) -> bool:
    """Return whether a dimension is indexed by the numbers of rows. That of a sweep over ``merge`` has rules."""
    return dim in NUMBERED and dim in data.dims and dim in data.xindexes and data.coords.dtypes[dim].kind == "i"


def count_from_end(numbers: np.ndarray[Any, Any], label: Any) -> Any:
    """Replace negative labels by the numbers that they count from the highest, as `why` does.

    A table that was grouped by ``merge`` has the label -1 itself, for the rows without a merge; it is looked up.

    >>> count_from_end(np.arange(5), -1).item(), count_from_end(np.arange(5), slice(-2, None)).start.item()
    (4, 3)
    """
    if isinstance(label, slice):
        return slice(count_from_end(numbers, label.start), count_from_end(numbers, label.stop), label.step)
    if isinstance(label, xr.DataArray | xr.Variable):  # a column of a table, in which -1 means none
        return label
    labels = np.asarray(label)
    if labels.dtype.kind != "i" or not (labels < 0).any():
        return label
    ascending = np.unique(numbers)
    if labels.min() < -len(ascending) or ascending[0] < 0:
        return label
    return np.where(labels < 0, ascending[np.minimum(labels, -1)], labels)


def note_slices[Data: (xr.Dataset, xr.DataArray)](selected: Data, positions: Mapping[Any, Any]) -> Data:
    """Note on the result of ``isel`` which of its numbered dimensions were cut by a slice."""
    for dim, position in positions.items():
        is_slice = isinstance(position, slice)
        if has_row_numbers(selected, dim) and is_slice != _is_slice(selected, dim):
            numbers = selected.coords.variables[dim].copy(deep=False)  # the whole table may share the variable
            numbers.encoding = {_IS_SLICE: True} if is_slice else {}
            variables = selected._variables if isinstance(selected, xr.Dataset) else selected._coords
            variables[dim] = numbers
    return selected


def align_slices(first: Any, other: Any) -> Any:
    """Return an operand with the numbers of the first one, where both are slices by position of the same length."""
    for dim in NUMBERED:
        if _is_slice(first, dim) and _is_slice(other, dim) and first.sizes[dim] == other.sizes[dim]:
            other = other.assign_coords({dim: first.coords.variables[dim]})
    return other


def _is_slice(data: Any, dim: str) -> bool:
    if not isinstance(data, xr.Dataset | xr.DataArray) or not has_row_numbers(data, dim):
        return False
    return _IS_SLICE in data.coords.variables[dim].encoding
