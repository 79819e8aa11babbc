"""Columns that are indexed like arrays, and hold only the few slices of rows that were read last."""

from collections.abc import Callable, Mapping, Sequence
from functools import lru_cache
from itertools import pairwise
from typing import Any

import numpy as np

from workbench.utils.array_type import Array

Ints = np.ndarray[Any, np.dtype[np.int64]]

SLICE_ROWS = 1 << 16
KEPT_SLICES = 3
"""Slices of a column that stay in memory: two for a window on a border, and one elsewhere."""
NO_ROWS: Ints = np.zeros(0, np.int64)


def rows_per_slice(chunk_rows: int) -> int:
    """Return the rows of a slice of a table that is stored in such chunks; a chunk is always decoded whole."""
    return max(SLICE_ROWS, chunk_rows)


def joined(parts: Sequence[Ints]) -> Ints:
    """Concatenate row numbers; there may be no part."""
    return parts[0] if len(parts) == 1 else np.concatenate([NO_ROWS, *parts])


class SlicedColumn:
    """Column that takes a row, a slice, or an array of rows as its index.

    Parameters
    ----------
    source : array, xarray.Variable or StoredColumn
    slice_rows : int
    words : array of str, optional
        Texts that are returned in place of the stored codes.
    rare_rows : callable, optional
        Returns the rows of a slice, ascending and counted from its start, whose values stay in memory.
    """

    def __init__(
        self, source: Any, slice_rows: int, words: Array | None = None, rare_rows: Callable[[int], Ints] | None = None
    ) -> None:
        self.shape: tuple[int, ...] = source.shape
        if _is_variable(source) and len(self) <= slice_rows:
            source = source.values  # shared with those who read the column whole
        self._source = source
        self._is_in_memory = isinstance(source, np.ndarray)
        self._slice_rows = slice_rows
        self._words = words
        self._rare_rows = rare_rows
        self._rare: dict[int, tuple[Ints, Array]] = {}
        self._stored = lru_cache(KEPT_SLICES)(self._read)

    def __len__(self) -> int:
        return self.shape[0]

    def __getitem__(self, rows: Any) -> Any:
        values = self._source[rows] if self._is_in_memory else self._values(rows)
        return values if self._words is None else self._words[values]

    def part(self, number: int) -> Array:
        """Return the values of one slice."""
        values = self._stored(number)
        return values if self._words is None else self._words[values]

    def load(self) -> Array:
        """Return all stored values, with codes for texts. They stay in memory from now on, in place of any slices."""
        values = np.asarray(self._source)
        self._source = values
        self._is_in_memory = True
        self._stored.cache_clear()
        return values

    def _read(self, number: int) -> Array:
        values = np.asarray(self._source[number * self._slice_rows : (number + 1) * self._slice_rows])
        if self._rare_rows is not None and not self._is_in_memory and number not in self._rare:
            rows = self._rare_rows(number)
            self._rare[number] = rows, values[rows]
        return values

    def _values(self, rows: Any) -> Any:
        if isinstance(rows, int | np.integer):
            number, row = divmod(range(len(self))[rows], self._slice_rows)
            return self._in_slice(number, np.array([row]))[0]
        if isinstance(rows, slice):
            rows = np.arange(*rows.indices(len(self)))
        rows = np.asarray(rows)
        if rows.size and rows.dtype.kind not in "iu":
            raise IndexError(f"rows are whole numbers, not {rows.dtype}")
        return self._gathered(rows.ravel().astype(np.int64, copy=False)).reshape(*rows.shape, *self.shape[1:])

    def _gathered(self, rows: Ints) -> Array:
        """Return the values of some rows; each slice is read once, whatever their order."""
        values = np.empty((len(rows), *self.shape[1:]), self._source.dtype)
        if not len(rows):
            return values
        lowest = int(rows.min())
        highest = int(rows.max())
        if lowest < -len(self) or highest >= len(self):
            raise IndexError(f"rows from {lowest} to {highest}; there are {len(self)}")
        if lowest < 0:
            return self._gathered(rows % len(self))
        first = lowest // self._slice_rows
        last = highest // self._slice_rows
        if first == last:
            return self._in_slice(first, rows - first * self._slice_rows)
        order = np.argsort(rows, kind="stable") if (rows[1:] < rows[:-1]).any() else None
        borders = np.searchsorted(rows, np.arange(first, last + 2) * self._slice_rows, sorter=order)
        for number, (start, stop) in enumerate(pairwise(borders.tolist()), first):
            if start < stop:
                places = slice(start, stop) if order is None else order[start:stop]
                values[places] = self._in_slice(number, rows[places] - number * self._slice_rows)
        return values

    def _in_slice(self, number: int, rows: Ints) -> Array:
        if number in self._rare:
            rare_rows, values = self._rare[number]
            if len(rows) <= len(rare_rows):
                places = rare_rows.searchsorted(rows)
                if (rare_rows.take(places, mode="clip") == rows).all():
                    return values[places]
        return self._stored(number)[rows]


class SlicedTable:
    """Columns of one table by name; ``reason`` holds texts if the tape's ``words`` are given.

    Attributes
    ----------
    count : int
        Rows.
    slice_rows, slices : int
        Rows of a slice, and the number of slices.
    """

    def __init__(self, sources: Mapping[Any, Any], first: str, words: Sequence[str] | None = None) -> None:
        self.sources = sources
        self.count = int(sources[first].shape[0])
        self.slice_rows = rows_per_slice(_chunk_rows(sources[first]))
        self.slices = -(-self.count // self.slice_rows)
        self._words = None if words is None else np.array([*words, ""], object)  # the code -1 is the last
        self._columns: dict[str, SlicedColumn] = {}

    def __getitem__(self, name: str) -> SlicedColumn:
        if name not in self._columns:
            words = self._words if name == "reason" else None
            self._columns[name] = SlicedColumn(self.sources[name], self.slice_rows, words, self._rare_rows_of(name))
        return self._columns[name]

    def _rare_rows_of(self, name: str) -> Callable[[int], Ints] | None:
        """Return the ``rare_rows`` of a column."""
        return None


def _is_variable(source: Any) -> bool:
    """Return whether a source is an `xarray.Variable`, without importing xarray, which the recorder does without."""
    return hasattr(source, "encoding")


def _chunk_rows(source: Any) -> int:
    if _is_variable(source):
        return int(source.encoding.get("preferred_chunks", {}).get(source.dims[0], 0))
    return 0 if isinstance(source, np.ndarray) else int(source.chunks[0])
