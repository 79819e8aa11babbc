"""Incremental reading of a journal that may still grow, in bounded memory."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

from workbench.protocol.records import Record
from workbench.tape.journal.file import read_journal

SLICE_BYTES = 8 << 20


class JournalTail:
    """Reader that remembers its ``offset`` [bytes]."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self.offset = 0

    def records(self) -> Iterator[Record]:
        """Yield the records since the last call; those written meanwhile may wait for the next."""
        end = self._path.stat().st_size
        while self.offset < end:
            contents = read_journal(self._path, self.offset, SLICE_BYTES)
            if contents.offset == self.offset:  # a frame that is half written
                return
            self.offset = contents.offset
            yield from contents.records
