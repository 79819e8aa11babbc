"""Extents: how many rows of each group a slice holds, and their lowest and highest key. They tell what to read."""

from collections.abc import Callable, Sequence
from functools import cached_property
from typing import Any, NamedTuple

import numpy as np

from workbench.protocol.records import SYNCER, Kind
from workbench.tape.errors import TapeError
from workbench.tape.journal.file import PROCESSES_MAX
from workbench.tape.schema import DROPPED, MERGED
from workbench.tape.slices.columns import Ints, SlicedTable, joined
from workbench.utils.array_type import Array

LOWEST = np.iinfo(np.int64).min
HIGHEST = np.iinfo(np.int64).max
KINDS = max(Kind) + 1
_FILLS = 0, HIGHEST, LOWEST
"""Count, lowest and highest key of a group without rows."""

type SliceColumns = Callable[[str], Array]
"""Function that returns a column of one slice by name."""
type Scale = Callable[[Any], Any]
"""Rising function that converts keys to the unit of a window."""


class ExtentSpec(NamedTuple):
    """Column ``key`` of a table, and the function that returns the group of each row of a slice; -1 for none."""

    table: str
    key: str
    groups: Callable[[SliceColumns], Array]
    least_groups: int = 1


def _single_group(is_member: Array) -> Array:
    return is_member.astype(np.int8) - 1


def _all_rows(key: str) -> Callable[[SliceColumns], Array]:
    return lambda column: np.zeros(len(column(key)), np.int8)


def _known_kinds(column: SliceColumns) -> Array:
    return np.where(column("kind") < KINDS, column("kind"), -1)


def _in_rounds(column: SliceColumns) -> Array:
    return _single_group((column("process") == SYNCER) & (column("round") >= 0))


def _learners_merged(column: SliceColumns) -> Array:
    return np.where((column("fate") == MERGED) & (column("merge") >= 0), column("learner"), -1)


def _learners_dropped(column: SliceColumns) -> Array:
    return np.where((column("fate") == DROPPED) & (column("arrival_ns") >= 0), column("learner"), -1)


EXTENTS = {
    "kinds": ExtentSpec("events", "time_ns", _known_kinds, KINDS),
    "processes": ExtentSpec("events", "time_ns", lambda column: column("process")),
    "causes": ExtentSpec("events", "cause", lambda column: _single_group(column("cause") >= 0)),
    "rounds": ExtentSpec("events", "round", _in_rounds),
    "peers": ExtentSpec("events", "peer", _all_rows("peer")),
    "fragments": ExtentSpec("events", "fragment", _all_rows("fragment")),
    "steps": ExtentSpec("steps", "end_ns", lambda column: column("learner")),
    "merged": ExtentSpec("contributions", "merge", _learners_merged),
    "captured": ExtentSpec("contributions", "captured_ns", _learners_merged),
    "dropped": ExtentSpec("contributions", "arrival_ns", _learners_dropped),
    "details": ExtentSpec("details", "event", _all_rows("event")),
}
"""All extents by name. Closed tapes store them: a changed definition needs a new `stored_extents.FORMAT`."""


class CoveredRows(NamedTuple):
    """Rows of one group in order of their key: the key and other ``columns``, and how many rows come before them."""

    columns: dict[str, Array]
    skipped: int


class Extent:
    """One of `EXTENTS`. What is not ``stored``, (3, slice, group), takes one pass over its columns at first use."""

    def __init__(self, table: SlicedTable, spec: ExtentSpec, stored: Ints | None = None) -> None:
        self._table = table
        self._spec = spec
        self._stored = stored
        if stored is not None:  # the release that stored it may have known fewer kinds
            self._stored = np.stack([self._padded(values, fill) for values, fill in zip(stored, _FILLS, strict=True)])

    def groups_in(self, number: int) -> Array:
        """Return the group of each row of a slice; -1 for none."""
        return self._spec.groups(lambda name: self._table[name].part(number))

    @cached_property
    def counts(self) -> Ints:
        """Number of rows, (slice, group)."""
        if self._stored is not None:
            return np.asarray(self._stored[0])
        return self._padded([self._counts_of(self.groups_in(number)) for number in range(self._table.slices)], 0)

    def _counts_of(self, groups: Array) -> Ints:
        if groups.max() >= PROCESSES_MAX:
            raise TapeError(f"/{self._spec.table} names process {groups.max()}; allowed: below {PROCESSES_MAX}")
        return np.bincount(np.maximum(groups, -1) + 1)[1:]

    def _padded(self, by_slice: Sequence[Ints] | Ints, fill: int) -> Ints:
        values = np.full((len(by_slice), max([self._spec.least_groups, *map(len, by_slice)])), fill, np.int64)
        for number, of_slice in enumerate(by_slice):
            values[number, : len(of_slice)] = of_slice
        return values

    def measured(self) -> Ints:
        """Return counts, lowest and highest keys, (3, slice, group)."""
        if self._stored is None:
            by_slice = [self._measure(number) for number in range(self._table.slices)]
            fills = enumerate(_FILLS)
            self._stored = np.stack([self._padded([values[at] for values in by_slice], fill) for at, fill in fills])
        return self._stored

    def _measure(self, number: int) -> tuple[Ints, Ints, Ints]:
        groups = self.groups_in(number)
        keys = self._table[self._spec.key].part(number)
        counts = self._counts_of(groups)
        if not len(counts):
            return counts, counts, counts
        # Sorting short numbers takes linear time, and less than ufunc.at.
        keys = keys[np.argsort(groups.astype(np.int16), kind="stable")][len(groups) - counts.sum() :]
        has_rows = counts > 0
        lowest = np.full(len(counts), HIGHEST)
        highest = np.full(len(counts), LOWEST)
        starts = (np.cumsum(counts) - counts)[has_rows]
        lowest[has_rows] = np.minimum.reduceat(keys, starts)
        highest[has_rows] = np.maximum.reduceat(keys, starts)
        return counts, lowest, highest

    @property
    def lowest(self) -> Ints:
        """Lowest key, (slice, group); `HIGHEST` without a row."""
        return np.asarray(self.measured()[1])

    @property
    def highest(self) -> Ints:
        """Highest key, (slice, group); `LOWEST` without a row."""
        return np.asarray(self.measured()[2])

    def slices_between(self, low: int, high: int) -> list[int]:
        """Return the slices that may hold a key from ``low`` to ``high``."""
        numbers: list[int] = np.flatnonzero(((self.lowest <= high) & (self.highest >= low)).any(1)).tolist()
        return numbers

    def rows_between(self, low: int, high: int) -> Ints:
        """Return the rows with a key from ``low`` to ``high``, ascending; rows without a group must have none."""
        parts = []
        for number in self.slices_between(low, high):
            keys = self._table[self._spec.key].part(number)
            parts.append(np.flatnonzero((keys >= low) & (keys <= high)) + number * self._table.slice_rows)
        return joined(parts)

    def covering(
        self, window: tuple[float, float], groups: Sequence[int | None], names: Sequence[str], scale: Scale
    ) -> list[CoveredRows]:
        """Return for each group its rows with a key in a window, and one more on each side.

        Parameters
        ----------
        window : (float, float)
            Both ends are included.
        groups : sequence of int or None
            None stands for the rows of all groups together.
        names : sequence of str
            Columns to return beside the key.
        scale : callable
            Converts keys, as floats, to the unit of the window.
        """
        searches = [_WindowSearch(self._of_group(group), window, scale) for group in groups]
        for stage in (_WindowSearch.overlapping, _WindowSearch.neighbours):
            wanted = [set(stage(search)) for search in searches]
            for number in sorted(set[int]().union(*wanted)):  # slice by slice, so that each is read once
                group_of_row = self.groups_in(number)
                columns = {name: self._table[name].part(number) for name in (self._spec.key, *names)}
                for group, search, numbers in zip(groups, searches, wanted, strict=True):
                    if number in numbers:
                        rows = np.flatnonzero(group_of_row >= 0 if group is None else group_of_row == group)
                        search.add(number, columns, rows)
        empty = {name: self._table[name][:0] for name in (self._spec.key, *names)}
        return [search.result(empty) for search in searches]

    def _of_group(self, group: int | None) -> tuple[Ints, Ints, Ints]:
        chosen = slice(None) if group is None else slice(group, group + 1)
        return (
            self.counts[:, chosen].sum(1),
            self.lowest[:, chosen].min(1, initial=HIGHEST),
            self.highest[:, chosen].max(1, initial=LOWEST),
        )


def covering(keys: Array, window: tuple[float, float]) -> slice:
    """Return the rising keys in a window, with one more on each side, so that lines reach its edges."""
    first = np.searchsorted(keys, window[0])
    stop = np.searchsorted(keys, window[1], "right")
    return slice(max(int(first) - 1, 0), int(stop) + 1)


class _WindowSearch:
    """Rows of one group around a window, collected from slices. The first of its columns is the key."""

    def __init__(self, extent: tuple[Ints, Ints, Ints], window: tuple[float, float], scale: Scale) -> None:
        self._counts, self._lowest, self._highest = extent
        self._window = window
        self._scale = scale
        has_rows = self._counts > 0
        self._is_below = has_rows & (scale(self._highest.astype(float)) < window[0])
        self._is_above = has_rows & (scale(self._lowest.astype(float)) > window[1])
        self._pieces: dict[int, CoveredRows] = {}

    def overlapping(self) -> list[int]:
        numbers: list[int] = np.flatnonzero((self._counts > 0) & ~self._is_below & ~self._is_above).tolist()
        return numbers

    def neighbours(self) -> list[int]:
        """Return the slices outside the window that may hold a nearer row on its side than those read so far."""
        keys = [next(iter(piece.columns.values())) for piece in self._pieces.values()]
        before = max((part[0] for part in keys if self._scale(float(part[0])) < self._window[0]), default=LOWEST)
        after = min((part[-1] for part in keys if self._scale(float(part[-1])) > self._window[1]), default=HIGHEST)
        nearest_before = self._highest[self._is_below].max(initial=before)
        nearest_after = self._lowest[self._is_above].min(initial=after)
        below = np.flatnonzero(self._is_below & (self._highest == nearest_before))
        above = np.flatnonzero(self._is_above & (self._lowest == nearest_after))
        return [*below[-1:].tolist(), *above[:1].tolist()]

    def add(self, number: int, columns: dict[str, Array], rows: Ints) -> None:
        self._pieces[number] = self._cut(columns, rows)

    def _cut(self, columns: dict[str, Array], rows: Ints) -> CoveredRows:
        keys = next(iter(columns.values()))[rows]
        order = np.argsort(keys, kind="stable")
        part = covering(self._scale(keys[order].astype(float)), self._window)
        kept = rows[order[part]]
        return CoveredRows({name: values[kept] for name, values in columns.items()}, part.start)

    def result(self, empty: dict[str, Array]) -> CoveredRows:
        pieces = [self._pieces[number] for number in sorted(self._pieces)]
        columns = {name: np.concatenate([none, *(p.columns[name] for p in pieces)]) for name, none in empty.items()}
        covered = self._cut(columns, np.arange(len(next(iter(columns.values())))))
        is_unread = self._is_below.copy()
        is_unread[list(self._pieces)] = False
        skipped = covered.skipped + sum(piece.skipped for piece in pieces) + int(self._counts[is_unread].sum())
        return CoveredRows(covered.columns, skipped)
