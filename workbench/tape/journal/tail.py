"""Incremental reading of a journal that may still grow, in bounded memory."""

from collections.abc import Iterator
from pathlib import Path

import xxhash

from workbench.protocol.records import Record
from workbench.tape.journal.file import find_header_end, read_journal

SLICE_BYTES = 8 << 20
"""Bytes of the journal that are read at a time."""
COMPARED_BYTES = 64 << 10
"""Bytes before an offset by which a journal is recognised. They hold times, clocks and digests."""


def digest_journal_at(journal: Path, offset: int) -> int:
    """Return the xxh3-64 of a journal's header and of the `COMPARED_BYTES` before ``offset``.

    A file that stores an offset also stores this digest, to notice later if the journal is another one.
    """
    header_bytes = find_header_end(journal)
    start = max(0, offset - COMPARED_BYTES)
    with journal.open("rb") as file:
        hasher = xxhash.xxh3_64(file.read(header_bytes))
        file.seek(start)
        hasher.update(file.read(offset - start))
    return hasher.intdigest()


class JournalTail:
    """Reader of a growing journal, which remembers the ``offset`` that it has reached [bytes]."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self.offset = 0

    def read_new_records(self) -> Iterator[Record]:
        """Yield the records since the last call. Those that are written during this call may wait for the next."""
        file_bytes = self._path.stat().st_size
        while self.offset < file_bytes:
            contents = read_journal(self._path, self.offset, limit_bytes=SLICE_BYTES)
            if contents.offset == self.offset:  # the next frame is only half written
                return
            self.offset = contents.offset
            yield from contents.records
