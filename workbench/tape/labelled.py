"""The xarray types of a tape and of its metrics, whose ``sel`` takes rows by their coordinates.

They are subclasses because nothing less will do. `xarray.DataTree.sel` knows only dimensions. A custom index would
serve the tables, but ``to_dataframe`` leaves indexed coordinates out, and they do not survive ``concat`` or ``where``
unless the index does it all. Here the coordinates stay plain, so every other method is xarray's own.
"""

import sys
from collections.abc import Callable, Hashable, Mapping
from functools import wraps
from typing import Any, Self

import numpy as np
import pandas as pd
import xarray as xr
from xarray.core.datatree import DatasetView
from xarray.plot.accessor import DataArrayPlotAccessor

from workbench import display
from workbench.tape import selection
from workbench.tape.coordinates import ATTRIBUTES
from workbench.tape.own_names import OwnName
from workbench.tape.row_numbers import NUMBERED, with_row_numbers
from workbench.tape.schema import FORMAT_NAME
from workbench.tape.step_index import aligned_by_step, has_step_rows, with_step_rows

SELECTION = "selection"
"""Attribute of a tape from which rows were selected; it holds the selections as text."""
_VALUES = "<values>"


class _RowPlots(DataArrayPlotAccessor):
    """Plots of a column. For one dimension xarray ignores ``hue``, and draws one line through all rows."""

    __slots__ = ()

    def __call__(self, **kwargs: Any) -> Any:
        if self._splits(kwargs.get("hue")):
            return self.line(**kwargs)
        return super().__call__(**kwargs)

    def line(self, *args: Any, **kwargs: Any) -> Any:
        """Draw a line, or one for each value of the coordinate ``hue``; see `xarray.plot.line`."""
        if not self._splits(kwargs.get("hue")):
            return super().line(*args, **kwargs)
        if kwargs.get("y") is None:
            kwargs["x"] = kwargs.get("x") or self._da.dims[0]
        along = kwargs.get("x") or kwargs["y"]
        return _side_by_side(self._da, kwargs["hue"], along).plot.line(*args, **kwargs)

    def _splits(self, hue: Hashable | None) -> bool:
        if hue is None or self._da.ndim != 1:
            return False
        if hue not in self._da.coords:
            coordinates = ", ".join(map(str, self._da.coords))
            raise ValueError(f"hue = {hue!r} is no coordinate; there are {coordinates}, and set_coords adds a column")
        return self._da.size > 0 and self._da[hue].ndim == 1


def _side_by_side(column: xr.DataArray, hue: Hashable, along: Hashable) -> xr.DataArray:
    """Return the rows of each value of ``hue`` in their order, (point, hue), padded with NaN."""
    labels, group, counts = np.unique(column[hue].values, return_inverse=True, return_counts=True)
    point = np.empty(len(group), np.int64)
    point[np.argsort(group, kind="stable")] = np.concatenate([np.arange(count) for count in counts])

    def padded(source: xr.DataArray) -> xr.Variable:
        values = np.full((counts.max(), len(labels)), np.nan)
        values[point, group] = source.values
        return xr.Variable(("point", hue), values, source.attrs)

    coords = {hue: xr.Variable((hue,), labels, column[hue].attrs), along: padded(column[along])}
    return xr.DataArray(padded(column), coords, name=column.name)


def _keeping_type(method: Callable[..., Any]) -> Any:
    """Wrap a method of xarray that returns its base class, which ignores ``hue``, or selects in some tables only."""

    def retyped(result: Any) -> Any:
        if isinstance(result, tuple):
            return tuple(map(retyped, result))
        return as_tape(result) if isinstance(result, xr.DataTree) else with_row_selection(result)

    @wraps(method)
    def wrapper(*args: Any, **kwargs: Any) -> Any:
        return retyped(method(*args, **kwargs))

    return wrapper


def _numbering_steps(method: Callable[..., Any]) -> Any:
    """Wrap a conversion to pandas, so that rows of /steps are numbered: ``loc`` and assignment need unique labels."""

    @wraps(method)
    def wrapper(data: xr.Dataset | xr.DataArray, *args: Any, **kwargs: Any) -> Any:
        converted = method(data, *args, **kwargs)
        if not has_step_rows(data) or converted.index.name != "step":
            return converted
        numbered = converted.reset_index(drop=isinstance(converted, pd.Series) or "step" in converted.columns)
        return numbered.rename_axis("row")

    return wrapper


class _HoloViewsTable:
    """Registers `workbench.views.table_interface` when HoloViews first gets a table of contributions."""

    __slots__ = ()

    @property
    def interface(self) -> None:
        """None. HoloViews reads this before it chooses an interface, whichever library was imported first."""
        if "holoviews.core.data" in sys.modules and is_contribution_table(self):
            display.register_table_interface()


def is_contribution_table(table: Any) -> bool:
    """Return whether this is one of our Datasets or DataArrays, with a row for each contribution."""
    is_ours = isinstance(table, RowArray | RowDataset | RowDatasetView)
    return is_ours and tuple(table.dims) == ("contribution",)


class RowArray(OwnName, xr.DataArray, _HoloViewsTable):
    """DataArray of a tape or a metric. It selects as `RowDataset` does, and ``plot(hue=…)`` takes any coordinate."""

    __slots__ = ()
    astype = _keeping_type(xr.DataArray.astype)
    clip = _keeping_type(xr.DataArray.clip)
    fillna = _keeping_type(xr.DataArray.fillna)
    isnull = _keeping_type(xr.DataArray.isnull)
    notnull = _keeping_type(xr.DataArray.notnull)
    where = _keeping_type(xr.DataArray.where)
    to_dataframe = _numbering_steps(xr.DataArray.to_dataframe)
    to_pandas = _numbering_steps(xr.DataArray.to_pandas)
    to_series = _numbering_steps(xr.DataArray.to_series)

    def __array_ufunc__(self, ufunc: Any, method: str, *inputs: Any, **kwargs: Any) -> Any:  # type: ignore[override]
        return _keeping_type(super().__array_ufunc__)(ufunc, method, *inputs, **kwargs)

    def argsort(self, *args: Any, **kwargs: Any) -> Self:
        """Return the positions that would sort the values, without the numbers of rows, which would not fit them."""
        return super().argsort(*args, **kwargs).drop_vars(list(NUMBERED), errors="ignore")

    def sel(
        self,
        indexers: Mapping[Any, Any] | None = None,
        method: str | None = None,
        tolerance: Any = None,
        drop: bool = False,
        **labels: Any,
    ) -> Self:
        """Select by labels; see `RowDataset.sel`."""
        indexers = selection.choose_indexers(indexers, labels, "sel")
        selected = selection.select(self.to_dataset(name=_VALUES), indexers, method, tolerance, drop)[_VALUES]
        selected.name = self.name
        return _as(type(self), selected)

    @property
    def plot(self) -> _RowPlots:  # type: ignore[override]
        """Plots, as `xarray.DataArray.plot`."""
        return _RowPlots(self)


class RowDataset(OwnName, xr.Dataset, _HoloViewsTable):
    """Dataset of a tape or a metric, whose rows are selected by the values of their columns."""

    __slots__ = ()
    astype = _keeping_type(xr.Dataset.astype)
    clip = _keeping_type(xr.Dataset.clip)
    fillna = _keeping_type(xr.Dataset.fillna)
    where = _keeping_type(xr.Dataset.where)
    to_dataframe = _numbering_steps(xr.Dataset.to_dataframe)

    def sel(
        self,
        indexers: Mapping[Any, Any] | None = None,
        method: str | None = None,
        tolerance: Any = None,
        drop: bool = False,
        **labels: Any,
    ) -> Self:
        """Select by labels, as `xarray.Dataset.sel`, in any columns at once; they may repeat and be unsorted.

        A label is a scalar, a list, or a slice that includes both ends. Along ``merge``, ``event`` and
        ``contribution``, a negative number counts from the end.

        Raises
        ------
        KeyError
            No row has a scalar, or an item of a list, or all scalars at once; or a slice of ids or numbers lies beyond
            the table.
        """
        indexers = selection.choose_indexers(indexers, labels, "sel")
        return selection.select(self, indexers, method, tolerance, drop)  # type: ignore[return-value]

    def __getitem__(self, key: Any) -> Any:
        return with_row_selection(super().__getitem__(key))


class RowDatasetView(OwnName, DatasetView, _HoloViewsTable):
    """`RowDataset` that is part of a tree, and so cannot be changed."""

    __slots__ = ()
    sel = RowDataset.sel
    astype = RowDataset.astype
    clip = RowDataset.clip
    fillna = RowDataset.fillna
    where = RowDataset.where
    to_dataframe = RowDataset.to_dataframe

    def __reduce__(self) -> tuple[Any, ...]:
        return with_row_selection, (_as(xr.Dataset, self.copy(deep=False)),)  # without its tree, it may be changed

    def __getitem__(self, key: Any) -> Any:
        return with_row_selection(super().__getitem__(key))

    @classmethod
    def _construct_direct(cls, *args: Any, **kwargs: Any) -> Any:
        return RowDataset._construct_direct(*args, **kwargs)  # xarray makes every result of a view with this


def _as[T](subclass: type[T], data: Any) -> T:
    """Turn an object that nobody else holds into one of a subclass without further slots; nothing is copied."""
    data.__class__ = subclass
    return data


def with_row_selection[T](data: T) -> T:
    """Turn a new Dataset or DataArray into a `RowDataset` or `RowArray`, in place; return other values unchanged.

    Stored pickles call this function by its name.
    """
    subclass = {xr.Dataset: RowDataset, xr.DataArray: RowArray, DatasetView: RowDatasetView}.get(type(data))
    return data if subclass is None else _as(subclass, data)


class TapeTree(OwnName, xr.DataTree):  # type: ignore[misc]  # DataTree itself narrows its base's __repr__
    """DataTree of a tape, or of one of its tables. A selection applies to every table that has the coordinate."""

    __slots__ = ()
    filter = _keeping_type(xr.DataTree.filter)
    map_over_datasets = _keeping_type(xr.DataTree.map_over_datasets)
    match = _keeping_type(xr.DataTree.match)
    prune = _keeping_type(xr.DataTree.prune)
    _binary_op = _keeping_type(xr.DataTree._binary_op)

    @property
    def dataset(self) -> DatasetView:
        """The table of this node, read-only."""
        view = super().dataset
        indexed = with_step_rows(view)
        if indexed is not view:
            view = xr.DataTree(indexed).dataset
        return with_row_selection(view)

    @dataset.setter
    def dataset(self, data: xr.Dataset | None = None) -> None:
        xr.DataTree.dataset.fset(self, data)  # type: ignore[attr-defined]

    ds = dataset  # type: ignore[override]  # mypy takes the getter's type for the alias's setter

    def to_dataset(self, *args: Any, **kwargs: Any) -> xr.Dataset:
        """Return the table of this node; see `xarray.DataTree.to_dataset`."""
        return with_row_selection(with_step_rows(super().to_dataset(*args, **kwargs)))

    def sel(
        self,
        indexers: Mapping[Any, Any] | None = None,
        method: str | None = None,
        tolerance: Any = None,
        drop: bool = False,
        **labels: Any,
    ) -> Self:
        """Select in every table that has the coordinate; see `RowDataset.sel`.

        Tables keep their rows as a dimension. In a whole tape they may be empty. The result has no ``wb``: rows refer
        to rows of other tables, which may be gone.

        Raises
        ------
        KeyError
            No table has a label, or a name is no coordinate of all tables that have it.
        """
        indexers = selection.choose_indexers(indexers, labels, "sel")
        tables = {path: xr.DataTree.to_dataset(node, inherit=False) for path, node in self.subtree_with_keys}
        if self.is_leaf:
            indexers = selection.with_counted_labels(xr.DataTree.to_dataset(self), indexers)
        if self.is_leaf and not all(name in self.variables for name in indexers):
            return type(self)(self.to_dataset().sel(indexers, method, tolerance, drop), name=self.name)
        for name, label in indexers.items():
            if not self.is_leaf:
                _check_coordinate(name, tables)
            if not selection.is_inexact(name, method):
                selection.check_labels(name, label, (t.variables[name] for t in tables.values() if name in t.variables))
        if self.is_leaf and method is None:
            selection.check_rows(xr.DataTree.to_dataset(self), indexers)
        selected = {path: _select(table, indexers, method, tolerance, drop) for path, table in tables.items()}
        return self._marked(as_tape(xr.DataTree.from_dict(selected, name=self.name)), indexers)

    def isel(
        self, indexers: Mapping[Any, Any] | None = None, drop: bool = False, missing_dims: Any = "raise", **rows: Any
    ) -> Self:
        """Select by position along dimensions; see `xarray.DataTree.isel`.

        Raises
        ------
        KeyError
            For ``learner`` and ``fragment``, which are an axis of some tables; the others would stay whole.
        """
        indexers = selection.choose_indexers(indexers, rows, "isel")
        for name in {"learner", "fragment"} & indexers.keys():
            if any(name in node.coords and name not in node.dims for node in self.subtree):
                raise KeyError(f"{name} is no dimension in some tables, so it has no position; type sel({name}=...)")
        return self._marked(super().isel(indexers, drop=drop, missing_dims=missing_dims), indexers)

    def _marked(self, selected: Any, indexers: Mapping[Any, Any]) -> Self:
        """Note a selection on its result, so that nobody analyses that as a whole run."""
        if indexers and self.attrs.get("format") == FORMAT_NAME:
            texts = [self.attrs.get(SELECTION), *(f"{name}={label!r:.60}" for name, label in indexers.items())]
            selected.attrs = {**self.attrs, SELECTION: ", ".join(filter(None, texts))}
        return selected


def as_tape(tree: xr.DataTree) -> TapeTree:
    """Turn a new tree into a `TapeTree`, in place."""
    for node in tree.subtree:
        _as(TapeTree, node)
    return _as(TapeTree, tree)


def _check_coordinate(name: Hashable, tables: Mapping[str, xr.Dataset]) -> None:
    """Refuse a name that is no coordinate, or that does not mean the same in all tables."""
    having = {path: table for path, table in tables.items() if name in table.variables or name in table.dims}
    if having and all(name in table.coords for table in having.values()):
        return
    message = f"{name!r} is no coordinate of the whole tape, which has {', '.join(ATTRIBUTES)}"
    if having:
        message += f"; or select in one of {', '.join(having)}, as in tape[{next(iter(having))!r}].sel({name}=...)"
    raise KeyError(message)


def _select(table: xr.Dataset, indexers: Mapping[Any, Any], method: Any, tolerance: Any, drop: bool) -> xr.Dataset:
    """Select in one table of a tree by the labels that apply to it."""
    own = {name: label for name, label in indexers.items() if name in table.variables}
    if constant := [name for name in own if not table.variables[name].ndim]:
        raise KeyError(f"one {constant[0]} was selected before; select from the whole tape")
    masks = selection.row_masks(table, own, method, tolerance)
    positions: dict[Hashable, Any] = {dim: np.flatnonzero(mask) for dim, mask in masks.items()}
    for axis in {"learner", "fragment"} & own.keys() & positions.keys():
        if selection.is_scalar(own[axis]) and len(positions[axis]):
            positions[axis] = int(positions[axis][0])
    selected = aligned_by_step(with_row_numbers(table, positions).isel(positions))
    return selection.without_constants(selected, own) if drop else selected
