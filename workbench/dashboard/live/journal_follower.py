"""Reader that folds each record of a growing journal once into the history of its run."""

import threading
from collections.abc import Sequence
from pathlib import Path

from workbench.config import RunConfig
from workbench.dashboard.live.history import RunHistory
from workbench.protocol.settings import settings_book_of
from workbench.tape import TapeError
from workbench.tape.journal.file import read_header, read_journal
from workbench.tape.run_files import fragmentation_of_header

CHUNK_BYTES = 256 << 10
"""Part of the journal that is read at once, which bounds memory and the time for which the history is locked."""


class JournalFollower:
    """Keeps a `RunHistory` up to date with the journal at ``path``.

    history_lock: held while records enter the history
    stopping: ends a long read early
    fragment_sizes: parameters of each fragment; empty until the journal has been opened
    scenario: text of the faults that were planned for the run; None until the journal has been opened
    read_share: part of the journal that has been read, 0 to 1; below 1 while a late watcher catches up
    problem: why the journal cannot be read on; None if it can
    """

    def __init__(self, path: Path, config: RunConfig, history_lock: threading.Lock, stopping: threading.Event) -> None:
        self._path = path
        self._config = config
        self._history_lock = history_lock
        self._stopping = stopping
        self._reading_lock = threading.Lock()
        self._offset = 0
        self.history = self._make_history()
        self.fragment_sizes: Sequence[int] = ()
        self.scenario: str | None = None
        self.read_share = 0.0
        self.problem: str | None = None

    @property
    def has_caught_up(self) -> bool:
        return self.read_share == 1

    def catch_up(self) -> None:
        """Fold what the journal has gained into the history. Any thread may call this."""
        with self._reading_lock:
            try:
                self._read_to_end()
            except OSError:  # there is no journal yet, or its folder is gone
                return
            except TapeError as error:
                is_at_header = self._offset == 0  # which may be half written
                self.problem = None if is_at_header else str(error)
            else:
                self.problem = None

    def _make_history(self) -> RunHistory:
        return RunHistory(self._config.learners, settings_book_of(self._config).in_force(), self._config)

    def _read_to_end(self) -> None:
        size = self._path.stat().st_size
        if size < self._offset:  # a standby has replaced the journal
            self._offset = 0
            self.history = self._make_history()

        while self._offset < size and not self._stopping.is_set():
            previous_offset = self._offset
            self._read_chunk()
            if self._offset <= previous_offset:  # the last frame is still being written
                break
            is_near_end = size - self._offset < CHUNK_BYTES
            self.read_share = 1.0 if is_near_end else self._offset / size
        self.read_share = 1.0

    def _read_chunk(self) -> None:
        """Fold the next whole frames into the history, and move behind them."""
        contents = read_journal(self._path, self._offset, CHUNK_BYTES)
        if self._offset == 0 and (header := read_header(self._path)).get("manifest"):
            self.fragment_sizes = fragmentation_of_header(header, self._config.fragments).sizes
            self.scenario = header.get("faults", {}).get("scenario", "")
        with self._history_lock:
            for record in contents.records:
                self.history.note(record)
        self._offset = contents.offset
