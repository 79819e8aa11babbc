"""Incremental reading of a journal that may still grow, in bounded memory."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import xxhash

from workbench.protocol.records import Record
from workbench.tape.journal.file import find_header_end, read_journal

SLICE_BYTES = 8 << 20
COMPARED_BYTES = 64 << 10
"""Bytes before a place by which a journal is recognised. They hold times, clocks and digests."""


def digest_journal_at(journal: Path, offset: int) -> int:
    """Return the xxh3-64 of a journal's header, and of the `COMPARED_BYTES` before ``offset``."""
    header_bytes = find_header_end(journal)
    with journal.open("rb") as file:
        hasher = xxhash.xxh3_64(file.read(header_bytes))
        start = file.seek(max(0, offset - COMPARED_BYTES))
        hasher.update(file.read(offset - start))
    return hasher.intdigest()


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
