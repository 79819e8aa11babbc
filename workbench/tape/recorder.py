"""Recorder: it turns the journal into commits of the tape.

Every commit holds the journal's offset that it reaches, in the same transaction. So a crash between two commits loses
nothing and doubles nothing. All state can be read back from the tape.
"""

from __future__ import annotations

import os
import shutil
import time
from collections import deque
from collections.abc import Callable
from datetime import datetime
from functools import partial
from pathlib import Path
from typing import Any

import msgspec

from workbench.tape.errors import TapeError, first_line, reading
from workbench.tape.journal.file import JournalContents, read_header, read_journal
from workbench.tape.journal.hash_chain import ChainHead, extend_chain
from workbench.tape.run_folder import FileLock, RunFolder, open_run_folder
from workbench.tape.schema import GROUPS
from workbench.tape.slices import columns as sliced_columns
from workbench.tape.slices.stored_extents import ATTRIBUTE as EXTENTS
from workbench.tape.slices.tape import SlicedTape
from workbench.tape.store import repository
from workbench.tape.store.arrays import StoreItem, encode_group_metadata
from workbench.tape.store.batches import ColumnarRecords
from workbench.tape.store.columns import (
    build_root_attributes,
    check_root,
    encode_header_attributes,
    open_columns,
    read_columns,
    read_group_attributes,
)
from workbench.tape.store.tables import RecorderPlace, TapeTables
from workbench.utils.ownership import vacate
from workbench.utils.run_layout import TAPE_LAYOUT

SLICE_BYTES = 8 << 20
"""Most bytes of the journal in one commit, which bounds the memory of a long drain."""
PLACE = "recorder_place"
"""Root attribute with the `RecorderPlace`."""
COMPACT_COMMITS = 500
KEEP_S = 600.0
SHARE_MAX = 0.01
"""Commits between two compactions; age up to which commits stay for open readers; share of the cores for recording."""


def drain_interval_s(elapsed_s: float, cost_s: float = 0.0) -> float:
    """Return the seconds between two drains of a run that is ``elapsed_s`` old: 1 in the first hour, then 10.

    The interval is longer if one drain costs much processor time (``cost_s``): recording takes at most 1 % of the
    cores.
    """
    return max(1.0 if elapsed_s < 3600.0 else 10.0, cost_s / (SHARE_MAX * (os.cpu_count() or 1)))


class Recorder:
    """The single writer of a run's tape, which is made if there is none; a second writer is refused.

    ``in_memory`` lays the tape into memory instead, from the journal's beginning; the folder is only read. A new tape
    that is known to get so many ``steps`` has final chunks of its largest tables from the start.
    """

    def __init__(self, run_folder: str | Path | RunFolder, *, in_memory: bool = False, steps: int = 0) -> None:
        self._steps = steps
        self.folder = run_folder if isinstance(run_folder, RunFolder) else open_run_folder(run_folder)
        self._lock = None if in_memory else FileLock(self.folder.tape_lock, f"the tape of {self.folder.path}")
        try:
            self.header = read_header(self.folder.journal)
            self._attributes = encode_header_attributes(self.header)
            self._commits = 0
            self._cost_s = 0.0
            self._titles = list[StoreItem]()
            self._committed: deque[tuple[float, datetime]] = deque()
            if self.folder.tape.exists() and not in_memory:
                self.repository = repository.open_repository(self.folder.tape, as_writer=True)
                self._load()
            else:
                self.repository = self._new(in_memory)
        except BaseException:
            self.release()
            raise

    def _new(self, in_memory: bool) -> Any:
        if in_memory:
            return self._create(None)
        fresh = self.folder.path / f"tape.new-{os.getpid()}"
        shutil.rmtree(fresh, ignore_errors=True)
        try:
            self._create(fresh)
        except BaseException:
            shutil.rmtree(fresh, ignore_errors=True)
            raise
        fresh.rename(self.folder.tape)  # a tape folder that exists is a whole tape
        return repository.open_repository(self.folder.tape, as_writer=True)

    def _create(self, path: Path | None) -> Any:
        self.repository = repository.create(path)
        self._tables = TapeTables(stored_seqs=self._stored_seqs)
        self.offset = 0
        self.closed = False
        self._link = ChainHead()
        width = len(self.header.get("imported", {}).get("replicas", ()))
        for name in ("events", "steps"):
            table = self._tables.tables[name]
            if self._steps > table.chunk:
                table.chunk = repository.choose_final_chunk_rows(self._steps, table.chunk, width)
        paths = dict.fromkeys(group.where for group in GROUPS.values())
        self._titles = [(f"{p}/zarr.json", encode_group_metadata({"long_name": GROUPS[p].title})) for p in paths]
        self._commit("new tape")
        return self.repository

    def _load(self) -> None:
        """Restore the state from the tape's newest commit."""
        with reading(self.folder.tape):
            store = repository.read_store(self.repository)
            attrs = check_root(read_group_attributes(store, [""])[0], self.folder.tape)
            if attrs["run_id"] != self.header.get("run_id", ""):
                raise TapeError(
                    f"{self.folder.tape} is the tape of run {attrs['run_id']!r}, but the journal beside it is of "
                    f"{self.header.get('run_id')!r}; move one of them away"
                )
            self.offset = int(attrs["journal_offset"])
            self.closed = bool(attrs["closed"])
            self._link = ChainHead(attrs["journal_head"], self.offset) if "journal_head" in attrs else ChainHead()
            columns = open_columns(store, attrs["rows"], self.folder.tape)
            place = msgspec.convert(attrs[PLACE], RecorderPlace, str_keys=True) if PLACE in attrs else None
            self._tables = TapeTables(attrs["words"], columns, self._stored_seqs, place)

    def _stored_seqs(self, start: int, stop: int) -> list[Any]:
        """Return the columns ``process`` and ``seq`` of these events in the newest commit."""
        with reading(self.folder.tape):
            store = repository.read_store(self.repository)
            columns = open_columns(store, read_group_attributes(store, [""])[0]["rows"], self.folder.tape, ["events"])
            return read_columns([columns["events/process"], columns["events/seq"]], slice(start, stop))

    @property
    def events(self) -> int:
        return self._tables.events

    def interval_s(self, elapsed_s: float) -> float:
        """Return the seconds until the next drain of a run that is ``elapsed_s`` old (`drain_interval_s`)."""
        return drain_interval_s(elapsed_s, self._cost_s)

    def drain(self, last: bool = False, limit_bytes: int | None = None) -> int:
        """Commit the journal's new records, and close the tape with them if they are the ``last``; return their number.

        With ``limit_bytes`` only one slice of about that size is committed. On a full disk (`StorageFull`) the tape
        remains at its last commit, and another call continues.
        """
        before = self.events
        cost = time.process_time()
        wall = time.perf_counter()
        with reading(self.folder.journal):
            end = self.folder.journal.stat().st_size
        while self.offset < end:  # later records wait for the next call, otherwise this one might never end
            contents = read_journal(self.folder.journal, self.offset, limit_bytes or SLICE_BYTES)
            if contents.offset == self.offset:
                break
            self._or_anew(partial(self._transact, contents, last and contents.offset >= end))
            if limit_bytes:
                break
        if self._commits >= COMPACT_COMMITS:
            self._compact()
            self._commits = 0
        if self.events > before:
            # the process may do other work too, or may have waited: the smaller number is the cost of recording
            cost_s = min(time.process_time() - cost, time.perf_counter() - wall)
            self._cost_s += 0.125 * (cost_s - self._cost_s) if self._cost_s else cost_s
        return self.events - before

    def take(self, records: ColumnarRecords, end: int) -> None:
        """Commit records that the journal just got, up to its length ``end`` [bytes], without reading them again."""
        listed: Any = records
        if self._or_anew(partial(self._transact, JournalContents(self.header, listed, [], [], end, 0))):
            self.drain()

    def _or_anew(self, write: Callable[[], None]) -> bool:
        """Write, or rebuild the tape from the journal if no commit can follow the last; return whether it was
        rebuilt.
        """
        try:
            write()
            return False
        except repository.ClockStepped:
            if self._lock is None:
                raise
            vacate(self.folder.tape, TAPE_LAYOUT)
            self._committed.clear()
            self.repository = self._new(in_memory=False)
            return True

    def _transact(self, contents: JournalContents, last: bool = False) -> None:
        """Add one slice of the journal and commit it, or leave everything as it was."""
        try:
            self._tables.enter(contents)
            self.offset = contents.offset
            self.closed = False
            if last:
                self._commit_closed()
            else:
                self._commit(f"events to {self.events}")
        except BaseException as error:
            self._load()
            if isinstance(error, ArithmeticError | TypeError | ValueError) and not isinstance(error, TapeError):
                raise TapeError(
                    f"{self.folder.journal} holds a record near byte {self.offset} that the tape cannot hold: "
                    f"{first_line(error)}"
                ) from error
            raise

    def _commit(self, message: str) -> None:
        attrs = build_root_attributes(
            self._attributes,
            words=self._tables.words.words,
            journal_offset=self.offset,
            rows=self._tables.rows,
            closed=self.closed,
        )
        self._link = extend_chain(self.folder.journal, self._link, self.offset)
        attrs["journal_head"] = self._link.head
        attrs[PLACE] = self._tables.place()
        metadata = [("zarr.json", encode_group_metadata(attrs)), *self._tables.metadata()]
        repository.commit(self.repository, [*self._titles, *metadata], self._tables.chunks(), message)
        self._tables.committed()
        self._titles = []
        self._commits += 1
        self._committed.append((time.monotonic(), repository.now()))

    def _commit_closed(self) -> None:
        self.closed = True
        for table in self._tables.tables.values():
            table.touch()  # each names the whole vocabulary, whenever its own last row came
        self._commit("closed")

    def _compact(self) -> None:
        """Drop old commits, by this process's own clock, since the machine's may be changed."""
        long_ago = time.monotonic() - KEEP_S
        before = None
        while self._committed and self._committed[0][0] <= long_ago:
            before = self._committed.popleft()[1]
        if before is not None:
            repository.compact(self.repository, before)

    def close(self) -> None:
        """Drain the rest, mark the tape closed, compact and release it; afterwards the recorder may not be used.

        Compaction leaves one commit with few, larger chunks. Readers that are open go on from that one.
        """
        if self.closed and self._lock is None:
            return
        try:
            if self._or_anew(self._finish):
                self._finish()
        finally:
            self.release()

    def _finish(self) -> None:
        self.drain(last=True)
        if not self.closed:
            self._commit_closed()
        tables = self._tables.tables.items()
        grown = [name for name, table in tables if table.rows > table.chunk]
        repository.rechunk(self.repository, self._tables.words.words, grown)
        self._store_extents()
        repository.compact(self.repository, repository.now())

    def _store_extents(self) -> None:
        """Add the extents to the root of a tape of several slices, which spares readers a pass over its columns."""
        if self.events <= sliced_columns.rows_per_slice(0):
            return
        with reading(self.folder.tape):
            store = repository.read_store(self.repository)
            attrs = read_group_attributes(store, [""])[0]
            tables = dict[str, dict[str, Any]]()
            for path, column in open_columns(store, attrs["rows"], self.folder.tape).items():
                table, _, name = path.partition("/")
                tables.setdefault(table, {})[name] = column
            attrs[EXTENTS] = SlicedTape(tables).extents_attribute()
        repository.commit(self.repository, [("zarr.json", encode_group_metadata(attrs))], [], "extents")

    def release(self) -> None:
        """Release the tape without draining or closing it."""
        if self._lock is not None:
            self._lock.release()
            self._lock = None

    def __enter__(self) -> Recorder:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if kind is None:
            self.close()
        else:
            self.release()


def rebuild_tape(run_folder: str | Path) -> int:
    """Move a damaged tape away and build a new one from the whole journal; return its number of events."""
    folder = open_run_folder(run_folder)
    read_header(folder.journal)
    with FileLock(folder.tape_lock, f"the tape of {folder.path}"):
        if folder.tape.exists():
            number = 1
            while (aside := folder.path / f"tape.damaged-{number}").exists():
                number += 1
            folder.tape.rename(aside)
    with Recorder(folder) as recorder:
        recorder.drain()
    return recorder.events
