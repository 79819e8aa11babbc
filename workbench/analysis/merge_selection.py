"""Which merges a caller means by a number, a list, a slice, a mask or a selection from a table."""

from typing import Any

import numpy as np
import pandas as pd
import xarray as xr

from workbench.tape import TapeError
from workbench.tape.causality.index import as_integer


def read_merges(selection: Any, count: int) -> Any:
    """Return one merge as it was given, or several as a list; `merge_round` checks each.

    Parameters
    ----------
    selection
        A number; a list, range or array of numbers; a slice, which includes both ends; a mask along the merges; or a
        Dataset, DataArray, DataFrame or Series that has ``merge`` as a coordinate, a column or its index.
    count : int
        Number of merges on the tape.
    """
    if isinstance(getattr(selection, "__self__", None), xr.Dataset | pd.DataFrame):
        raise TapeError('table.merge is a method of xarray and pandas; give the table itself, or table["merge"]')
    if isinstance(selection, slice):
        return _read_slice(selection, count)
    if isinstance(selection, xr.DataTree):
        selection = selection.to_dataset()
    if isinstance(selection, xr.Dataset | xr.DataArray):
        labels = _read_xarray_labels(selection)
        return labels if not labels.ndim else _list_distinct(labels.values)
    if isinstance(selection, pd.MultiIndex):
        selection = selection.to_frame()
    if isinstance(selection, pd.DataFrame | pd.Series):
        return _list_distinct(_read_pandas_labels(selection))
    if isinstance(selection, list | tuple | range | np.ndarray | pd.Index) and np.ndim(selection):
        return _read_sequence(selection, count)
    return selection


def _read_slice(selection: slice, count: int) -> list[int]:
    step = 1 if selection.step is None else as_integer(selection.step, "step")
    if step < 1:
        raise TapeError(f"a slice of merges has the step {step}; allowed: 1 or more")
    start = 0 if selection.start is None else as_integer(selection.start, "merge")
    stop = -1 if selection.stop is None else as_integer(selection.stop, "merge")
    first, last = (end + count if end < 0 else end for end in (start, stop))
    if first >= count:
        return [first]  # its error names the merge
    return list(range(max(first, 0), min(last + 1, count), step))


def _read_xarray_labels(data: xr.Dataset | xr.DataArray) -> xr.DataArray:
    if isinstance(data, xr.Dataset):
        if "merge" not in data.variables:
            raise TapeError(f"this table names no merges; it has {', '.join(map(str, data.variables))}")
        return data["merge"]
    if data.name == "merge" and data.dtype != bool:
        return data
    if "merge" not in data.coords:
        if data.name is None or not data.ndim:  # such as the result of ``argmax``
            return data
        raise TapeError(f"{data.name!r} has no coordinate merge; to give its values as merges, use .values")
    if data.dtype != bool or not data.ndim:
        return data["merge"]
    labels = data["merge"].broadcast_like(data).transpose(*data.dims)
    return xr.DataArray(labels.values[data.values])


def _read_pandas_labels(data: pd.DataFrame | pd.Series) -> np.ndarray[Any, Any]:
    if isinstance(data, pd.Series) and data.name == "merge" and data.dtype != bool:
        return data.to_numpy()
    if isinstance(data, pd.DataFrame) and "merge" in data.columns:
        return data["merge"].to_numpy()
    if "merge" not in data.index.names:
        raise TapeError("this table names no merges: neither its index nor a column is called merge")
    labels = data.index.get_level_values("merge").to_numpy()
    is_mask = isinstance(data, pd.Series) and data.dtype == bool
    return labels[data.to_numpy()] if is_mask else labels


def _list_distinct(labels: np.ndarray[Any, Any]) -> list[Any]:
    """Return the labels of a table in its order. A row has none if it holds -1, or NaN after ``where``."""
    if labels.dtype.kind not in "iuf":
        raise TapeError(f"merge {labels.ravel().tolist()!r:.60}; allowed: numbers of merges")
    return list(pd.unique(labels[labels >= 0]))


def _read_sequence(values: Any, count: int) -> list[Any]:
    array = np.asarray(values)
    if array.dtype != bool:
        return list(values)
    if array.shape != (count,):
        raise TapeError(f"a mask of shape {array.shape} does not fit the {count} merges of the tape")
    return np.flatnonzero(array).tolist()
