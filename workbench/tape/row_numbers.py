"""The numbers of merges, events and contributions as an index, so that no selection counts them anew.

Tables align by these numbers, as xarray aligns by any index.
"""

from collections.abc import Hashable, Iterable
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
