"""One table of several runs in one Dataset, although the runs differ in length."""

from collections.abc import Sequence

import numpy as np
import xarray as xr

from workbench.analysis.run_sets.grid import RunLayout
from workbench.utils.array_type import Array

ROW = "row"
STORED = ("steps", "folds", "contributions", "merges", "evals")
COMPUTED = ("efficiency", "staleness", "staleness_by_learner", "usefulness")
TABLES = (*STORED, *COMPUTED)
"""Groups of a tape, and methods of ``tape.wb``."""


def table_of(tape: xr.DataTree, name: str) -> xr.Dataset:
    table: xr.Dataset = tape[name].to_dataset() if name in STORED else getattr(tape.wb, name)()
    return table


def padded(tables: Sequence[xr.Dataset | None], name: str, layout: RunLayout, taken: Sequence[str]) -> xr.Dataset:
    """Return the columns of each run's table along ``row``, with NaN after a run's last row.

    A column whose name is ``taken``, such as ``merge`` by the setting, gets the table's name in front.
    """
    known = [table for table in tables if table is not None]
    dataset = xr.Dataset()
    if not known:
        return dataset
    row_dim = next(column.dims[0] for column in known[0].data_vars.values() if column.dims)
    new_dim = row_dim if row_dim == "learner" else ROW  # a learner's row is its id in every run
    columns = {str(key): column for table in known for key, column in table.variables.items()}
    for key, column in columns.items():
        if column.dims[:1] != (row_dim,) or key == new_dim:
            continue
        arrays = [None if table is None or key not in table.variables else table[key].values for table in tables]
        *runs, empty = _to_one_shape([*arrays, None])
        target = dataset.coords if key in known[0].coords else dataset
        new_name = f"{name}_{key}" if key in taken else key
        target[new_name] = ((*layout.dims, new_dim, *column.dims[1:]), layout.spread(runs, empty), column.attrs)
    own_dims = [dim for dim in dataset.dims if dim not in layout.dims]
    return dataset.assign_coords({dim: np.arange(dataset.sizes[dim]) for dim in own_dims})


def _to_one_shape(arrays: Sequence[Array | None]) -> list[Array]:
    known = [array for array in arrays if array is not None]
    shape = np.max([array.shape for array in known], axis=0)
    dtype = known[0].dtype
    if dtype == np.uint64:  # digests, which a float would round
        empty = np.zeros(shape, dtype)
    elif dtype.kind in "biuf":
        empty = np.full(shape, np.nan)
    else:
        empty = np.full(shape, "", object)
    results = [empty.copy() for _ in arrays]
    for result, array in zip(results, arrays, strict=True):
        if array is not None:
            result[tuple(map(slice, array.shape))] = array
    return results
