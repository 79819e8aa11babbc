"""Coordinates of the tables of a tape: learner, fragment, step, round, time and tokens.

They are stored columns, or derived from those when first looked at. So the stored tape does not change, and opening
it reads no column.
"""

from collections.abc import Mapping
from functools import cached_property
from typing import Any

import numpy as np
import xarray as xr
from xarray.backends import BackendArray
from xarray.core import indexing

from workbench.protocol.records import FIRST_LEARNER
from workbench.tape.row_numbers import NUMBERED, number_rows
from workbench.tape.schema import GROUPS, MERGED
from workbench.tape.store.to_records import find_origin_ns
from workbench.utils.array_type import Array

type TableVariables = Mapping[str, Mapping[str, xr.Variable]]
"""Stored variables by table and name."""

ATTRIBUTES: dict[str, dict[str, str]] = {
    "learner": {"units": "1", "long_name": "learner id"},
    "fragment": {"units": "1", "long_name": "fragment p"},
    "step": {"units": "1", "long_name": "local step n"},
    "round": {"units": "1", "long_name": "round t"},
    "time_s": {"units": "s", "long_name": "time from the start of training"},
    "tokens_processed": {"units": "1", "long_name": "tokens processed by all learners so far"},
}
"""The coordinates, with the attributes of those that are derived."""
DERIVED_VARIABLES = {"contributions": {"staleness": {"units": "1", "long_name": "staleness if merged [versions]"}}}
"""Data variables that are derived in the same way, by table, with their attributes."""
_DTYPES = {"learner": np.int32, "fragment": np.int32, "time_s": np.float64, "staleness": np.float64}
_PROGRESS = ("time_s", "tokens_processed")

TABLE_COORDINATES: dict[str, tuple[str, ...]] = {
    "processes": ("learner",),
    "incarnations": ("learner", *_PROGRESS),
    "events": ("learner", "fragment", "step", "round", *_PROGRESS),
    "steps": ("learner", "step", *_PROGRESS),
    "folds": ("learner", "fragment", "step", "round", *_PROGRESS),
    "contributions": ("learner", "fragment", "step", "round", *_PROGRESS),
    "merges": ("fragment", "round", *_PROGRESS),
    "settings": _PROGRESS,
    "evals": _PROGRESS,
    "snapshots": ("learner", "step", *_PROGRESS),
    "details": ("learner", "fragment", "step", "round", *_PROGRESS),
    "inputs": ("learner", *_PROGRESS),
}
"""Coordinates along the rows of each table."""
TIME_COLUMNS = {"steps": "end_ns", "incarnations": "start_ns"}
"""Column behind ``time_s``; other tables have ``time_ns``, or take the time of their event."""
_AXES = {"merges": "learner", "evals": "fragment", "snapshots": "fragment"}
"""Second dimension of a table, whose positions are ids."""


def with_coordinates(stored: TableVariables, attrs: Mapping[str, Mapping[str, Any]]) -> dict[str, xr.Dataset]:
    """Return the tables of a tape with their coordinates; no column is read.

    Parameters
    ----------
    stored : mapping
        Variables by table and name.
    attrs : mapping
        Attributes by table.
    """
    derived = _DerivedColumns(stored)
    tables = {}
    for table, columns in stored.items():
        variables: dict[Any, xr.Variable] = dict(columns)
        sizes = {dim: size for column in columns.values() for dim, size in zip(column.dims, column.shape, strict=True)}
        dim = GROUPS[table].dim
        indexes: dict[Any, Any] = {}
        described = {name: ATTRIBUTES[name] for name in TABLE_COORDINATES[table]} | DERIVED_VARIABLES.get(table, {})
        for name, attributes in described.items():
            if name not in columns:
                array = indexing.LazilyIndexedArray(_DerivedArray(derived, table, name, sizes[dim]))
                variables[name] = xr.Variable(dim, indexing.MemoryCachedArray(array), attributes)
        if axis := _AXES.get(table):
            ids = xr.Coordinates({axis: (axis, np.arange(sizes[axis]), ATTRIBUTES[axis])})
            variables |= ids.variables
            indexes = dict(ids.xindexes)
        if dim in NUMBERED:
            numbers = number_rows(dim, sizes[dim])
            variables |= numbers.variables
            indexes |= numbers.xindexes
        names = {*TABLE_COORDINATES[table], *(sizes.keys() & variables.keys())}
        # The public constructor copies and aligns every variable, and would read ``step`` to index it.
        tables[table] = xr.Dataset._construct_direct(variables, names, sizes, dict(attrs[table]), indexes)
    return tables


class _DerivedColumns:
    """Computes the coordinates that a table does not store."""

    def __init__(self, stored: TableVariables) -> None:
        self._stored = stored

    def __deepcopy__(self, memo: dict[int, Any]) -> _DerivedColumns:
        return self  # or a copy of one column would copy the whole tape

    def column(self, table: str, name: str) -> Array:
        """Return a coordinate of a table, (row,)."""
        if name in self._stored[table]:
            return self._read(table, name)
        if name == "time_s":
            return self._time_s(table)
        if name == "tokens_processed":
            return self._tokens_processed(table)
        if name == "staleness":
            return self._staleness()
        if (table, name) == ("steps", "step"):
            return self._read("steps", "n")
        if name == "learner" and "process" in self._stored[table]:
            return self._learner(table)
        return _at(self.column("events", name), self._read(table, "event"))

    def _read(self, table: str, name: str) -> Array:
        return self._stored[table][name].values

    def _staleness(self) -> Array:
        """Return the staleness of each contribution [versions]; NaN if it was not merged, or its base is unknown."""
        names = ("base_version", "merge", "fate", "weight")
        base, merge, fate, weight = (self._read("contributions", name) for name in names)
        is_merged = (fate == MERGED) & (weight != 0)
        version = _at(self._read("merges", "version"), merge)
        return np.where(is_merged & (base >= 0) & (version >= 0), version - 1 - base, np.nan)

    def _learner(self, table: str) -> Array:
        """Return the learner of each row's process; for an event of another process, the learner that is its peer."""
        process = self._read(table, "process")
        if table == "events":
            process = np.where(process >= FIRST_LEARNER, process, self._read("events", "peer"))
        return np.maximum(process - FIRST_LEARNER, -1)

    @cached_property
    def _origin_ns(self) -> int:
        return find_origin_ns(self._read("events", "kind"), self._read("events", "time_ns"))

    def _time_s(self, table: str) -> Array:
        name = TIME_COLUMNS.get(table, "time_ns")
        if name in self._stored[table]:
            time_ns = self._read(table, name)
        else:
            time_ns = _at(self._read("events", "time_ns"), self._read(table, "event"))
        if table == "evals":
            # A loss stands at the time of its weights. Those of an import are a replica's, which its event names.
            merged_ns = np.maximum(_at(self._read("events", "time_ns"), self._evaluated_merges()), self._origin_ns)
            is_imported = self._read("events", "peer")[self._read("evals", "event")] >= 0
            time_ns = np.where(is_imported, time_ns, merged_ns)
        return np.where(time_ns == -1, np.nan, (time_ns - self._origin_ns) * 1e-9)

    def _tokens_processed(self, table: str) -> Array:
        """Return the tokens of the steps that stand in the journal up to each row."""
        totals = np.r_[0, np.cumsum(self._read("steps", "tokens"))]
        return totals[np.searchsorted(self._read("steps", "event"), self._last_events(table), "right")]

    def _last_events(self, table: str) -> Array:
        """Return the event up to which tokens count for each row."""
        if table == "events":
            return np.arange(self._stored["events"]["kind"].size)
        if table == "evals":
            return self._evaluated_merges()
        if table == "inputs":
            return self._read("inputs", "event") - 1
        return self._read(table, "start_event" if table == "incarnations" else "event")

    def _evaluated_merges(self) -> Array:
        """Return the event of the newest merge in each evaluation's weights, -1 for the initial weights.

        Tokens that were processed while the evaluator worked are no cost of its loss.
        """
        events = self._read("merges", "event")
        if not self._read("merges", "epoch").any():
            return _at(events, np.minimum(self._read("evals", "merges"), len(events)) - 1)
        # After a return to a checkpoint, versions are made a second time.
        fragment = self._read("merges", "fragment")
        version = self._read("merges", "version")
        evaluations = zip(self._read("evals", "event"), self._read("evals", "versions"), strict=True)
        newest = [
            events[(events <= event) & (version == versions[fragment])].max(initial=-1)
            for event, versions in evaluations
        ]
        return np.array(newest, np.int64)


def _at(column: Array, rows: Array) -> Array:
    """Return the values of a column at some rows, -1 where there is no such row."""
    values = np.full(len(rows), -1, column.dtype)
    exists = (rows >= 0) & (rows < len(column))
    values[exists] = column[rows[exists]]
    return values


class _DerivedArray(BackendArray):
    """Coordinate that is computed whole at the first access."""

    def __init__(self, derived: _DerivedColumns, table: str, name: str, rows: int) -> None:
        self._derived = derived
        self._table = table
        self._name = name
        self.shape = (rows,)
        self.dtype = np.dtype(_DTYPES.get(name, np.int64))
        self._values: Array | None = None

    def __getitem__(self, key: indexing.ExplicitIndexer) -> Any:
        return indexing.explicit_indexing_adapter(key, self.shape, indexing.IndexingSupport.OUTER, self._read)

    def _read(self, key: tuple[Any, ...]) -> Any:
        if self._values is None:
            self._values = self._derived.column(self._table, self._name).astype(self.dtype)
        return self._values[key]
