"""Tables in memory, and their chunks of Zarr v3 arrays.

The recorder writes chunks and array metadata itself (bytes, zstd with its checksum; texts as vlen-utf8). A commit
touches some 50 arrays a second, for which zarr's own array objects cost five times as much. The result is plain Zarr
v3, which `zarr` and `xarray` read.
"""

import json
import math
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

import msgspec
import numcodecs
import numpy as np

from workbench.tape.schema import GroupSpec, VariableSpec, attributes

type StoreItem = tuple[str, bytes]
"""A key of the store and its bytes."""

BUFFER_ROWS_MIN = 64
CHUNK_WIDTH_STEP = 8
"""Along a second axis, the length of a chunk is a multiple of this."""

_ZSTD_CODEC = numcodecs.Zstd(level=1, checksum=True)
_TEXT_CODEC = numcodecs.VLenUTF8()
_ZSTD_METADATA = {"name": "zstd", "configuration": {"level": 1, "checksum": True}}


def ceil_div(numerator: int, denominator: int) -> int:
    return -(-numerator // denominator)


def choose_chunk_width(width: int) -> int:
    """Return the smallest positive multiple of `CHUNK_WIDTH_STEP` that covers a second axis of this length."""
    steps = max(1, ceil_div(width, CHUNK_WIDTH_STEP))
    return steps * CHUNK_WIDTH_STEP


def get_dims(group: GroupSpec, variable: VariableSpec) -> tuple[str, ...]:
    """Return the names of a variable's dimensions: the rows of its table, and its second axis if it has one."""
    if variable.axis:
        return (group.dim, variable.axis)
    return (group.dim,)


class ColumnBuffer:
    """The rows of one variable that may still be written. Methods take row numbers of the whole table."""

    def __init__(self, variable: VariableSpec, width: int = 0) -> None:
        self.variable = variable
        self.base = 0
        """The table's row that is row 0 of ``data``. It is the first row of a chunk."""
        self.dirty_chunks: set[int] = set()
        """Chunks in which a cell has changed since the last commit."""
        row_shape = (width,) if variable.axis else ()
        self.data = self._allocate(BUFFER_ROWS_MIN, row_shape)

    def _allocate(self, rows: int, row_shape: tuple[int, ...]) -> np.ndarray[Any, Any]:
        return np.full((rows, *row_shape), self.variable.fill, self.variable.numpy)

    @property
    def capacity(self) -> int:
        """The number of rows that the table can reach before this buffer must grow."""
        return self.base + len(self.data)

    def reserve(self, table_rows: int) -> None:
        """Make room for a table of so many rows; new rows hold the fill value."""
        needed_rows = table_rows - self.base
        old_rows = len(self.data)
        if needed_rows <= old_rows:
            return
        grown = self._allocate(max(needed_rows, 2 * old_rows), self.data.shape[1:])
        grown[:old_rows] = self.data
        self.data = grown

    def widen(self, width: int) -> None:
        """Lengthen the second axis; new cells hold the fill value."""
        rows, old_width = self.data.shape
        widened = self._allocate(rows, (width,))
        widened[:, :old_width] = self.data
        self.data = widened

    def view_rows(self, start: int, stop: int) -> np.ndarray[Any, Any]:
        """Return a writable view of a range of the table's rows, which must still be in memory."""
        return self.data[start - self.base : stop - self.base]

    def forget_rows_before(self, row: int) -> None:
        """Free the memory of the table's rows before this one."""
        kept = self.data[row - self.base :].copy()
        self.data = self._allocate(max(BUFFER_ROWS_MIN, len(kept)), kept.shape[1:])
        self.data[: len(kept)] = kept
        self.base = row


class TableBuffer:
    """One table's rows on their way to the store. A chunk leaves memory once it is stored and can no longer change."""

    def __init__(self, group: GroupSpec) -> None:
        self.group = group
        self.rows = 0
        """Length of the whole table."""
        self.settled = 0
        """In a mutable table, the first row that may still change."""
        self.width = 0
        """Length of the second axis, if a variable has one."""
        self.chunk = group.chunk
        """Rows of a chunk."""
        self.chunk_width = CHUNK_WIDTH_STEP
        self.columns = {variable.name: ColumnBuffer(variable) for variable in group.variables}
        self._capacity = 0
        self._appended_chunks: set[int] = set()
        self._is_metadata_dirty = True
        self._has_stored_rows = False

    def append(self, columns: Mapping[str, Any], count: int) -> int:
        """Append ``count`` rows, and return the number of the first.

        ``columns`` holds a scalar or an array (count,) by variable, or (count, n) for the first n cells of a second
        axis. All other cells get their fill value.
        """
        first_row = self._append_empty_rows(count)
        for name, values in columns.items():
            column = self.columns[name]
            cells = column.view_rows(first_row, self.rows)
            if column.variable.axis:
                cells = cells[:, : values.shape[1]]
            cells[...] = values
        return first_row

    def append_row(self, **values: Any) -> int:
        """Append one row, and return its number. A variable that is not named gets its fill value."""
        row = self._append_empty_rows(1)
        for name, value in values.items():
            column = self.columns[name]
            column.data[row - column.base] = value
        return row

    def _append_empty_rows(self, count: int) -> int:
        """Append rows of fill values, and mark their chunks for the next commit. Return the number of the first."""
        first_row = self.rows
        if count == 0:
            return first_row

        self.rows += count
        if self.rows > self._capacity:
            for column in self.columns.values():
                column.reserve(self.rows)
            self._capacity = min(column.capacity for column in self.columns.values())

        first_chunk = first_row // self.chunk
        last_chunk = (self.rows - 1) // self.chunk
        self._appended_chunks.update(range(first_chunk, last_chunk + 1))
        self._is_metadata_dirty = True
        return first_row

    def get(self, row: int, name: str) -> Any:
        """Return one cell; for a variable with a second axis, a writable view of the row's cells."""
        return self.columns[name].view_rows(row, row + 1)[0]

    def put(self, row: int, name: str, value: Any) -> None:
        """Change one cell of a mutable table, and mark its chunk for the next commit.

        Parameters
        ----------
        row
            A row from ``settled`` on.
        name, value
            The variable and its new value.
        """
        column = self.columns[name]
        column.view_rows(row, row + 1)[0] = value
        column.dirty_chunks.add(row // self.chunk)

    def is_unset(self, row: int, name: str) -> bool:
        """Return whether a cell holds its variable's fill value."""
        value = self.get(row, name)
        fill = self.columns[name].variable.fill
        if fill != fill:  # NaN, which equals nothing
            return bool(value != value)
        return bool(value == fill)

    def view_unsettled(self, name: str) -> np.ndarray[Any, Any]:
        """Return a view of a column from the first row that may still change (``settled``) to the end.

        That is the whole column in all tables but /contributions and /merges. The table must be mutable, or never have
        been committed.
        """
        return self.columns[name].view_rows(self.settled, self.rows)

    def widen(self, width: int) -> None:
        """Lengthen the second axis of the table's two-dimensional variable; never shortens."""
        if width <= self.width:
            return
        last_chunk = max(0, self.rows - 1) // self.chunk
        for column in self.columns.values():
            if column.variable.axis:  # it has a second axis
                column.widen(width)
                column.dirty_chunks.add(last_chunk)
        self.width = width
        self._is_metadata_dirty = True

    def mark_metadata_dirty(self) -> None:
        """Have the next commit write the arrays' metadata, even if the table has not grown."""
        self._is_metadata_dirty = True

    def load(self, arrays: Mapping[str, Any], settled: int = 0, rows: int | None = None) -> None:
        """Fill this new buffer from a stored table. Only the chunks that may still change are read.

        Parameters
        ----------
        arrays
            The stored array of each variable, by name.
        settled
            In a mutable table, the first row that may still change.
        rows
            If given, the table is cut to this length.
        """
        any_array = next(iter(arrays.values()))
        if rows is None:
            rows = int(any_array.shape[0])
        self.rows = rows
        self.chunk = int(any_array.chunks[0])
        self.settled = settled
        self._has_stored_rows = rows > 0

        first_row = self._first_row_to_keep
        for name, column in self.columns.items():
            array = arrays[name]
            if column.variable.axis:
                self.width = int(array.shape[1])
                self.chunk_width = int(array.chunks[1])
                column.widen(self.width)
            column.base = first_row
            column.reserve(rows)
            column.view_rows(first_row, rows)[...] = np.asarray(array[first_row:rows])
        self._capacity = rows
        self._is_metadata_dirty = False

    @property
    def _first_row_to_keep(self) -> int:
        """The first row of the first chunk that may still change."""
        first_writable_row = self.settled if self.group.mutable else self.rows
        return first_writable_row // self.chunk * self.chunk

    def encode_metadata(self, words: list[str]) -> Iterator[StoreItem]:
        """Yield the metadata of each array, if it has changed. ``words`` are the texts that columns store as codes.

        Consume this before `encode_chunks`, because it chooses the width of the chunks when the first rows are stored.
        """
        if not self._is_metadata_dirty:
            return
        if self.rows and not self._has_stored_rows:
            self.chunk_width = choose_chunk_width(self.width)

        for variable in self.group.variables:
            shape = [self.rows]
            chunk_shape = [self.chunk]
            if variable.axis:
                shape.append(self.width)
                chunk_shape.append(self.chunk_width)
            dims = get_dims(self.group, variable)
            metadata = encode_array_metadata(variable, shape, chunk_shape, dims, words)
            yield f"{self.group.where}/{variable.name}/zarr.json", metadata

    def encode_chunks(self) -> Iterator[StoreItem]:
        """Yield the chunks that have new or changed rows since the last commit."""
        for column in self.columns.values():
            for number in sorted(column.dirty_chunks | self._appended_chunks):
                yield from self._encode_chunk_row(column, number)

    def _encode_chunk_row(self, column: ColumnBuffer, number: int) -> Iterator[StoreItem]:
        """Yield a column's chunk with this number along the rows; with a second axis, all that lie side by side."""
        start = number * self.chunk
        stop = min(self.rows, start + self.chunk)
        if start >= stop:
            return

        variable = column.variable
        values = column.view_rows(start, stop)
        key = f"{self.group.where}/{variable.name}/c/{number}"
        if not variable.axis:
            yield key, encode_chunk(values, (self.chunk,), variable)
            return

        chunk_shape = (self.chunk, self.chunk_width)
        for index, left in enumerate(range(0, self.width, self.chunk_width)):
            cells = values[:, left : left + self.chunk_width]
            yield f"{key}/{index}", encode_chunk(cells, chunk_shape, variable)

    def mark_committed(self) -> None:
        """Note that everything is stored, and free the chunks that can no longer change."""
        self._is_metadata_dirty = False
        self._appended_chunks.clear()
        if self.rows > 0:
            self._has_stored_rows = True

        first_row = self._first_row_to_keep
        for column in self.columns.values():
            column.dirty_chunks.clear()
            if first_row > column.base:
                column.forget_rows_before(first_row)
        self._capacity = min(column.capacity for column in self.columns.values())


def encode_chunk(values: np.ndarray[Any, Any], shape: tuple[int, ...], variable: VariableSpec) -> bytes:
    """Return the compressed bytes of one Zarr chunk.

    Parameters
    ----------
    values
        The chunk's cells. If there are fewer than ``shape`` holds, each axis is padded at its end with the fill value.
    shape
        The shape of a chunk.
    variable
        Gives the dtype and the fill value.
    """
    chunk = values
    if values.shape != shape:
        chunk = np.full(shape, variable.fill, variable.numpy)
        corner = tuple(slice(0, length) for length in values.shape)
        chunk[corner] = values

    if variable.dtype == "string":
        return bytes(_ZSTD_CODEC.encode(_TEXT_CODEC.encode(chunk)))
    little_endian = np.ascontiguousarray(chunk, variable.numpy.newbyteorder("<"))
    return bytes(_ZSTD_CODEC.encode(little_endian))


def decode_chunk(data: bytes | None, shape: tuple[int, ...], variable: VariableSpec) -> np.ndarray[Any, Any]:
    """Return the cells of one Zarr chunk, which may be read-only.

    Parameters
    ----------
    data
        The result of `encode_chunk`. None stands for a chunk that was never written, which holds the fill value.
    shape
        The shape of a chunk.
    variable
        Gives the dtype and the fill value.
    """
    if data is None:
        return np.full(shape, variable.fill, variable.numpy)

    decompressed = _ZSTD_CODEC.decode(data)
    if variable.dtype == "string":
        return np.asarray(_TEXT_CODEC.decode(decompressed), object).reshape(shape)
    little_endian = variable.numpy.newbyteorder("<")
    return np.frombuffer(decompressed, little_endian).reshape(shape)


def encode_array_metadata(
    variable: VariableSpec, shape: Iterable[int], chunk_shape: Iterable[int], dims: Iterable[str], words: list[str]
) -> bytes:
    """Return the ``zarr.json`` of an array.

    Parameters
    ----------
    variable
        Gives the dtype, the fill value and the attributes.
    shape, chunk_shape, dims
        For each axis: its length, the length of a chunk, and its name.
    words
        The tape's vocabulary, which a variable of word codes lists in its attributes.
    """
    fill = variable.fill
    if isinstance(fill, float) and math.isnan(fill):
        fill = "NaN"  # JSON has no such number

    codec: dict[str, Any]
    if variable.dtype == "string":
        codec = {"name": "vlen-utf8", "configuration": {}}
    elif variable.numpy.itemsize == 1:
        codec = {"name": "bytes"}
    else:
        codec = {"name": "bytes", "configuration": {"endian": "little"}}

    metadata = {
        "zarr_format": 3,
        "node_type": "array",
        "shape": list(shape),
        "data_type": variable.dtype,
        "chunk_grid": {"name": "regular", "configuration": {"chunk_shape": list(chunk_shape)}},
        "chunk_key_encoding": {"name": "default", "configuration": {"separator": "/"}},
        "fill_value": fill,
        "codecs": [codec, _ZSTD_METADATA],
        "attributes": attributes(variable, words),
        "dimension_names": list(dims),
        "storage_transformers": [],
    }
    return json.dumps(metadata).encode()


def encode_group_metadata(attrs: Mapping[str, Any]) -> bytes:
    """Return the ``zarr.json`` of a group with these attributes."""
    return msgspec.json.encode({"zarr_format": 3, "node_type": "group", "attributes": dict(attrs)})
