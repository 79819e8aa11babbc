"""The mirror's log: each object is an entry as one line of JSON, then the bytes that it adds to the journal."""

import os
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime
from pathlib import Path

import msgspec

from workbench.supervisor.lease import FORMAT, LeaseEntry
from workbench.tape.errors import TapeError
from workbench.tape.mirror.bucket import Bucket
from workbench.utils.ownership import layout_at
from workbench.utils.run_layout import MIRROR_LAYOUT
from workbench.utils.stored_versions import check_json_format

LOG = "log"
ENTRY_BYTES_MAX = 16 << 10
READERS = 16


class MirrorDamaged(TapeError):
    """An object of a mirror is missing, or differs from what was committed."""


def _key(number: int) -> str:
    return f"{LOG}/{number:010d}"


class MirrorLog:
    """Entries of one mirror, numbered from 0."""

    def __init__(self, bucket: Bucket) -> None:
        self.bucket = bucket

    def create(self, number: int, entry: LeaseEntry, segment: bytes) -> bool:
        """Append an entry whose journal ends with ``segment``; return False if the number is taken."""
        return self.bucket.create(_key(number), msgspec.json.encode(entry) + b"\n" + segment)

    def entry(self, number: int) -> LeaseEntry | None:
        """Return an entry without downloading its segment; None past the end."""
        content = self.bucket.read(_key(number), 0, ENTRY_BYTES_MAX)
        return None if content is None else self._split(number, content)[0]

    def read(self, number: int) -> tuple[LeaseEntry, bytes] | None:
        """Return an entry and its segment; None past the end."""
        content = self.bucket.read(_key(number))
        return None if content is None else self._split(number, content)

    def written_at(self, number: int) -> datetime | None:
        return self.bucket.modified(_key(number))

    def newest(self, known: int = -1) -> tuple[int, LeaseEntry | None]:
        """Return the last entry and its number, (-1, None) for an empty log; entry ``known`` exists.

        A binary search takes a few requests, where a listing would take one for every thousand entries.
        """
        stride = 1
        while self.written_at(known + stride):
            known = known + stride
            stride = 2 * stride
        while stride := stride // 2:
            if self.written_at(known + stride):
                known += stride
        return known, self.entry(known) if known >= 0 else None

    def download_journal(self, last: int, journal: Path) -> None:
        """Write the journal as of entry ``last``."""
        for entry, segment in MirrorLog(self.bucket.bulk)._read_all(last):
            self.extend(journal, entry, segment)

    def extend(self, journal: Path, entry: LeaseEntry, segment: bytes) -> None:
        """Write a segment to its place in a copy of the journal; writing it again changes nothing."""
        start = entry.contents.journal_bytes - len(segment)
        with open(os.open(journal, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600), "wb") as file:
            if not 0 <= start <= file.seek(0, os.SEEK_END):
                raise MirrorDamaged(f"the mirror {self.bucket.url} is damaged: its journal has a gap at byte {start}")
            file.seek(start)
            file.write(segment)

    def is_start_of(self, journal: Path, last: int) -> bool:
        """Return whether a journal goes on from entry ``last``; the times in the newest segment tell runs apart."""
        for entry, segment in filter(None, map(self.read, range(last, -1, -1))):
            if segment:
                with journal.open("rb") as file:
                    file.seek(entry.contents.journal_bytes - len(segment))
                    return file.read(len(segment)) == segment
        return False

    def _read_all(self, last: int) -> Iterator[tuple[LeaseEntry, bytes]]:
        with ThreadPoolExecutor(READERS) as pool:
            for first in range(0, last + 1, 4 * READERS):
                numbers = range(first, min(first + 4 * READERS, last + 1))
                for number, result in zip(numbers, pool.map(self.read, numbers), strict=True):
                    if result is None:
                        raise MirrorDamaged(f"the mirror {self.bucket.url} is damaged: {_key(number)} is missing")
                    yield result

    def _split(self, number: int, content: bytes) -> tuple[LeaseEntry, bytes]:
        if not content:
            raise MirrorDamaged(
                f"the mirror {self.bucket.url} is damaged: {_key(number)} is empty, as after a power cut; "
                "if it is the last entry, delete it"
            )
        line, _, segment = content.partition(b"\n")
        check_json_format(f"the mirror {self.bucket.url}", line, FORMAT)
        try:
            return msgspec.json.decode(line, type=LeaseEntry), segment
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            raise MirrorDamaged(f"the mirror {self.bucket.url} is damaged: {_key(number)} is no log entry") from error

    def check_complete(self, last: int) -> None:
        """Refuse a log with entries beyond a gap after ``last``: a search takes such a gap for the end."""
        later = [key for key in self.bucket.keys_after(LOG, _key(last)) if layout_at(MIRROR_LAYOUT, *key.split("/"))]
        if any(key > _key(last + 1) for key in later) and not self.entry(last + 1):
            raise MirrorDamaged(f"the mirror {self.bucket.url} is damaged: {_key(last + 1)} is missing")
