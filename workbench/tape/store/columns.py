"""Stored columns of a tape, and the attributes of its root.

Columns are Zarr v3 arrays as `workbench.tape.store.arrays` writes them, opened and read without zarr. A tape has some
140 of them. zarr's own array objects cost ten times as much to open, and five times as much to read.
"""

from __future__ import annotations

import asyncio
import json
import math
from collections.abc import Container, Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any

import msgspec
import numpy as np
from zarr.core.buffer import default_buffer_prototype
from zarr.core.sync import sync

from workbench.tape.errors import TapeError, damaged
from workbench.tape.journal.file import PROCESSES_MAX
from workbench.tape.schema import FORMAT_NAME, GROUPS, SCHEMA_VERSION, GroupSpec, VariableSpec
from workbench.tape.store.arrays import decode_chunk, encode_array_metadata
from workbench.tape.store.row_builders import FRAGMENTS_MAX

CHUNK_BYTES_MAX = 1 << 30
UNCHECKED_BYTES = 16 << 20
"""Columns up to this size [bytes] are not checked for missing chunks."""
AXIS_MAX = {"process": PROCESSES_MAX, "learner": PROCESSES_MAX, "fragment": FRAGMENTS_MAX}

RowSelector = int | slice | np.ndarray[Any, Any]
"""Rows to read, or columns of a table's second axis."""


class SmallChunks:
    """Compressed chunks of one commit that are small enough to stay in memory.

    Reports pass over the same few columns again and again, and to fetch a chunk costs more than to decode it.
    """

    CHUNK_BYTES = 64 << 10
    TOTAL_BYTES = 6 << 20

    def __init__(self) -> None:
        self._chunks: dict[str, bytes] = {}
        self._bytes = 0

    def fetch(self, places: Sequence[tuple[Any, str]]) -> list[bytes | None]:
        """Return the chunks in these places of a store, None for one that was never written."""
        missing = [place for place in places if place[1] not in self._chunks]
        fetched = dict(zip((name for _, name in missing), sync(_fetch(missing)), strict=True)) if missing else {}
        for name, chunk in fetched.items():
            # Nothing is evicted: a pass over more than fits would push out each chunk before its next use.
            if chunk is not None and len(chunk) <= min(self.CHUNK_BYTES, self.TOTAL_BYTES - self._bytes):
                self._chunks[name] = chunk
                self._bytes += len(chunk)
        return [fetched[name] if name in fetched else self._chunks[name] for _, name in places]


class StoredColumn:
    """One variable of a stored table, at a path such as ``events/kind``; rows are read when they are asked for."""

    def __init__(self, store: Any, path: str, variable: VariableSpec, metadata: Mapping[str, Any]) -> None:
        self.path = path
        self.variable = variable
        self._store = store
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
        return read_columns([self], key)[0]

    def keys(self, numbers: Iterable[int]) -> list[str]:
        """Return the places of chunks, given their numbers along the rows."""
        if len(self.shape) == 1:
            return [f"{self.path}/c/{number}" for number in numbers]
        wide = range(-(-self.shape[1] // self.chunks[1]))
        return [f"{self.path}/c/{number}/{suffix}" for number in numbers for suffix in wide]

    def joined(self, chunks: Sequence[bytes | None], rows: int) -> np.ndarray[Any, Any]:
        """Return the chunks of so many rows of chunks as one array, which each is put into at once."""
        high, *wide = self.chunks
        across = -(-self.shape[1] // wide[0]) if wide else 1
        joined = np.empty((rows * high, *(across * width for width in wide)), self.dtype)
        for number, chunk in enumerate(chunks):
            row, column = divmod(number, across)
            place = slice(row * high, (row + 1) * high), *(slice(column * w, (column + 1) * w) for w in wide)
            joined[place] = decode_chunk(chunk, self.chunks, self.variable)
        return joined


def read_columns(
    columns: Sequence[StoredColumn],
    key: RowSelector | tuple[RowSelector, ...] = slice(None),
    at_once: bool = False,
    cache: SmallChunks | None = None,
) -> list[np.ndarray[Any, Any]]:
    """Read the same rows of several columns, whose chunks are fetched together.

    ``key`` names rows, and columns of the second axis; each index acts on its own axis. ``at_once`` asks the
    one store of all columns in a single call, which pays for many small chunks. A ``cache`` fetches them instead.
    """
    rows, *across = key if isinstance(key, tuple) else (key,)
    placed = [_placed(rows, column.shape[0], column.chunks[0]) for column in columns]
    wanted = [column.keys(numbers) for column, (numbers, _) in zip(columns, placed, strict=True)]
    stores = [column._store for column in columns]
    places = [(store, name) for store, names in zip(stores, wanted, strict=True) for name in names]
    if cache is not None:
        chunks = iter(cache.fetch(places))
    else:
        chunks = iter(sync(_fetch_at_once(places) if at_once and places else _fetch(places)))
    arrays = []
    for column, names, (numbers, within) in zip(columns, wanted, placed, strict=True):
        joined = column.joined([next(chunks) for _ in names], len(numbers))
        part = joined[within]
        if len(column.shape) == 2:
            part = part[..., : column.shape[1]][..., across[0] if across else slice(None)]
        most = 2 * part.size > joined.size and part.flags.c_contiguous  # else a copy frees the rest of the chunks
        arrays.append(part if most else np.array(part, column.dtype))
    return arrays


def _placed(rows: RowSelector, count: int, chunk: int) -> tuple[Sequence[int], RowSelector]:
    """Return the numbers of the chunks that hold these rows, and where the rows are in those chunks."""
    if isinstance(rows, slice):
        start, stop, step = rows.indices(count)
        if step > 0:
            first = start // chunk
            numbers = range(first, max(first, -(-stop // chunk)) if start < stop else first)
            return numbers, slice(start - first * chunk, max(start, stop) - first * chunk, step)
        rows = np.arange(start, stop, step)
    if isinstance(rows, np.ndarray):
        rows = np.where(rows < 0, rows + count, rows)
        if rows.size and not 0 <= rows.min() <= rows.max() < count:
            raise IndexError(f"rows from {rows.min()} to {rows.max()}; there are {count}")
        wanted = np.unique(rows // chunk)
        return wanted.tolist(), np.searchsorted(wanted, rows // chunk) * chunk + rows % chunk
    row = range(count)[rows]
    return [row // chunk], row % chunk


async def _fetch(places: Iterable[tuple[Any, str]]) -> list[bytes | None]:
    """Return what lies in these places of stores, None for a chunk that was never written."""
    prototype = default_buffer_prototype()

    async def fetch_key(store: Any, name: str) -> bytes | None:
        buffer = await store.get(name, prototype)
        return None if buffer is None else buffer.to_bytes()

    return await asyncio.gather(*(fetch_key(store, name) for store, name in places))


async def _fetch_at_once(places: Sequence[tuple[Any, str]]) -> list[bytes | None]:
    """Return the same as `_fetch` for places of one store."""
    buffers = await places[0][0].get_partial_values(default_buffer_prototype(), [(name, None) for _, name in places])
    # None may also stand for an error, which a request for that chunk alone raises.
    again = iter(await _fetch(place for place, buffer in zip(places, buffers, strict=True) if buffer is None))
    return [next(again) if buffer is None else buffer.to_bytes() for buffer in buffers]


def read_group_attributes(store: Any, paths: Sequence[str]) -> list[dict[str, Any]]:
    """Return the attributes of groups; "" is the root. A group that is not there has none."""
    documents = sync(_fetch([(store, f"{path}/zarr.json".lstrip("/")) for path in paths]))
    return [{} if text is None else dict(json.loads(text)["attributes"]) for text in documents]


def open_columns(
    store: Any, rows: Any, path: Path, tables: Iterable[str] = tuple(GROUPS), only: Container[str] | None = None
) -> dict[str, StoredColumn]:
    """Return the columns of a tape by path, after a check of the sizes that they claim.

    ``rows`` are those of each table, as the root of the tape says. A column is refused if it is missing, of another
    type, or longer than its table, or if it claims more chunks than the store holds. ``only`` are the paths of
    the columns to open, by default all.
    """
    wanted: list[tuple[str, GroupSpec, VariableSpec, int]] = []
    for group in map(GROUPS.__getitem__, tables):
        default = 0 if group.added else None  # older tapes lack the tables that were added since
        claimed = rows.get(group.name, default) if isinstance(rows, dict) else None
        if not isinstance(claimed, int) or claimed < 0:
            raise damaged(path, f"its root does not say how many rows /{group.where} has")
        wanted += [(f"{group.where}/{variable.name}", group, variable, claimed) for variable in group.variables]
    wanted = [column for column in wanted if only is None or column[0] in only]
    texts = sync(_fetch([(store, f"{name}/zarr.json") for name, *_ in wanted]))
    columns: dict[str, StoredColumn] = {}
    for (name, group, variable, claimed), text in zip(wanted, texts, strict=True):
        if text is None and (variable.added or (group.added and not claimed)):  # an older tape
            dims = (group.dim, variable.axis) if variable.axis else (group.dim,)
            text = encode_array_metadata(variable, [claimed, 0][: len(dims)], [group.chunk, 8][: len(dims)], dims, [])
        if text is None:
            raise damaged(path, f"/{name} is missing")
        metadata = json.loads(text)
        _check_kind(name, group, variable, metadata, path)
        columns[name] = StoredColumn(store, name, variable, metadata)
        _check_size(columns[name], claimed, path)
    return columns


def _check_kind(name: str, group: GroupSpec, variable: VariableSpec, metadata: Mapping[str, Any], path: Path) -> None:
    dims = (group.dim, variable.axis) if variable.axis else (group.dim,)
    expected = variable.dtype, dims, ("vlen-utf8" if variable.dtype == "string" else "bytes", "zstd")
    codecs = tuple(codec["name"] for codec in metadata["codecs"])
    stored = metadata["data_type"], tuple(metadata["dimension_names"]), codecs
    if stored != expected:
        raise damaged(
            path, "/{} has type {}, dims {} and codecs {}, not {}, {} and {}".format(name, *stored, *expected)
        )
    chunks = metadata["chunk_grid"]["configuration"]["chunk_shape"]
    if not len(metadata["shape"]) == len(chunks) == len(dims) or min(chunks) < 1:
        raise damaged(path, f"/{name} has shape {metadata['shape']} and chunks {chunks}")


def _check_size(column: StoredColumn, claimed: int, path: Path) -> None:
    name = f"/{column.path}"
    axis = column.variable.axis
    if column.shape[0] != claimed:
        raise damaged(path, f"{name} has {column.shape[0]} rows, but the tape says {claimed} for its table")
    if axis and not 0 <= column.shape[1] <= AXIS_MAX[axis]:
        raise TapeError(f"{path} is refused: {name} has {column.shape[1]} columns; allowed: {AXIS_MAX[axis]}")
    if math.prod(column.chunks) * column.dtype.itemsize > CHUNK_BYTES_MAX:
        raise TapeError(f"{path} is refused: a chunk of {name} has shape {column.chunks}, over {CHUNK_BYTES_MAX} bytes")
    if column.variable.added:  # it has no chunks for rows from before it; the table's other columns vouch for its size
        return
    if column.nbytes > UNCHECKED_BYTES and _stored_chunks(column) < -(-column.shape[0] // column.chunks[0]):
        raise damaged(path, f"{name} claims {column.nbytes} bytes, but the store lacks the chunks for them")


def _stored_chunks(column: StoredColumn) -> int:
    """Return the stored chunks along the rows, by listing them, not by the column's shape."""

    async def count() -> int:
        return len({place[0] async for place in column._store.session.chunk_coordinates(f"/{column.path}")})

    return int(sync(count()))


_NEEDED = ("run_id", "words", "rows", "journal_offset", "closed")


def encode_header_attributes(header: Mapping[str, Any]) -> dict[str, msgspec.Raw]:
    """Return a journal's header for `root_attributes`, encoded once for all commits: a manifest can be megabytes long.

    The header brings ``run_id``, ``config`` (TOML), ``seeds`` by name, ``code_version``, ``manifest`` (tensor: shape,
    dtype, kind, fragment), ``initial_digest``, ``data_manifest`` and ``parent``.
    """
    run = {key: value for key, value in header.items() if key not in ("magic", "format")}
    return {key: msgspec.Raw(msgspec.json.encode(make_json_safe(value))) for key, value in run.items()}


def build_root_attributes(
    header: Mapping[str, msgspec.Raw], *, words: list[str], journal_offset: int, rows: dict[str, int], closed: bool
) -> dict[str, Any]:
    """Return the attributes of the root group: the journal's header (`header_attributes`), and the tape's own."""
    return {
        "run_id": "",
        **header,
        "format": FORMAT_NAME,
        "schema_version": SCHEMA_VERSION,
        "words": list(words),
        "rows": rows,
        "journal_offset": journal_offset,
        "closed": closed,
    }


def make_json_safe(value: Any) -> Any:
    """Return a value for JSON: bytes as hex, numbers that JSON lacks as text."""
    if isinstance(value, str | int):  # most of a long manifest
        return value
    if isinstance(value, Mapping):
        return {str(key): make_json_safe(item) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return [make_json_safe(item) for item in value]
    if isinstance(value, bytes):
        return value.hex()
    if isinstance(value, float) and not math.isfinite(value):
        return str(value)
    return value if isinstance(value, float) or value is None else str(value)


def check_root(attrs: dict[str, Any], path: Path | str) -> dict[str, Any]:
    """Return the root attributes of a readable tape; refuse another store, a newer schema and missing attributes."""
    if attrs.get("format") != FORMAT_NAME:
        raise TapeError(f"{path} holds data of something else: its root lacks format = {FORMAT_NAME!r}")
    version = attrs.get("schema_version")
    if not isinstance(version, int) or version > SCHEMA_VERSION:
        raise TapeError(
            f"{path} has schema version {version}, newer than {SCHEMA_VERSION}, the newest known here; "
            "update the workbench"
        )
    missing = [name for name in _NEEDED if name not in attrs]
    if missing:
        raise damaged(path, f"its root lacks {', '.join(missing)}")
    return attrs
