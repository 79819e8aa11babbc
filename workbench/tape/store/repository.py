"""Icechunk repository of a tape: created, opened, written in transactions, compacted.

Stores use version 1 of Icechunk's format where the library leaves a choice, so that every supported version opens them.
References to files outside the store are never authorised.
"""

from __future__ import annotations

import asyncio
import functools
import inspect
import os
import sys
from collections.abc import Iterable
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import numpy as np
import zarr
from zarr.core.buffer import default_buffer_prototype
from zarr.core.sync import sync

from workbench.tape.errors import StorageFull, TapeError, first_line, reading
from workbench.tape.schema import GROUPS
from workbench.tape.store.arrays import StoreItem, encode_array_metadata, encode_chunk
from workbench.tape.store.columns import read_group_attributes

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


@functools.cache
def _icechunk() -> Any:
    """Import Icechunk at its first use: the import starts threads, which a child made by ``fork`` would wait for."""
    import icechunk

    if "ICECHUNK_LOG" not in os.environ:
        icechunk.set_logs_filter("off")
    return icechunk


def create(path: Path | None) -> Any:
    """Make an empty repository in the folder ``path``, or in memory."""
    icechunk = _icechunk()
    more: dict[str, Any] = (
        {"spec_version": 1} if "spec_version" in inspect.signature(icechunk.Repository.create).parameters else {}
    )
    check_fork()
    storage = icechunk.in_memory_storage() if path is None else icechunk.local_filesystem_storage(str(path))
    with translate_write_errors(path or "memory"):
        return icechunk.Repository.create(storage, **more)


def is_repository(path: Path) -> bool:
    """Return whether a folder looks like an Icechunk repository of any format version."""
    return (
        path.is_dir() and ((path / "refs").is_dir() or (path / "repo").exists()) and not (path / "zarr.json").exists()
    )


def open_repository(path: Path, *, as_writer: bool = False) -> Any:
    """Open the repository in a folder; refuse other folders.

    ``as_writer``: it will get many commits, so that its caches are kept small.
    """
    if not path.is_dir():
        what = "it is a file" if path.exists() else "there is no such folder"
        raise TapeError(f"{path} holds no tape: {what}; give a run folder or its tape/ folder")
    if not is_repository(path):
        if inner_tape := min(path.glob("*/tape"), default=None):
            raise TapeError(f"{path} holds no tape of its own, but runs; give one of them, such as {inner_tape.parent}")
        zarr_store = any((path / name).exists() for name in ("zarr.json", ".zgroup", ".zmetadata"))
        kind = "a Zarr store of something else" if zarr_store else "no tape"
        raise TapeError(f"{path} holds {kind}; expected a folder that workbench train wrote, or its tape/ folder")
    check_fork()
    icechunk = _icechunk()
    # By default Icechunk compiles regular expressions for each array, in each session and commit: to preload
    # coordinates of geodata, and to split no manifest.
    no_preload = icechunk.ManifestPreloadConfig(max_total_refs=0, preload_if=icechunk.ManifestPreloadCondition.false())
    manifest = icechunk.ManifestConfig(preload=no_preload, splitting=icechunk.ManifestSplittingConfig.from_dict({}))
    small = icechunk.CachingConfig(num_snapshot_nodes=WRITER_CACHED_NODES, num_chunk_refs=WRITER_CACHED_CHUNK_REFS)
    config = icechunk.RepositoryConfig(manifest=manifest, caching=small if as_writer else None)
    with reading(path):
        return icechunk.Repository.open(icechunk.local_filesystem_storage(str(path)), config)


def read_store(repository: Any) -> Any:
    """Return the Zarr store of the newest commit, read-only; it never changes under the reader."""
    check_fork()
    return repository.readonly_session(BRANCH).store


def read_root_attributes(repository: Any, path: Path) -> dict[str, Any]:
    """Return the attributes of the root group in the newest commit."""
    with reading(path):
        return read_group_attributes(read_store(repository), [""])[0]


class ClockStepped(TapeError):
    """The last commit is in the future of this machine's clock, which was set back, so none can follow it."""


@contextmanager
def translate_write_errors(what: Any) -> Any:
    """Turn every error of the store into a `TapeError` while it is written."""
    try:
        yield
    except TapeError:
        raise
    except (_icechunk().IcechunkError, OSError) as error:
        text = str(error).lower()
        if any(sign in text for sign in ("no space left", "os error 28", "file too large", "quota")):
            raise StorageFull(
                f"no room for the tape in {what}: the disk is full; it is whole up to its last commit, and the journal "
                "beside it holds the rest; free space there and open the run again (workbench inspect)"
            ) from error
        if "timestamp" in text:
            raise ClockStepped(f"the tape in {what} was written later than it is now: {first_line(error)}") from error
        raise TapeError(f"the tape in {what} cannot be written: {first_line(error)}") from error


def commit(repository: Any, metadata: Iterable[StoreItem], chunks: Iterable[StoreItem], message: str) -> None:
    """Write metadata, then chunks, and commit them as one transaction."""
    with translate_write_errors("its folder"):
        session = repository.writable_session(BRANCH)
        sync(_put(session.store, metadata))
        sync(_put(session.store, chunks))
        session.commit(message)


async def _put(store: Any, items: Iterable[StoreItem]) -> None:
    to_buffer = default_buffer_prototype().buffer.from_bytes
    await asyncio.gather(*(store.set(key, to_buffer(data)) for key, data in items))


def rechunk(repository: Any, words: list[str], tables: list[str]) -> None:
    """Rewrite the arrays of these tables, which have several chunks, with larger ones, in one transaction."""
    if not tables:
        return
    with translate_write_errors("its folder"):
        session = repository.writable_session(BRANCH)
        root = zarr.open_group(read_store(repository), mode="r")  # the last commit, which the session leaves as it is
        done = [
            _rechunk_array(session.store, root, name, v.name, words) for name in tables for v in GROUPS[name].variables
        ]
        if any(done):
            session.commit("rechunk")


def choose_final_chunk_rows(rows: int, usual: int, width: int = 1) -> int:
    """Return the rows of a chunk for a table that no longer grows; ``usual`` applied while it grew.

    >>> final_chunk(1000, 8192), final_chunk(1_000_000, 8192), final_chunk(10**9, 8192, width=1000)
    (16384, 65536, 16384)
    """
    even = 1 << max(0, -(-rows // FINAL_CHUNKS) - 1).bit_length()
    return max(FINAL_CHUNK, usual, min(even, LARGEST_CHUNK, 1 << (LARGEST_CELLS // max(1, width)).bit_length() - 1))


def _rechunk_array(store: Any, root: Any, group_name: str, name: str, words: list[str]) -> bool:
    group = GROUPS[group_name]
    variable = group.variable(name)
    path = f"{group.where}/{name}"
    if variable.added and path not in root:
        return False
    array = root[path]
    final = choose_final_chunk_rows(array.shape[0], group.chunk, *array.shape[1:])
    if array.chunks[0] >= final:
        return False
    chunk = (final, *(max(8, -(-n // 8) * 8) for n in array.shape[1:]))
    metadata = encode_array_metadata(variable, array.shape, chunk, [group.dim, variable.axis][: array.ndim], words)
    suffix = "/0" * (array.ndim - 1)
    sync(store.delete_dir(path))
    sync(_put(store, [(f"{path}/zarr.json", metadata)]))
    for number, start in enumerate(range(0, array.shape[0], final)):  # one chunk in memory, however long the column
        values = np.asarray(array[start : start + final], variable.numpy)
        sync(_put(store, [(f"{path}/c/{number}{suffix}", encode_chunk(values, chunk, variable))]))
    return True


def now() -> datetime:
    """Return the time stamp of a commit made now."""
    return datetime.now(UTC)


def compact(repository: Any, before: datetime) -> None:
    """Drop commits with an earlier time stamp, and the files that only they use."""
    with translate_write_errors("its folder"):
        repository.expire_snapshots(before)
        repository.garbage_collect(before)


_inherited_icechunk = False
"""Whether this process was forked from one that had imported Icechunk."""


def _note_fork() -> None:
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
