"""Stored columns of a tape, and the attributes of its root.

Columns are Zarr v3 arrays as `workbench.tape.store.arrays` writes them, opened and read without zarr. A tape has some
140 of them. zarr's own array objects cost ten times as much to open, and five times as much to read.
"""

import json
import math
from collections.abc import Container, Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any

import msgspec
import numpy as np

from workbench.tape.errors import TapeError, damaged
from workbench.tape.journal.file import PROCESSES_MAX
from workbench.tape.schema import FORMAT_NAME, GROUPS, SCHEMA_VERSION, GroupSpec, VariableSpec
from workbench.tape.store.arrays import CHUNK_WIDTH_STEP, ceil_div, decode_chunk, encode_array_metadata, get_dims
from workbench.tape.store.fetching import ChunkFiles, fetch_keys, list_chunk_numbers
from workbench.tape.store.row_builders import FRAGMENTS_MAX
from workbench.utils.stored_versions import check_known

CHUNK_BYTES_MAX = 1 << 30
UNCHECKED_BYTES = 16 << 20
"""Columns up to this size [bytes] are not checked for missing chunks."""
AXIS_MAX = {"process": PROCESSES_MAX, "learner": PROCESSES_MAX, "fragment": FRAGMENTS_MAX}

type RowSelector = int | slice | np.ndarray[Any, Any]
"""Rows to read, or columns of a table's second axis."""

_REQUIRED_ATTRIBUTES = ("run_id", "words", "rows", "journal_offset", "closed")


class StoredColumn:
    """One variable of a stored table, whose rows are read when it is indexed.

    Parameters
    ----------
    store
        The Zarr store of a commit.
    path
        The array's path in it, such as ``events/kind``.
    variable
        Its entry in the schema.
    metadata
        Its decoded ``zarr.json``.
    is_placeholder
        Whether the tape is older than the variable. Its chunks are not asked for, which Icechunk 1 would refuse.
    """

    def __init__(
        self, store: Any, path: str, variable: VariableSpec, metadata: Mapping[str, Any], is_placeholder: bool = False
    ) -> None:
        self.store = store
        self.is_placeholder = is_placeholder
        self.path = path
        self.variable = variable
        self.shape = tuple(map(int, metadata["shape"]))
        self.chunks = tuple(map(int, metadata["chunk_grid"]["configuration"]["chunk_shape"]))
        self.dims = tuple(metadata["dimension_names"])
        self.attrs = dict(metadata["attributes"])
        self.dtype = variable.numpy

    @property
    def nbytes(self) -> int:
        """Size in memory, without that of texts [bytes]."""
        return math.prod(self.shape) * self.dtype.itemsize

    def __getitem__(self, key: RowSelector | tuple[RowSelector, ...]) -> np.ndarray[Any, Any]:
        (values,) = read_columns([self], key)
        return values

    def list_chunk_keys(self, numbers: Iterable[int]) -> list[str]:
        """Return the store's keys of the chunks with these numbers along the rows, across any second axis."""
        if len(self.shape) == 1:
            return [f"{self.path}/c/{number}" for number in numbers]

        chunks_across = ceil_div(self.shape[1], self.chunks[1])
        keys = []
        for number in numbers:
            for index in range(chunks_across):
                keys.append(f"{self.path}/c/{number}/{index}")
        return keys

    def decode_chunks(self, chunks: Sequence[bytes | None], chunks_down: int) -> np.ndarray[Any, Any]:
        """Decode chunks into one array, with their padding. Only one decoded chunk exists beside it at a time.

        They are in the order of `list_chunk_keys`, and ``chunks_down`` is their number along the rows.
        """
        height = self.chunks[0]
        joined: np.ndarray[Any, Any]
        if len(self.chunks) == 1:
            joined = np.empty(chunks_down * height, self.dtype)
            for index, chunk in enumerate(chunks):
                top = index * height
                joined[top : top + height] = decode_chunk(chunk, self.chunks, self.variable)
            return joined

        width = self.chunks[1]
        chunks_across = ceil_div(self.shape[1], width)
        joined = np.empty((chunks_down * height, chunks_across * width), self.dtype)
        for index, chunk in enumerate(chunks):
            top = (index // chunks_across) * height
            left = (index % chunks_across) * width
            joined[top : top + height, left : left + width] = decode_chunk(chunk, self.chunks, self.variable)
        return joined


def read_columns(
    columns: Sequence[StoredColumn],
    key: RowSelector | tuple[RowSelector, ...] = slice(None),
    files: ChunkFiles | None = None,
) -> list[np.ndarray[Any, Any]]:
    """Read the same rows of several columns, whose chunks are fetched together. Return an array for each.

    Parameters
    ----------
    columns
        The columns to read, all of one store.
    key
        The rows, or the rows and the cells of a second axis. Each index acts on its own axis.
    files
        If given, it fetches the chunks instead.
    """
    if not columns:
        return []
    store = columns[0].store
    assert all(column.store is store for column in columns)

    selectors = key if isinstance(key, tuple) else (key,)
    rows = selectors[0]
    second_axis = selectors[1] if len(selectors) > 1 else slice(None)

    plans = []
    all_chunk_keys: list[str] = []
    for column in columns:
        chunk_numbers, rows_in_chunks = _locate_rows(rows, row_count=column.shape[0], chunk_rows=column.chunks[0])
        chunk_keys = column.list_chunk_keys(chunk_numbers)
        plans.append((column, chunk_numbers, chunk_keys, rows_in_chunks))
        if not column.is_placeholder:
            all_chunk_keys += chunk_keys

    fetch = fetch_keys if files is None else files.fetch
    fetched = fetch(store, all_chunk_keys)

    arrays = []
    remaining_chunks = iter(fetched)
    for column, chunk_numbers, chunk_keys, rows_in_chunks in plans:
        chunks = [None if column.is_placeholder else next(remaining_chunks) for _ in chunk_keys]
        joined = column.decode_chunks(chunks, chunks_down=len(chunk_numbers))
        arrays.append(_select_cells(column, joined, rows_in_chunks, second_axis))
    return arrays


def _select_cells(
    column: StoredColumn, joined: np.ndarray[Any, Any], rows: RowSelector, second_axis: RowSelector
) -> np.ndarray[Any, Any]:
    """Index the decoded chunks of a column. A small selection is copied, so that it does not keep them in memory."""
    cells = joined[rows]
    if len(column.shape) == 2:
        cells = cells[..., : column.shape[1]]  # without the padding
        cells = cells[..., second_axis]

    is_more_than_half = 2 * cells.size > joined.size
    if is_more_than_half and cells.flags.c_contiguous:
        return cells
    return np.array(cells, column.dtype)


def _locate_rows(rows: RowSelector, row_count: int, chunk_rows: int) -> tuple[Sequence[int], RowSelector]:
    """Return the numbers of the chunks that hold some rows of a column, and the rows' index in those chunks, joined."""
    if isinstance(rows, np.ndarray):
        return _locate_row_array(rows, row_count, chunk_rows)
    if not isinstance(rows, slice):
        row = range(row_count)[rows]  # resolves a negative index, and refuses one out of range
        return [row // chunk_rows], row % chunk_rows

    start, stop, step = rows.indices(row_count)
    if step < 0:
        return _locate_row_array(np.arange(start, stop, step), row_count, chunk_rows)
    if start >= stop:
        return [], slice(0, 0)
    first_chunk = start // chunk_rows
    stop_chunk = ceil_div(stop, chunk_rows)
    skipped_rows = first_chunk * chunk_rows
    return range(first_chunk, stop_chunk), slice(start - skipped_rows, stop - skipped_rows, step)


def _locate_row_array(rows: np.ndarray[Any, Any], row_count: int, chunk_rows: int) -> tuple[Sequence[int], RowSelector]:
    """Return the numbers of the chunks that hold an array of rows, and each row's index in those chunks, joined."""
    rows = np.where(rows < 0, rows + row_count, rows)
    if rows.size and (rows.min() < 0 or rows.max() >= row_count):
        raise IndexError(f"rows from {rows.min()} to {rows.max()}; there are {row_count}")

    chunk_by_row = rows // chunk_rows
    chunk_numbers = np.unique(chunk_by_row)
    chunk_starts = np.searchsorted(chunk_numbers, chunk_by_row) * chunk_rows
    return chunk_numbers.tolist(), chunk_starts + rows % chunk_rows


def read_group_attributes(store: Any, paths: Sequence[str]) -> list[dict[str, Any]]:
    """Return the attributes of Zarr groups. The root's path is "", and a missing group has no attributes."""
    keys = [f"{path}/zarr.json".lstrip("/") for path in paths]
    all_attrs: list[dict[str, Any]] = []
    for document in fetch_keys(store, keys):
        if document is None:
            all_attrs.append({})
        else:
            all_attrs.append(dict(json.loads(document)["attributes"]))
    return all_attrs


def read_root_group(store: Any) -> dict[str, Any]:
    """Return the attributes of a Zarr store's root group, unchecked."""
    (attrs,) = read_group_attributes(store, paths=[""])
    return attrs


def open_columns(
    store: Any, rows: Any, path: Path, tables: Iterable[str] = tuple(GROUPS), only: Container[str] | None = None
) -> dict[str, StoredColumn]:
    """Open columns of a tape without reading their rows, and return them by path, such as ``events/kind``.

    Parameters
    ----------
    store
        The Zarr store of a commit.
    rows
        The root's attribute with the length of each table. It is not trusted.
    path
        The tape's folder, for error messages.
    tables
        The names of the tables to open.
    only
        The paths of the columns to open, by default all of those tables.

    Raises
    ------
    TapeError
        If a column is missing, has another type or length than it should, or claims an implausible size.
    """
    wanted: dict[str, tuple[GroupSpec, VariableSpec, int]] = {}
    for table in tables:
        group = GROUPS[table]
        row_count = _get_row_count(rows, group, path)
        for variable in group.variables:
            name = f"{group.where}/{variable.name}"
            if only is None or name in only:
                wanted[name] = (group, variable, row_count)

    documents = fetch_keys(store, [f"{name}/zarr.json" for name in wanted])

    columns: dict[str, StoredColumn] = {}
    for name, document in zip(wanted, documents, strict=True):
        group, variable, row_count = wanted[name]
        is_placeholder = document is None
        if document is None:
            can_be_newer_than_tape = variable.added or (group.added and row_count == 0)  # added by a later release
            if not can_be_newer_than_tape:
                raise damaged(path, f"/{name} is missing")
            document = _encode_placeholder_metadata(group, variable, row_count)

        metadata = json.loads(document)
        _check_layout(name, group, variable, metadata, path)
        columns[name] = StoredColumn(store, name, variable, metadata, is_placeholder)
        _check_size(columns[name], row_count, path)
    return columns


def _get_row_count(rows_attribute: Any, group: GroupSpec, path: Path) -> int:
    """Return a table's length according to the tape's root; `TapeError` if that has no valid one."""
    if isinstance(rows_attribute, dict):
        if group.added and group.name not in rows_attribute:  # the tape is older than this table
            return 0
        row_count = rows_attribute.get(group.name)
        if isinstance(row_count, int) and row_count >= 0:
            return row_count
    raise damaged(path, f"its root does not say how many rows /{group.where} has")


def _encode_placeholder_metadata(group: GroupSpec, variable: VariableSpec, row_count: int) -> bytes:
    """Return metadata for a column that an older tape lacks. It has no chunks, so it reads as its fill value."""
    shape = [row_count]
    chunk_shape = [group.chunk]
    if variable.axis:
        shape.append(0)
        chunk_shape.append(CHUNK_WIDTH_STEP)
    return encode_array_metadata(variable, shape, chunk_shape, get_dims(group, variable), words=[])


def _check_layout(name: str, group: GroupSpec, variable: VariableSpec, metadata: Mapping[str, Any], path: Path) -> None:
    """Refuse an array whose dtype, dims or codecs differ from the schema's, or whose chunks have no valid shape."""
    dims = get_dims(group, variable)
    serializer = "vlen-utf8" if variable.dtype == "string" else "bytes"
    codecs = (serializer, "zstd")

    stored_codecs = tuple(codec["name"] for codec in metadata["codecs"])
    stored_dtype = metadata["data_type"]
    stored_dims = tuple(metadata["dimension_names"])
    if stored_dtype != variable.dtype or stored_dims != dims or stored_codecs != codecs:
        raise damaged(
            path,
            f"/{name} has type {stored_dtype}, dims {stored_dims} and codecs {stored_codecs}, "
            f"not {variable.dtype}, {dims} and {codecs}",
        )

    chunk_shape = metadata["chunk_grid"]["configuration"]["chunk_shape"]
    shape = metadata["shape"]
    has_right_rank = len(shape) == len(chunk_shape) == len(dims)
    if not has_right_rank or min(chunk_shape) < 1:
        raise damaged(path, f"/{name} has shape {shape} and chunks {chunk_shape}")


def _check_size(column: StoredColumn, row_count: int, path: Path) -> None:
    """Refuse a column of another length than its table, or whose claimed size could exhaust a reader's memory."""
    name = f"/{column.path}"
    if column.shape[0] != row_count:
        raise damaged(path, f"{name} has {column.shape[0]} rows, but the tape says {row_count} for its table")

    axis = column.variable.axis
    if axis and not 0 <= column.shape[1] <= AXIS_MAX[axis]:
        raise TapeError(f"{path} is refused: {name} has {column.shape[1]} columns; allowed: {AXIS_MAX[axis]}")

    chunk_bytes = math.prod(column.chunks) * column.dtype.itemsize
    if chunk_bytes > CHUNK_BYTES_MAX:
        raise TapeError(f"{path} is refused: a chunk of {name} has shape {column.chunks}, over {CHUNK_BYTES_MAX} bytes")

    # A variable that a later release added has no chunks for older rows. The other columns vouch for its size.
    if column.variable.added or column.nbytes <= UNCHECKED_BYTES:
        return
    needed_chunks = ceil_div(row_count, column.chunks[0])
    if len(list_chunk_numbers(column.store, column.path)) < needed_chunks:
        raise damaged(path, f"{name} claims {column.nbytes} bytes, but the store lacks the chunks for them")


def encode_header_attributes(header: Mapping[str, Any]) -> dict[str, msgspec.Raw]:
    """Encode the run's facts in a journal's header as JSON, once for all commits: a manifest can be megabytes long.

    The header brings ``run_id``, ``config`` (TOML), ``seeds`` by name, ``code_version``, ``manifest`` (tensor: shape,
    dtype, kind, fragment), ``initial_digest``, ``data_manifest`` and ``parent``.
    """
    attrs = {}
    for key, value in header.items():
        if key in ("magic", "format"):  # these describe the journal's file
            continue
        encoded = msgspec.json.encode(make_json_safe(value))
        attrs[key] = msgspec.Raw(encoded)
    return attrs


def build_root_attributes(
    header: Mapping[str, msgspec.Raw], *, words: list[str], journal_offset: int, rows: dict[str, int], closed: bool
) -> dict[str, Any]:
    """Return the attributes of the root group for a commit.

    Parameters
    ----------
    header
        The result of `encode_header_attributes`.
    words
        The tape's vocabulary.
    journal_offset
        Bytes of the journal that the tape holds.
    rows
        The length of each table.
    closed
        Whether the tape is complete.
    """
    return {
        "run_id": "",  # unless the header has one
        **header,
        "format": FORMAT_NAME,
        "schema_version": SCHEMA_VERSION,
        "words": list(words),
        "rows": rows,
        "journal_offset": journal_offset,
        "closed": closed,
    }


def make_json_safe(value: Any) -> Any:
    """Return a nested value with only JSON's types: bytes as hex; NaN, infinities and other objects as text."""
    if isinstance(value, str | int):  # first, because these are most of a long manifest
        return value
    if isinstance(value, Mapping):
        return {str(key): make_json_safe(item) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return [make_json_safe(item) for item in value]
    if isinstance(value, bytes):
        return value.hex()
    if isinstance(value, float) and math.isfinite(value):
        return value
    if value is None:
        return None
    return str(value)


def check_root(attrs: dict[str, Any], path: Path | str) -> dict[str, Any]:
    """Return the root attributes of a readable tape; refuse another store, a newer schema and missing attributes."""
    if attrs.get("format") != FORMAT_NAME:
        raise TapeError(f"{path} holds data of something else: its root lacks format = {FORMAT_NAME!r}")

    version = attrs.get("schema_version")
    check_known(path, "schema version", version, SCHEMA_VERSION)
    if not isinstance(version, int):
        raise damaged(path, f"its schema version is {version!r:.20}")

    missing = [name for name in _REQUIRED_ATTRIBUTES if name not in attrs]
    if missing:
        raise damaged(path, f"its root lacks {', '.join(missing)}")
    return attrs
