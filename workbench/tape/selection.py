"""Selection of rows by the values of columns, which may repeat and need not be sorted.

A pandas index refuses lists for repeated labels and slices for unsorted ones, and xarray takes one index for a
dimension in a call. Rows of a tape need all three.
"""

from collections.abc import Hashable, Iterable, Mapping
from typing import Any

import numpy as np
import pandas as pd
import xarray as xr

from workbench.tape.row_numbers import NUMBERED, count_from_end, has_row_numbers, with_row_numbers
from workbench.tape.step_index import aligned_by_step
from workbench.utils.array_type import Array
from workbench.utils.scalars import plain_scalar

type Indexers = Mapping[Any, Any]

_IDS = ("learner", "fragment")
_OPTIONAL = (*_IDS, "step", "round", "merge")
"""Columns in which -1 means that a row has none. No slice includes such a row."""
_COUNTED = (*_IDS, "round", *NUMBERED)
"""Labels that name something, so that a range in which there is none is a mistake."""


def choose_indexers(positional: Indexers | None, keywords: Indexers, method_name: str) -> Indexers:
    """Return the indexers that a method got as a mapping or as keywords; like xarray, refuse both at once."""
    if positional is None:
        return keywords
    if not hasattr(positional, "keys"):
        raise ValueError(f"{method_name} takes a mapping or keywords, such as {method_name}(merge=0)")
    if len(positional) and keywords:
        raise ValueError(f"{method_name} takes a mapping or keywords, but not both")
    return keywords or positional


def with_counted_labels(table: xr.Dataset, indexers: Indexers) -> Indexers:
    """Return indexers in which negative numbers of merges, events and contributions are counted from the end."""
    numbered = [dim for dim in indexers if has_row_numbers(table, dim)]
    return {**indexers, **{dim: count_from_end(table.variables[dim].values, indexers[dim]) for dim in numbered}}


def selects_rows(table: xr.Dataset, name: Hashable, label: Any) -> bool:
    """Return whether a label is looked up in a column, and not by xarray in an index."""
    if name not in table.variables or table.variables[name].ndim != 1:
        return False
    if isinstance(label, xr.DataArray | xr.Variable) and label.ndim:  # pointwise selection
        return False
    if name not in table.xindexes:
        return True
    if has_row_numbers(table, name):  # after ``sortby`` an index would take the rows between the ends of a slice
        return not isinstance(label, slice) or label.step is None
    return name == "step" and name in table.dims and table.variables[name].dtype.kind == "i"


def check_labels(name: Hashable, label: Any, columns: Iterable[xr.Variable]) -> None:
    """Raise `KeyError` for a scalar, or an item of a list, that none of the columns holds."""
    if isinstance(label, slice):
        return
    missing = np.atleast_1d(label)
    if _is_mask(np.asarray(label)):
        return
    for column in columns:
        missing = missing[~np.isin(missing, column.values)]
        if not missing.size:
            return
    if missing.size:
        is_exact = name in (*_IDS, *NUMBERED) or missing.dtype.kind not in "iuf"
        hint = "" if is_exact else "; give a slice, or method='nearest'"
        raise KeyError(f"no row has {name} = {', '.join(map(repr, missing.tolist()))}{hint}")


def row_masks(table: xr.Dataset, indexers: Indexers, method: str | None, tolerance: Any) -> dict[Hashable, Array]:
    """Return which positions match all labels, by dimension, as booleans.

    A label is a scalar, a list, a slice with both ends included, or a mask. ``method`` and ``tolerance`` are those of
    `xarray.Dataset.sel`. They apply among the rows of the chosen learners and fragments.
    """
    masks: dict[Hashable, Array] = {}
    for name in sorted(indexers, key=lambda name: name not in _IDS):
        column = table.variables[name]
        label = indexers[name]
        values = column.values
        mask = masks.setdefault(column.dims[0], np.ones(len(values), bool))
        if isinstance(label, slice):
            mask &= _between(name, values, label)
        elif _is_mask(np.asarray(label)):
            mask &= np.asarray(label)
        elif is_inexact(name, method):
            candidates = values[mask & _between(name, values, slice(None))]
            mask &= np.isin(values, _nearest(candidates, label, method, tolerance))
        else:
            mask &= np.isin(values, np.asarray(label))
    return masks


def is_inexact(name: Hashable, method: str | None) -> bool:
    """Return whether ``method`` applies to a column: no learner is the nearest to another."""
    return method is not None and name not in _IDS


def is_scalar(label: Any) -> bool:
    return not isinstance(label, slice) and np.ndim(label) == 0


def _is_mask(labels: Array) -> bool:
    return labels.ndim == 1 and labels.dtype == bool


def _between(name: Hashable, values: Array, label: slice) -> Array:
    if label.step is not None:
        raise ValueError(f"{name} = {label} has a step; select a range or a list, and thin the rows with isel")
    mask = values >= 0 if name in _OPTIONAL else ~pd.isna(values)
    if label.start is not None:
        mask &= values >= np.asarray(label.start)
    if label.stop is not None:
        mask &= values <= np.asarray(label.stop)
    return mask


def _nearest(values: Array, label: Any, method: str | None, tolerance: Any) -> Array:
    """Return the values that stand for inexact labels."""
    distinct = np.unique(values)
    positions = pd.Index(distinct).get_indexer(np.atleast_1d(label), method=method, tolerance=tolerance)
    return distinct[positions[positions >= 0]]


def select(table: xr.Dataset, indexers: Indexers, method: str | None, tolerance: Any, drop: bool) -> xr.Dataset:
    """Select in one table: rows by any of its columns, and all else as `xarray.Dataset.sel` does.

    As in xarray, a scalar takes the dimension away if its column has no value twice, and a list keeps its order then.
    """
    table = with_row_numbers(table, indexers.keys() & table.sizes.keys())
    indexers = with_counted_labels(table, indexers)
    by_column = {name: label for name, label in indexers.items() if selects_rows(table, name, label)}
    for name, label in by_column.items():
        if not is_inexact(name, method):
            check_labels(name, label, [table.variables[name]])
            _check_range(name, label, table.variables[name])
    masks = row_masks(table, by_column, method, tolerance)
    if method is None:
        _check_combination(by_column, masks, table)
    positions: dict[Hashable, Any] = {dim: np.flatnonzero(mask) for dim, mask in masks.items()}
    if len(by_column) == 1:
        [(name, label)] = by_column.items()
        positions |= _unique_positions(name, table.variables[name], label, method, tolerance)
    # xarray goes first: it takes the labels of a dimension without an index as positions in the whole table.
    others = {name: label for name, label in indexers.items() if name not in by_column}
    if clashing := [name for name in others if name in positions]:
        raise ValueError(f"{clashing[0]} and a column along it are both given; select by one, then by the other")
    if others:
        table = _select_in_indexes(table, others, method, tolerance, drop)
    selected = aligned_by_step(with_row_numbers(table, positions).isel(positions, drop=drop))
    return without_constants(selected, by_column) if drop else selected


def check_rows(table: xr.Dataset, indexers: Indexers) -> None:
    """Raise `KeyError` if exact labels leave no row of one table, for the reasons that `select` does."""
    by_column = {name: label for name, label in indexers.items() if table.variables[name].ndim == 1}
    for name, label in by_column.items():
        _check_range(name, label, table.variables[name])
    _check_combination(by_column, row_masks(table, by_column, None, None), table)


def _check_range(name: Hashable, label: Any, column: xr.Variable) -> None:
    """Raise `KeyError` for a slice of ids or numbers whose two ends lie on one side of all that there are."""
    if name not in _COUNTED or not isinstance(label, slice) or label.start is None or label.stop is None:
        return
    values = column.values
    if values.dtype.kind != "i" or not values.size:
        return
    start, stop = plain_scalar(label.start), plain_scalar(label.stop)
    lowest, highest = max(values.min(), 0), values.max()
    if start <= stop and (start > highest or stop < lowest):
        raise KeyError(f"no row has {name} from {start} to {stop}; the table has {lowest} to {highest}")


def _check_combination(indexers: Indexers, masks: Mapping[Hashable, Array], table: xr.Dataset) -> None:
    """Raise `KeyError` if rows have each of some scalars, but no row has them all."""
    for dim, mask in masks.items():
        labels = {name: label for name, label in indexers.items() if table.variables[name].dims == (dim,)}
        if not mask.any() and all(map(is_scalar, labels.values())):
            wanted = " and ".join(f"{name} = {plain_scalar(label)!r}" for name, label in labels.items())
            raise KeyError(f"no row has {wanted}")


def _select_in_indexes(
    table: xr.Dataset, indexers: Indexers, method: str | None, tolerance: Any, drop: bool
) -> xr.Dataset:
    """Select as `xarray.Dataset.sel`, whose error does not say which label is missing."""
    for name in indexers.keys() & table.variables.keys():
        _check_range(name, indexers[name], table.variables[name])
    try:
        return xr.Dataset.sel(table, indexers, method=method, tolerance=tolerance, drop=drop)
    except KeyError as error:
        if method is not None:
            raise
        failure = error
    for name in indexers.keys() & table.xindexes.keys():
        check_labels(name, indexers[name], [table.variables[name]])
    raise failure


def _unique_positions(
    name: Hashable, column: xr.Variable, label: Any, method: str | None, tolerance: Any
) -> dict[Hashable, Any]:
    """Return the positions that an ordinary index would give; none if the column cannot be one."""
    if isinstance(label, slice) or _is_mask(np.asarray(label)):
        return {}
    index = pd.Index(column.values)
    method = method if is_inexact(name, method) else None
    if not index.is_unique or (method and not index.is_monotonic_increasing):
        return {}
    positions = index.get_indexer(np.atleast_1d(label), method=method, tolerance=tolerance if method else None)
    if (positions < 0).any():
        raise KeyError(f"no row has {name} near {label!r}")
    return {column.dims[0]: int(positions[0]) if is_scalar(label) else positions}


def without_constants(table: xr.Dataset, indexers: Indexers) -> xr.Dataset:
    """Drop the coordinates that were selected by a scalar."""
    return table.drop_vars([name for name, label in indexers.items() if is_scalar(label) and name in table.coords])
