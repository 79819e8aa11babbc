"""Tables and tapes that xarray has read from a NetCDF file or a Zarr store, with their selection of rows restored."""

import json
from collections.abc import Mapping
from typing import Any

import xarray as xr

from workbench.tape.labelled import (
    SELECTION,
    RowArray,
    RowDataset,
    RowDatasetView,
    TapeTree,
    as_tape,
    with_row_selection,
)
from workbench.tape.row_numbers import with_row_numbers
from workbench.tape.step_index import with_step_rows

JSON_ATTRIBUTES = "json_attributes"
"""Attribute of a NetCDF export that lists the attributes which are stored as JSON."""


def restore_selection[Data: xr.Dataset | xr.DataArray | xr.DataTree](data: Data) -> Data:
    """Return a plain xarray object, such as a table that was saved and loaded, with the ``sel`` of a tape.

    Parameters
    ----------
    data : xarray.Dataset, xarray.DataArray or xarray.DataTree
        A table, a metric, a column, or the NetCDF export of a tape. It is not changed, and no values are copied.

    Returns
    -------
    xarray.Dataset, xarray.DataArray or xarray.DataTree
        The same values, whose ``sel`` takes any coordinate of the rows, such as ``learner``. An object that selects so
        already is returned as it is.

    Raises
    ------
    TypeError
        ``data`` is no xarray object.

    Notes
    -----
    A file does not say whether a table of steps was selected. Its rows are aligned by position if a local step
    repeats, and otherwise by local step.

    Examples
    --------
    >>> coords = {"step": [1, 1, 2, 2], "learner": ("step", [0, 1, 0, 1])}
    >>> loss = xr.DataArray([5.0, 5.5, 4.0, 4.5], coords, "step")
    >>> restore_selection(loss).sel(learner=1, step=slice(2, 9)).values.tolist()
    [4.5]
    """
    restored: Any
    if isinstance(data, RowArray | RowDataset | RowDatasetView | TapeTree):
        restored = data
    elif isinstance(data, xr.DataTree):
        restored = _restore_tree(data)
    elif isinstance(data, xr.Dataset | xr.DataArray):
        restored = _restore_table(data)
    else:
        raise TypeError(f"{data!r:.60} is no Dataset, DataArray or DataTree; open a file with xarray first")
    return restored


def decode_export(tree: xr.DataTree) -> xr.DataTree:
    """Return a NetCDF export that plain xarray has opened as the tape that it was; any other tree as it is."""
    return _restore_tree(tree) if JSON_ATTRIBUTES in tree.attrs else tree


def _restore_table(saved: Any) -> Any:
    table = saved.copy(deep=False)
    if "step" in table.dims and "step" in table.xindexes and not table.indexes["step"].is_unique:
        table = table.drop_indexes("step")
    table = with_step_rows(table)
    table.attrs = _decode_attributes(table.attrs)
    table.set_close(saved.close)
    return with_row_selection(table)


def _restore_tree(saved: xr.DataTree) -> xr.DataTree:
    tree = saved.copy()
    for node in tree.subtree:
        if "step" in node.xindexes and SELECTION not in tree.attrs:
            node.dataset = node.to_dataset().drop_indexes("step")  # a tape gives its own index on access
        if SELECTION not in tree.attrs:
            node.dataset = with_row_numbers(xr.DataTree.to_dataset(node), node.dims)
        node.attrs = _decode_attributes(node.attrs)
    tree.set_close(saved.close)
    return as_tape(tree)


def _decode_attributes(attrs: Mapping[Any, Any]) -> dict[Any, Any]:
    decoded = dict(attrs)
    for name in json.loads(decoded.pop(JSON_ATTRIBUTES, "[]")):
        decoded[name] = json.loads(decoded[name])
    return decoded
