"""Recorder: it turns the journal into commits of the tape.

Every commit holds the journal's offset that it reaches, in the same transaction. So a crash between two commits loses
nothing and doubles nothing. All state can be read back from the tape.
"""

import os
import re
import shutil
import time
from collections import deque
from collections.abc import Callable, Iterable
from datetime import datetime
from functools import partial
from pathlib import Path
from typing import Any, cast

from workbench.tape.commit_builder import SLICE_BYTES, CommitBuilder
from workbench.tape.errors import reading
from workbench.tape.journal.file import JournalContents, read_header
from workbench.tape.run_folder import FileLock, RunFolder, open_run_folder
from workbench.tape.slices import columns as sliced_columns
from workbench.tape.slices.stored_extents import ATTRIBUTE as EXTENTS
from workbench.tape.slices.tape import SlicedTape
from workbench.tape.store import repository
from workbench.tape.store.arrays import StoreItem, encode_group_metadata
from workbench.tape.store.batches import ColumnarRecords
from workbench.tape.store.columns import open_columns, read_root_group
from workbench.utils.ownership import vacate
from workbench.utils.run_layout import TAPE_DRAFT, TAPE_LAYOUT

COMMIT_INTERVAL_S = 10.0
"""Least time between two commits while a run trains. Readers add what the journal holds beyond the last one."""
COMPACT_COMMITS = 500
"""Commits between two compactions."""
KEEP_S = 600.0
"""Age up to which a compaction keeps commits, for readers that have them open."""
SHARE_MAX = 0.01
"""Largest share of the machine's cores that recording may take."""
COST_EMA_FACTOR = 0.125
"""Weight of the latest drain in the moving average of the cost."""


def drain_interval_s(cost_s: float = 0.0) -> float:
    """Return the seconds between two drains, each of which commits the journal's new records to the tape.

    The interval is longer if one costs much processor time (``cost_s``): recording takes at most 1 % of the cores.
    """
    cores = os.cpu_count() or 1
    return max(COMMIT_INTERVAL_S, cost_s / (SHARE_MAX * cores))


class Recorder:
    """The single writer of a run's tape, which is created if there is none. A second writer is refused.

    Parameters
    ----------
    run_folder
        A run folder with a journal.
    steps
        The number of steps that a new tape will get, if known. Its largest tables then have their final chunk size
        from the start.
    lazy
        Commit no empty tape: a new one appears with the first drain. Until then, readers use the journal.
    """

    repository: Any
    """The tape's repository; None while a lazy recorder has not made one."""

    def __init__(self, run_folder: str | Path | RunFolder, *, steps: int = 0, lazy: bool = False) -> None:
        if not isinstance(run_folder, RunFolder):
            run_folder = open_run_folder(run_folder)
        self.folder = run_folder
        self.repository = None
        self._expected_steps = steps
        self._drain_cost_s = 0.0  # a moving average, 0 before the first drain
        self._commits_since_compaction = 0
        self._commit_times: deque[tuple[float, datetime]] = deque()  # by the monotonic clock and by the wall clock

        # Before the lock, whose file would change a folder that turns out to hold no run.
        self.header = read_header(self.folder.journal)

        self._lock: FileLock | None = FileLock(self.folder.tape_lock, f"the tape of {self.folder.path}")
        try:
            self._builder = CommitBuilder(self.folder, self.header, lambda: repository.read_store(self.repository))
            self._load_newest_commit()
            if self.repository is None and not lazy:
                self._commit("new tape")
        except BaseException:
            self.release()
            raise

    def _create_tape_folder(self, metadata: Iterable[StoreItem], chunks: Iterable[StoreItem], message: str) -> None:
        """Create and open the tape with its first commit. It is built as a draft, so a tape is never half made."""
        # Each try has its own draft, since the writes of an interrupted one may still be arriving.
        draft = self.folder.path / f"tape.new-{time.monotonic_ns()}"
        try:
            repository.create(draft)
            repository.commit(repository.open_repository(draft, as_writer=True), metadata, chunks, message)
            with repository.translate_write_errors(self.folder.tape):
                draft.rename(self.folder.tape)
        finally:
            self._remove_drafts()
        self.repository = repository.open_repository(self.folder.tape, as_writer=True)

    def _remove_drafts(self) -> None:
        """Remove the drafts of a first commit that failed, or whose recorder was killed. This needs the lock."""
        for path in self.folder.path.glob("tape.*"):
            if re.fullmatch(TAPE_DRAFT, path.name):
                shutil.rmtree(path, ignore_errors=True)

    def _load_newest_commit(self) -> None:
        """Set the recorder's state to that of the tape's newest commit, if any. Refuse the tape of another run."""
        if self.repository is None:
            if not self.folder.tape.exists():
                self._builder.start_empty(self._expected_steps)
                return
            self.repository = repository.open_repository(self.folder.tape, as_writer=True)
        self._builder.load()

    @property
    def offset(self) -> int:
        """Bytes of the journal that the tape holds."""
        return self._builder.offset

    @property
    def closed(self) -> bool:
        """Whether the tape is marked as complete."""
        return self._builder.closed

    @property
    def events(self) -> int:
        """Number of events on the tape."""
        return self._builder.tables.events

    @property
    def interval_s(self) -> float:
        """Time until the next drain of a run that trains (`drain_interval_s`)."""
        return drain_interval_s(self._drain_cost_s)

    def drain(self, last: bool = False, limit_bytes: int | None = None) -> int:
        """Commit the journal's new records to the tape, and return their number. The journal is not changed.

        On a full disk (`StorageFull`) the tape remains at its last commit, and another call continues.

        Parameters
        ----------
        last
            Whether the journal is complete. The commit that reaches its end then marks the tape as closed.
        limit_bytes
            If given, only one slice of about this size is committed.
        """
        events_before = self.events
        cpu_start_s = time.process_time()
        wall_start_s = time.perf_counter()

        self._commit_new_slices(last, limit_bytes)
        if self._commits_since_compaction >= COMPACT_COMMITS:
            self._drop_old_commits()
            self._commits_since_compaction = 0

        new_events = self.events - events_before
        if new_events > 0:
            cpu_s = time.process_time() - cpu_start_s
            wall_s = time.perf_counter() - wall_start_s
            # Other threads inflate the CPU time, and waiting the wall time, so the smaller is nearer the true cost.
            self._update_average_cost(min(cpu_s, wall_s))
        return new_events

    def _commit_new_slices(self, is_last_drain: bool, limit_bytes: int | None) -> None:
        """Commit the journal slice by slice up to its present end, or only one slice of ``limit_bytes``."""
        # Later records wait for the next call, otherwise this one might never end.
        with reading(self.folder.journal):
            journal_bytes = self.folder.journal.stat().st_size

        for contents in self._builder.read_new_slices(journal_bytes, limit_bytes or SLICE_BYTES):
            closes_tape = is_last_drain and contents.offset >= journal_bytes
            self._write_or_reset(partial(self._commit_slice, contents, closes_tape))
            if limit_bytes:
                return

    def _update_average_cost(self, cost_s: float) -> None:
        if self._drain_cost_s == 0:  # the first sample
            self._drain_cost_s = cost_s
        else:
            self._drain_cost_s += COST_EMA_FACTOR * (cost_s - self._drain_cost_s)

    def take(self, records: ColumnarRecords, end: int) -> None:
        """Commit records that the journal just got, up to its length ``end`` [bytes], without reading them again."""
        contents = JournalContents(
            records=cast("Any", records),  # the tables also accept records in columns
            inputs=[],
            positions=[],
            offset=end,
            dropped_bytes=0,
        )
        was_reset = self._write_or_reset(partial(self._commit_slice, contents))
        if was_reset:
            self.drain()

    def _write_or_reset(self, write: Callable[[], None]) -> bool:
        """Call ``write``, and return whether the tape had to be replaced by an empty one instead.

        That happens if the wall clock was set back, so that no commit can follow the last. The caller must then drain
        the journal again.
        """
        try:
            write()
        except repository.ClockStepped:
            if self._lock is None:  # without the lock, the folder is not ours to change
                raise
            vacate(self.folder.tape, TAPE_LAYOUT)  # deletes the tape's own files, and moves any others aside
            self._commit_times.clear()
            self.repository = None
            self._builder.start_empty(self._expected_steps)
            self._commit("new tape")
            return True
        return False

    def _commit_slice(self, contents: JournalContents, closes_tape: bool = False) -> None:
        """Add one slice of the journal to the tables and commit it. After any error, return to the last commit."""
        try:
            self._builder.add(contents)
            if closes_tape:
                self._commit_as_closed()
            else:
                self._commit(f"events to {self.events}")
        except BaseException as error:
            self._load_newest_commit()
            if bad_value := self._builder.describe_bad_value(error):
                raise bad_value from error
            raise

    def _commit(self, message: str) -> None:
        """Write the changes to the tables, and the journal's offset and hash, in one transaction."""
        metadata, chunks = self._builder.encode()
        if self.repository is None:
            self._create_tape_folder(metadata, chunks, message)
        else:
            repository.commit(self.repository, metadata, chunks, message)

        self._builder.mark_committed()
        self._commits_since_compaction += 1
        self._commit_times.append((time.monotonic(), repository.now()))

    def _commit_as_closed(self) -> None:
        """Commit the tape marked as complete. This releases nothing."""
        self._builder.mark_closed()
        self._commit("closed")

    def _drop_old_commits(self) -> None:
        """Drop the commits that are older than `KEEP_S` by the monotonic clock, since the wall clock may jump."""
        cutoff_s = time.monotonic() - KEEP_S
        cutoff_timestamp = None
        while self._commit_times:
            monotonic_s, timestamp = self._commit_times[0]
            if monotonic_s > cutoff_s:
                break
            cutoff_timestamp = timestamp
            self._commit_times.popleft()

        if cutoff_timestamp is not None:
            repository.compact(self.repository, cutoff_timestamp)

    def close(self) -> None:
        """Drain the rest, mark the tape closed, compact and release it; afterwards the recorder may not be used.

        Compaction leaves one commit with few, larger chunks. Readers that are open go on from that one.
        """
        if self.closed and self._lock is None:
            return
        try:
            was_reset = self._write_or_reset(self._finish_tape)
            if was_reset:
                self._finish_tape()
        finally:
            self.release()

    def _finish_tape(self) -> None:
        """Commit the rest of the journal as closed, enlarge the chunks, and drop all commits but the newest."""
        self.drain(last=True)
        if not self.closed:  # the journal had nothing new, or ends in a torn frame
            self._commit_as_closed()

        tables = self._builder.tables.tables
        tables_with_several_chunks = [name for name, table in tables.items() if table.rows > table.chunk]
        repository.rechunk(self.repository, self._builder.tables.words.words, tables_with_several_chunks)
        self._store_extents()
        repository.compact(self.repository, repository.now())

    def _store_extents(self) -> None:
        """Commit the extents, the ranges of values in each slice of rows, which spares readers a pass over columns.

        A tape that is read as a single slice needs none.
        """
        if self.events <= sliced_columns.rows_per_slice(0):
            return

        with reading(self.folder.tape):
            store = repository.read_store(self.repository)
            attrs = read_root_group(store)
            columns_by_table: dict[str, dict[str, Any]] = {}
            for path, column in open_columns(store, attrs["rows"], self.folder.tape).items():
                table, _slash, name = path.partition("/")
                columns_by_table.setdefault(table, {})[name] = column
            attrs[EXTENTS] = SlicedTape(columns_by_table).extents_attribute()

        root_metadata = ("zarr.json", encode_group_metadata(attrs))
        repository.commit(self.repository, [root_metadata], [], "extents")

    def release(self) -> None:
        """Release the tape's lock without draining or closing it."""
        if self._lock is None:
            return
        try:
            self._remove_drafts()
        finally:
            self._lock.release()
            self._lock = None

    def __enter__(self) -> Recorder:
        return self

    def __exit__(self, error_type: type[BaseException] | None, *_: object) -> None:
        if error_type is None:
            self.close()
        else:
            self.release()


def rebuild_tape(run_folder: str | Path) -> int:
    """Move a damaged tape away and build a new one from the whole journal; return its number of events."""
    folder = open_run_folder(run_folder)
    read_header(folder.journal)  # without a readable journal, fail before the tape is moved

    with FileLock(folder.tape_lock, f"the tape of {folder.path}"):
        if folder.tape.exists():
            number = 1
            while (folder.path / f"tape.damaged-{number}").exists():
                number += 1
            folder.tape.rename(folder.path / f"tape.damaged-{number}")

    with Recorder(folder) as recorder:
        recorder.drain()
    return recorder.events
