"""Tables in memory, and their chunks of Zarr v3 arrays.

The recorder writes chunks and array metadata itself (bytes, zstd with its checksum; texts as vlen-utf8). A commit
touches some 50 arrays a second, for which zarr's own array objects cost five times as much. The result is plain Zarr
v3, which `zarr` and `xarray` read.
"""

from __future__ import annotations

import json
import math
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

import msgspec
import numcodecs  # type: ignore[import-untyped]
import numpy as np

from workbench.tape.schema import GroupSpec, VariableSpec, attributes

StoreItem = tuple[str, bytes]
"""A key of the store and its bytes."""

_zstd = numcodecs.Zstd(level=1, checksum=True)
_texts = numcodecs.VLenUTF8()
_ZSTD = {"name": "zstd", "configuration": {"level": 1, "checksum": True}}


class ColumnBuffer:
    """Rows of one variable that may still be written, from ``base`` on, a multiple of the chunk's rows.

    ``dirty`` holds the numbers of the chunks to write at the next commit.
    """

    def __init__(self, variable: VariableSpec, width: int = 0) -> None:
        self.variable = variable
        self.base = 0
        self.dirty: set[int] = set()
        shape = (64, width) if variable.axis else (64,)
        self._data = np.full(shape, variable.fill, variable.numpy)

    @property
    def end(self) -> int:
        """Allocated rows, counted from row 0."""
        return self.base + len(self._data)

    def reserve(self, rows: int) -> None:
        """Make room for rows up to ``rows``; new rows hold the fill value."""
        need = rows - self.base
        if need > len(self._data):
            grown = np.full(
                (max(need, 2 * len(self._data)), *self._data.shape[1:]), self.variable.fill, self._data.dtype
            )
            grown[: len(self._data)] = self._data
            self._data = grown

    def widen(self, width: int) -> None:
        """Lengthen the second axis; new cells hold the fill value."""
        wide = np.full((len(self._data), width), self.variable.fill, self._data.dtype)
        wide[:, : self._data.shape[1]] = self._data
        self._data = wide

    def rows(self, start: int, stop: int) -> np.ndarray[Any, Any]:
        return self._data[start - self.base : stop - self.base]

    def forget(self, before: int) -> None:
        """Keep only the rows from ``before`` on."""
        kept = self._data[before - self.base :].copy()
        self._data = np.full((max(64, len(kept)), *kept.shape[1:]), self.variable.fill, kept.dtype)
        self._data[: len(kept)] = kept
        self.base = before


class TableBuffer:
    """One group's rows on their way to the store; chunks that no longer change are not kept.

    In a mutable table these are the chunks before row ``settled``.
    """

    def __init__(self, group: GroupSpec) -> None:
        self.group = group
        self.rows = 0
        self.settled = 0
        self.width = 0
        self.chunk = group.chunk
        self.chunk_width = 8
        self.columns = {v.name: ColumnBuffer(v) for v in group.variables}
        self._capacity = 0
        self._appended: set[int] = set()
        self._metadata_dirty = True
        self._created = False

    def append(self, columns: Mapping[str, Any], count: int) -> int:
        """Append ``count`` rows; a variable not named gets its fill value.  Return the first new row."""
        first = self._grow(count)
        for name, values in columns.items():
            column = self.columns[name]
            target = column.rows(first, self.rows)
            if column.variable.axis:
                target = target[:, : values.shape[1]]
            target[...] = values
        return first

    def _grow(self, count: int) -> int:
        """Append ``count`` rows of fill values; return the first."""
        first = self.rows
        self.rows = self.rows + count
        if not count:
            return first
        if self.rows > self._capacity:
            for column in self.columns.values():
                column.reserve(self.rows)
            self._capacity = min(column.end for column in self.columns.values())
        self._appended.update(range(first // self.chunk, (self.rows - 1) // self.chunk + 1))
        self._metadata_dirty = True
        return first

    def append_row(self, **values: Any) -> int:
        """Append one row; a variable not named gets its fill value.  Return its number."""
        row = self._grow(1)
        for name, value in values.items():
            column = self.columns[name]
            column._data[row - column.base] = value
        return row

    def get(self, row: int, name: str) -> Any:
        return self.columns[name].rows(row, row + 1)[0]

    def put(self, row: int, name: str, value: Any) -> None:
        """Change one value of a mutable table."""
        column = self.columns[name]
        column.rows(row, row + 1)[0] = value
        column.dirty.add(row // self.chunk)

    def unset(self, row: int, name: str) -> bool:
        value = self.get(row, name)
        fill = self.columns[name].variable.fill
        return bool(value == fill or (value != value and fill != fill))

    def values(self, name: str) -> np.ndarray[Any, Any]:
        """Return the rows of a variable of a mutable table from ``settled`` on."""
        return self.columns[name].rows(self.settled, self.rows)

    def widen(self, width: int) -> None:
        """Lengthen the second axis of the table's two-dimensional variable; never shortens."""
        if width <= self.width:
            return
        for column in self.columns.values():
            if column.variable.axis:
                column.widen(width)
                column.dirty.add(max(0, self.rows - 1) // self.chunk)
        self.width = width
        self._metadata_dirty = True

    def touch(self) -> None:
        """Write the metadata again at the next commit, because the vocabulary may have grown."""
        self._metadata_dirty = True

    def load(self, arrays: Mapping[str, Any], settled: int = 0, rows: int | None = None) -> None:
        """Restore the state from stored arrays, or their first ``rows``; only the chunks that may change are read."""
        first = next(iter(arrays.values()))
        self.rows = int(first.shape[0]) if rows is None else rows
        self.chunk = int(first.chunks[0])
        self._created = self.rows > 0
        self.settled = settled
        base = self._first_kept
        for name, column in self.columns.items():
            array = arrays[name]
            if column.variable.axis:
                self.width = int(array.shape[1])
                self.chunk_width = int(array.chunks[1])
                column.widen(self.width)
            column.base = base
            column.reserve(self.rows)
            self._capacity = self.rows
            column.rows(base, self.rows)[...] = np.asarray(array[base : self.rows])
        self._metadata_dirty = False

    @property
    def _first_kept(self) -> int:
        return (self.settled if self.group.mutable else self.rows) // self.chunk * self.chunk

    def metadata(self, words: list[str]) -> Iterator[StoreItem]:
        """Return the array metadata to write before any chunk."""
        if not self._metadata_dirty:
            return
        if self.rows and not self._created:
            self.chunk_width = max(8, -(-self.width // 8) * 8)
        for column in self.columns.values():
            yield f"{self.group.where}/{column.variable.name}/zarr.json", self._array_metadata(column.variable, words)

    def chunks(self) -> Iterator[StoreItem]:
        for name, column in self.columns.items():
            for number in sorted(column.dirty | self._appended):
                start = number * self.chunk
                stop = min(self.rows, (number + 1) * self.chunk)
                if start < stop:
                    yield from self._encode(f"{self.group.where}/{name}/c/{number}", column, start, stop)

    def committed(self) -> None:
        """Note that everything is stored, and free the full chunks."""
        self._metadata_dirty = False
        self._created = self._created or self.rows > 0
        self._appended.clear()
        tail = self._first_kept
        for column in self.columns.values():
            column.dirty.clear()
            if tail > column.base:
                column.forget(tail)
        self._capacity = min(column.end for column in self.columns.values())

    def _encode(self, key: str, column: ColumnBuffer, start: int, stop: int) -> Iterator[StoreItem]:
        rows = column.rows(start, stop)
        if not column.variable.axis:
            yield key, encode_chunk(rows, (self.chunk,), column.variable)
            return
        shape = (self.chunk, self.chunk_width)
        for j in range(-(-self.width // self.chunk_width)):
            part = rows[:, j * self.chunk_width : (j + 1) * self.chunk_width]
            yield f"{key}/{j}", encode_chunk(part, shape, column.variable)

    def _array_metadata(self, variable: VariableSpec, words: list[str]) -> bytes:
        shape = [self.rows]
        chunks = [self.chunk]
        names = [self.group.dim]
        if variable.axis:
            shape = [*shape, self.width]
            chunks = [*chunks, self.chunk_width]
            names = [*names, variable.axis]
        return encode_array_metadata(variable, shape, chunks, names, words)


def encode_chunk(rows: np.ndarray[Any, Any], shape: tuple[int, ...], variable: VariableSpec) -> bytes:
    """Return the bytes of one chunk: ``rows`` in its corner, the fill value around them."""
    chunk = rows
    if rows.shape != shape:
        chunk = np.full(shape, variable.fill, variable.numpy)
        chunk[tuple(slice(0, n) for n in rows.shape)] = rows
    if variable.dtype == "string":
        return bytes(_zstd.encode(_texts.encode(chunk)))
    return bytes(_zstd.encode(np.ascontiguousarray(chunk, variable.numpy.newbyteorder("<"))))


def decode_chunk(data: bytes | None, shape: tuple[int, ...], variable: VariableSpec) -> np.ndarray[Any, Any]:
    """Return the chunk that `encode` wrote, read-only; one that was never written holds the fill value."""
    if data is None:
        return np.full(shape, variable.fill, variable.numpy)
    if variable.dtype == "string":
        return np.asarray(_texts.decode(_zstd.decode(data)), object).reshape(shape)
    return np.frombuffer(_zstd.decode(data), variable.numpy.newbyteorder("<")).reshape(shape)


def encode_array_metadata(
    variable: VariableSpec, shape: Iterable[int], chunks: Iterable[int], names: Iterable[str], words: list[str]
) -> bytes:
    fill = "NaN" if isinstance(variable.fill, float) and math.isnan(variable.fill) else variable.fill
    if variable.dtype == "string":
        codec: dict[str, Any] = {"name": "vlen-utf8", "configuration": {}}
    elif variable.numpy.itemsize == 1:
        codec = {"name": "bytes"}
    else:
        codec = {"name": "bytes", "configuration": {"endian": "little"}}
    return json.dumps(
        {
            "zarr_format": 3,
            "node_type": "array",
            "shape": list(shape),
            "data_type": variable.dtype,
            "chunk_grid": {"name": "regular", "configuration": {"chunk_shape": list(chunks)}},
            "chunk_key_encoding": {"name": "default", "configuration": {"separator": "/"}},
            "fill_value": fill,
            "codecs": [codec, _ZSTD],
            "attributes": attributes(variable, words),
            "dimension_names": list(names),
            "storage_transformers": [],
        }
    ).encode()


def encode_group_metadata(attrs: Mapping[str, Any]) -> bytes:
    return msgspec.json.encode({"zarr_format": 3, "node_type": "group", "attributes": dict(attrs)})
