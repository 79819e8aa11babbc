"""Columns of the commit that a reader has opened, which stay readable when a compaction removes that commit.

A recorder only appends rows, and changes none that is settled. So a later commit has the same values, except in the few
unsettled rows, which the reader keeps in memory.
"""

from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

import numpy as np

from workbench.tape.errors import TapeError, reading
from workbench.tape.journal.hash_chain import ChainHead, extend_chain
from workbench.tape.run_folder import RunFolder
from workbench.tape.schema import GROUPS
from workbench.tape.store import repository
from workbench.tape.store.columns import (
    RowSelector,
    StoredColumn,
    check_root,
    open_columns,
    read_columns,
    read_root_group,
)
from workbench.tape.store.fetching import ChunkFiles
from workbench.utils.array_type import Array

_TRIES = 3
_MUTABLE = {group.where for group in GROUPS.values() if group.mutable}


class OpenedCommit:
    """Reader of the columns of one commit.

    Parameters
    ----------
    path : Path
        Folder of the tape.
    attrs : mapping
        Attributes of the commit's root.
    columns : mapping
        Its columns by path, such as ``events/kind``.
    settled : mapping
        Rows of a mutable table that no later record changes, by table; none of a table that is not named.
    """

    def __init__(
        self, path: Path, attrs: Mapping[str, Any], columns: Mapping[str, StoredColumn], settled: Mapping[str, int]
    ) -> None:
        self._path = path
        self._absolute_path = path.absolute()
        self._columns = columns
        self._settled = settled
        self._words = list(attrs["words"])
        self._head = _chain_head(attrs)
        self._later: Mapping[str, StoredColumn] = {}
        self._unsettled: dict[str, Array] = {}
        self._files = ChunkFiles(self._absolute_path)

    def __deepcopy__(self, memo: dict[int, Any]) -> OpenedCommit:
        return self  # or a copy of one column would copy the rows that all others keep

    def keep_unsettled(self, names: Iterable[str]) -> None:
        """Read and keep the rows of these columns that later commits may change."""
        by_start: dict[int, list[str]] = {}
        for name in names:
            start = self._settled_rows(name)
            if start < self._columns[name].shape[0] and name not in self._unsettled:
                by_start.setdefault(start, []).append(name)
        for start, together in by_start.items():
            tails = read_columns([self._columns[name] for name in together], slice(start, None))
            self._unsettled.update(zip(together, tails, strict=True))

    def _settled_rows(self, name: str) -> int:
        table = name.rpartition("/")[0]
        return self._settled.get(table, 0) if table in _MUTABLE else self._columns[name].shape[0]

    def read(self, names: Sequence[str], key: tuple[RowSelector, ...] = (slice(None),)) -> list[Array]:
        """Return the same rows of several columns; ``key`` is as for `read_columns`."""
        repository.check_fork()
        for _ in range(_TRIES - 1):
            with suppress(TapeError):
                return self._read(names, key)
            with suppress(TapeError):  # the next try names what is wrong
                self._follow_newest_commit()
        return self._read(names, key)

    def _read(self, names: Sequence[str], key: tuple[RowSelector, ...]) -> list[Array]:
        with reading(self._path):
            if self._later:
                return [self._read_later(name, *key) for name in names]
            columns = [self._columns[name] for name in names]
            if not _is_whole(key, columns[0].shape):  # the caller keeps a whole column, and does not ask again
                self.keep_unsettled(names)
            elif len(columns) > 1:  # a small table takes one call to Icechunk, and its files one for each column
                return read_columns(columns, key)
            return read_columns(columns, key, files=self._files)

    def _read_later(self, name: str, rows: RowSelector, across: RowSelector = slice(None)) -> Array:
        """Return rows as they were, from the later commit and the unsettled rows."""
        count, *width = self._columns[name].shape
        rows = _within(rows, count)
        settled = self._settled_rows(name)
        values = self._later[name][(rows, *map(slice, width))]
        if settled < count:
            numbers = np.arange(count)[rows]
            if (is_unsettled := numbers >= settled).any():
                self.keep_unsettled([name])
                values[is_unsettled] = self._unsettled[name][numbers[is_unsettled] - settled]
        return values[..., across] if width else values

    def _follow_newest_commit(self) -> None:
        """Read from the tape's newest commit from now on, if its journal continues that of the opened one."""
        path = self._absolute_path
        with reading(path):
            store = repository.read_store(repository.open_repository(path))
            attrs = check_root(read_root_group(store), path)
            head = _chain_head(attrs)
            if self._head is None or head is None or attrs["words"][: len(self._words)] != self._words:
                return
            # The run's id is not enough: a standby or a restored copy may have continued it differently.
            if extend_chain(RunFolder(path.parent).journal, self._head, head.offset) == head:
                self._later = open_columns(store, attrs["rows"], path)
                self._head = head


def _chain_head(attrs: Mapping[str, Any]) -> ChainHead | None:
    """Return how far a commit reaches in its journal; None for a tape from before heads were recorded."""
    return ChainHead(attrs["journal_head"], int(attrs["journal_offset"])) if "journal_head" in attrs else None


def _is_whole(key: tuple[RowSelector, ...], shape: tuple[int, ...]) -> bool:
    axes = zip(key, shape, strict=False)
    return all(isinstance(index, slice) and len(range(size)[index]) == size for index, size in axes)


def _within(rows: RowSelector, count: int) -> RowSelector:
    """Return the selector that picks in a longer column what ``rows`` picks among its first ``count`` rows."""
    if isinstance(rows, slice):
        start, stop, step = rows.indices(count)
        return slice(start, stop, step) if step > 0 else np.arange(start, stop, step)
    if isinstance(rows, np.ndarray):
        if rows.size and not -count <= rows.min() <= rows.max() < count:
            raise IndexError(f"rows from {rows.min()} to {rows.max()}; there are {count}")
        return np.where(rows < 0, rows + count, rows)
    return range(count)[rows]
