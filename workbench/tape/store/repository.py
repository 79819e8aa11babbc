"""Icechunk repository of a tape: created, opened, written in transactions, compacted.

Stores use version 1 of Icechunk's format where the library leaves a choice, so that every supported version opens them.
References to files outside the store are never authorised.
"""

import asyncio
import functools
import os
import sys
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import numpy as np
import zarr
from zarr.buffer import default_buffer_prototype
from zarr.core.sync import sync

from workbench.tape.errors import StorageFull, TapeError, first_line, reading
from workbench.tape.schema import GROUPS, GroupSpec, VariableSpec
from workbench.tape.store.arrays import (
    StoreItem,
    ceil_div,
    choose_chunk_width,
    encode_array_metadata,
    encode_chunk,
    get_dims,
)
from workbench.tape.store.columns import read_root_group

BRANCH = "main"

# Rows of a final chunk: least and most, and the number of chunks to aim for in a column. Few files read fast (each
# costs as much as decoding 100,000 numbers), but a reader of one merge decodes a chunk of some thirty columns.
FINAL_CHUNK = 16384
LARGEST_CHUNK = 65536
FINAL_CHUNKS = 4

LARGEST_CELLS = 1 << 22
"""Most numbers of a final chunk with a second axis."""

# Sizes of a writer's caches. Each commit replaces the snapshot and the manifests of the arrays that it touches.
# Icechunk's defaults, 500,000 nodes and 15 million references, would keep those of thousands of commits.
WRITER_CACHED_NODES = 1000
WRITER_CACHED_CHUNK_REFS = 1000

_DISK_FULL_PHRASES = ("no space left", "os error 28", "file too large", "quota")


class ClockStepped(TapeError):
    """The last commit is in the future of this machine's clock, which was set back, so none can follow it."""


@functools.cache
def _import_icechunk() -> Any:
    """Import Icechunk at its first use: the import starts threads, which a child made by ``fork`` would wait for."""
    import icechunk

    if "ICECHUNK_LOG" not in os.environ:
        icechunk.set_logs_filter("off")
    return icechunk


def create(path: Path) -> Any:
    """Create an empty repository in a folder."""
    icechunk = _import_icechunk()
    check_fork()
    with translate_write_errors(path):
        storage = icechunk.local_filesystem_storage(str(path))
        return icechunk.Repository.create(storage, spec_version=1)  # the tape's stored format


def is_repository(path: Path) -> bool:
    """Return whether a folder looks like an Icechunk repository of any format version, and not a plain Zarr store."""
    if not path.is_dir():
        return False
    has_icechunk_files = (path / "refs").is_dir() or (path / "repo").exists()
    return has_icechunk_files and not (path / "zarr.json").exists()


def open_repository(path: Path, *, as_writer: bool = False) -> Any:
    """Open the repository in a folder; `TapeError` for any other path.

    With ``as_writer`` its caches are kept small, because they would otherwise grow with each commit.
    """
    if not is_repository(path):
        raise TapeError(_explain_missing_tape(path))
    check_fork()
    icechunk = _import_icechunk()

    # By default Icechunk compiles regular expressions for each array, in each session and commit, to decide which
    # manifests to preload or split. A tape needs neither.
    no_preload = icechunk.ManifestPreloadConfig(max_total_refs=0, preload_if=icechunk.ManifestPreloadCondition.false())
    no_splitting = icechunk.ManifestSplittingConfig.from_dict({})
    manifest = icechunk.ManifestConfig(preload=no_preload, splitting=no_splitting)

    caching = None
    if as_writer:
        caching = icechunk.CachingConfig(
            num_snapshot_nodes=WRITER_CACHED_NODES, num_chunk_refs=WRITER_CACHED_CHUNK_REFS
        )
    config = icechunk.RepositoryConfig(manifest=manifest, caching=caching)

    with reading(path):
        storage = icechunk.local_filesystem_storage(str(path))
        return icechunk.Repository.open(storage, config)


def _explain_missing_tape(path: Path) -> str:
    """Return the error message for a path that is no repository: what is there instead, and what to give."""
    if not path.exists():
        return f"{path} holds no tape: there is no such folder; give a run folder or its tape/ folder"
    if not path.is_dir():
        return f"{path} holds no tape: it is a file; give a run folder or its tape/ folder"

    inner_tape = min(path.glob("*/tape"), default=None)
    if inner_tape is not None:
        return f"{path} holds no tape of its own, but runs; give one of them, such as {inner_tape.parent}"

    advice = "expected a folder that workbench train wrote, or its tape/ folder"
    is_zarr_store = any((path / name).exists() for name in ("zarr.json", ".zgroup", ".zmetadata"))
    if is_zarr_store:
        return f"{path} holds a Zarr store of something else; {advice}"
    return f"{path} holds no tape; {advice}"


def read_store(repository: Any) -> Any:
    """Return the Zarr store of the newest commit, read-only; it never changes under the reader."""
    check_fork()
    return repository.readonly_session(BRANCH).store


def read_root_attributes(repository: Any, path: Path) -> dict[str, Any]:
    """Return the attributes of the root group in the newest commit. ``path`` is only named in errors."""
    with reading(path):
        return read_root_group(read_store(repository))


@contextmanager
def translate_write_errors(location: str | Path) -> Iterator[None]:
    """Turn errors of Icechunk and of the file system into a `TapeError` that names the tape's location."""
    try:
        yield
    except TapeError:
        raise
    except (_import_icechunk().IcechunkError, OSError) as error:
        text = str(error).lower()
        if any(phrase in text for phrase in _DISK_FULL_PHRASES):
            raise StorageFull(
                f"no room for the tape in {location}: the disk is full; it is whole up to its last commit, and the "
                "journal beside it holds the rest; free space there and open the run again (workbench inspect)"
            ) from error
        if "timestamp" in text:
            raise ClockStepped(
                f"the tape in {location} was written later than it is now: {first_line(error)}"
            ) from error
        raise TapeError(f"the tape in {location} cannot be written: {first_line(error)}") from error


def commit(repository: Any, metadata: Iterable[StoreItem], chunks: Iterable[StoreItem], message: str) -> None:
    """Write metadata, then chunks, and commit them as one transaction.

    Parameters
    ----------
    repository
        The tape's repository.
    metadata
        Key and bytes of each ``zarr.json`` that has changed.
    chunks
        Key and bytes of each chunk that has changed.
    message
        The commit's message.
    """
    with translate_write_errors("its folder"):
        session = repository.writable_session(BRANCH)
        sync(_write_items(session.store, metadata))
        sync(_write_items(session.store, chunks))
        session.commit(message)


async def _write_items(store: Any, items: Iterable[StoreItem]) -> None:
    """Write keys of a Zarr store concurrently."""
    to_buffer = default_buffer_prototype().buffer.from_bytes
    writes = [store.set(key, to_buffer(data)) for key, data in items]
    await asyncio.gather(*writes)


def rechunk(repository: Any, words: list[str], tables: list[str]) -> None:
    """Rewrite tables that no longer grow with larger chunks, in one transaction.

    Parameters
    ----------
    repository
        The tape's repository.
    words
        The tape's vocabulary, for the arrays' metadata.
    tables
        The names of the tables. Arrays whose chunks are large enough already stay as they are.
    """
    if not tables:
        return
    with translate_write_errors("its folder"):
        session = repository.writable_session(BRANCH)
        # The last commit stays readable while the session replaces its arrays.
        old_root = zarr.open_group(read_store(repository), mode="r")

        has_changes = False
        for table in tables:
            group = GROUPS[table]
            for variable in group.variables:
                has_changes |= _rechunk_array(session.store, old_root, group, variable, words)
        if has_changes:
            session.commit("rechunk")


def choose_final_chunk_rows(rows: int, live_chunk_rows: int, width: int = 1) -> int:
    """Return the number of rows per chunk for a table that no longer grows, aiming at `FINAL_CHUNKS` chunks.

    Parameters
    ----------
    rows
        The table's length.
    live_chunk_rows
        The rows of a chunk while the table grew. The result is never smaller.
    width
        The length of the second axis.

    Examples
    --------
    >>> choose_final_chunk_rows(1000, 8192), choose_final_chunk_rows(1_000_000, 8192)
    (16384, 65536)
    >>> choose_final_chunk_rows(10**9, 8192, width=1000)
    16384
    """
    target_rows = max(1, ceil_div(rows, FINAL_CHUNKS))
    target_rows = 1 << (target_rows - 1).bit_length()  # rounded up to a power of two

    rows_max = LARGEST_CELLS // max(1, width)
    rows_max = 1 << (rows_max.bit_length() - 1)  # rounded down to a power of two

    capped_rows = min(target_rows, LARGEST_CHUNK, rows_max)
    return max(FINAL_CHUNK, live_chunk_rows, capped_rows)


def _rechunk_array(store: Any, old_root: Any, group: GroupSpec, variable: VariableSpec, words: list[str]) -> bool:
    """Copy an array from the last commit into a writable store, with its final chunks; False if that is needless."""
    path = f"{group.where}/{variable.name}"
    if variable.added and path not in old_root:  # the tape is older than this variable
        return False
    array = old_root[path]
    row_count = array.shape[0]
    width = array.shape[1] if variable.axis else 1
    chunk_rows = choose_final_chunk_rows(row_count, group.chunk, width)
    if array.chunks[0] >= chunk_rows:
        return False

    chunk_shape: tuple[int, ...] = (chunk_rows,)
    key_suffix = ""
    if variable.axis:  # one chunk spans the whole second axis
        chunk_shape = (chunk_rows, choose_chunk_width(width))
        key_suffix = "/0"

    metadata = encode_array_metadata(variable, array.shape, chunk_shape, get_dims(group, variable), words)
    sync(store.delete_dir(path))
    sync(_write_items(store, [(f"{path}/zarr.json", metadata)]))

    # One chunk at a time, so that memory does not grow with the column.
    for number, start in enumerate(range(0, row_count, chunk_rows)):
        values = np.asarray(array[start : start + chunk_rows], variable.numpy)
        key = f"{path}/c/{number}{key_suffix}"
        sync(_write_items(store, [(key, encode_chunk(values, chunk_shape, variable))]))
    return True


def now() -> datetime:
    """Return the time stamp of a commit made now."""
    return datetime.now(UTC)


def compact(repository: Any, before: datetime) -> None:
    """Drop commits with an earlier time stamp, except the newest, and the files that only they use."""
    with translate_write_errors("its folder"):
        repository.expire_snapshots(before)
        repository.garbage_collect(before)


_inherited_icechunk = False
"""Whether this process was forked from one that had imported Icechunk."""


def _note_fork() -> None:
    """Remember, in the child of a fork, whether the parent had imported Icechunk."""
    global _inherited_icechunk
    _inherited_icechunk = "icechunk" in sys.modules


os.register_at_fork(after_in_child=_note_fork)


def check_fork() -> None:
    """Refuse a process that has inherited Icechunk without its threads."""
    if _inherited_icechunk:
        raise TapeError(
            "this process was forked from one that has opened a tape or imported icechunk, and cannot open a tape "
            "itself; start it with multiprocessing.get_context('spawn') or 'forkserver'"
        )
