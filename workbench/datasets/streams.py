"""Files of tokens, read as one sequence without loading them. The tokens of a plain text are its bytes."""

import mmap
import os
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import cached_property, lru_cache
from typing import Any, NamedTuple

import numpy as np
import xxhash

from workbench.datasets.cache import cached_until_changed
from workbench.errors import ConfigError

MAPPED_MAX = 128
"""Largest number of mapped files; each needs a file descriptor."""
COPIED_MAX = 1 << 17
"""Largest file that is copied instead of mapped, which is faster [bytes]."""
CHUNK = 1 << 20
"""Tokens that are read at a time for a checksum."""
CACHED_SCAN_MIN = 1 << 20
"""Tokens on disk from which the checksums of a stream are cached."""
UNSCORED = 1 << 31
"""Bit of a marked token that says that the model reads it, but that the loss does not score it."""


class TextFile(NamedTuple):
    """A file of the corpus, or its part in one split: ``size`` tokens from token ``start`` on."""

    name: str  # the same on all machines
    location: str
    start: int
    size: int
    place: int = -1  # index of its token 0 in the reader's memory; -1: it is read from disk
    offset: int = 0  # of its token 0 in the file at ``location`` [bytes]
    dtype: str = "u1"


class FileReader:
    """Thread-safe reader of files. ``content``, uint8 (bytes,), holds those in memory; others are mapped on use."""

    def __init__(self, content: np.ndarray) -> None:
        self.content = content
        self._mapped = lru_cache(MAPPED_MAX)(_map)

    def __reduce__(self) -> tuple[Any, ...]:
        return FileReader, (self.content,)  # another process maps files for itself

    def read(self, file: TextFile, offset: int, count: int) -> np.ndarray:
        """Return tokens (count,) from ``offset`` on, relative to ``file.start``; refuse a file that has shrunk."""
        begin = file.start + offset
        if file.place >= 0:
            return self.content[file.place + begin : file.place + begin + count]
        try:
            return np.frombuffer(self._mapped(file.location), file.dtype, count, _byte_of(file, begin))
        except OSError as error:
            raise _changed(file, f"cannot be mapped ({error})") from error
        except ValueError as error:
            raise _changed(file, "has become shorter") from error

    def chunks(self, file: TextFile) -> Iterator[np.ndarray]:
        """Yield all tokens of a file. They are read, since mapped pages would stay in the resident set."""
        if file.place >= 0:
            yield self.read(file, 0, file.size)
            return
        try:
            with open(file.location, "rb") as opened:
                opened.seek(_byte_of(file, file.start))
                for begin in range(0, file.size, CHUNK):
                    chunk = np.empty(min(CHUNK, file.size - begin), file.dtype)
                    if opened.readinto(chunk.view(np.uint8).data) < chunk.nbytes:
                        raise _changed(file, "has become shorter")
                    yield chunk
        except OSError as error:
            raise _changed(file, f"cannot be read ({error.strerror})") from error


def _map(location: str) -> bytes | mmap.mmap:
    with open(location, "rb") as file:
        if os.fstat(file.fileno()).st_size <= COPIED_MAX:
            return file.read()
        mapped = mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ)
    mapped.madvise(mmap.MADV_RANDOM)  # read-ahead would fetch many times the size of a sequence
    return mapped


def _byte_of(file: TextFile, token: int) -> int:
    return file.offset + token * np.dtype(file.dtype).itemsize


def _changed(file: TextFile, what: str) -> ConfigError:
    return ConfigError(
        f"{file.location} {what}; expected {_byte_of(file, file.start + file.size)} bytes as when the text was opened; "
        "leave the files alone during a run"
    )


@dataclass(frozen=True, eq=False)
class FileSet:
    """Many files (`TextFile`) and their reader.

    They are in columns: 20,000 objects would slow down every process that has them.
    """

    names: list[str]
    locations: list[str]
    starts: np.ndarray
    sizes: np.ndarray
    places: np.ndarray
    offsets: np.ndarray
    dtypes: list[str]
    reader: FileReader

    @classmethod
    def of(cls, files: Iterable[TextFile], content: bytes = b"") -> FileSet:
        """Return one file or more; their ``place`` refers to ``content``."""
        names, locations, *numbers, dtypes = zip(*files, strict=True)
        starts, sizes, places, offsets = (np.array(column, np.int64) for column in numbers)
        reader = FileReader(np.frombuffer(content, np.uint8))
        return cls(list(names), list(locations), starts, sizes, places, offsets, list(dtypes), reader)

    @property
    def _numbers(self) -> tuple[np.ndarray, ...]:
        return self.starts, self.sizes, self.places, self.offsets

    def __len__(self) -> int:
        return len(self.names)

    def __iter__(self) -> Iterator[TextFile]:
        return map(
            TextFile,
            self.names,
            self.locations,
            *(column.tolist() for column in self._numbers),
            self.dtypes,
            strict=True,
        )

    def __getitem__(self, index: int) -> TextFile:
        start, size, place, offset = [column.item(index) for column in self._numbers]
        return TextFile(self.names[index], self.locations[index], start, size, place, offset, self.dtypes[index])

    def chosen(self, indices: Sequence[int]) -> FileSet:
        texts = (self.names, self.locations, self.dtypes)
        names, locations, dtypes = ([column[i] for i in indices] for column in texts)
        starts, sizes, places, offsets = (column[np.array(indices, np.int64)] for column in self._numbers)
        return FileSet(names, locations, starts, sizes, places, offsets, dtypes, self.reader)


def split_marks(windows: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """Return the ids in marked windows, int32 (…), and which of them are scored, bool (…)."""
    return windows & np.int32(UNSCORED - 1), windows >= 0


class TokenStream:
    """Sequence of files, read as one, with its total size [tokens]; ``tokenized`` if those are ids, not bytes.

    If it ``is_marked``, its tokens are uint32, and may have the bit `UNSCORED`.
    """

    def __init__(self, files: FileSet, tokenized: bool = False, is_marked: bool = False) -> None:
        self.files = files
        self.is_marked = is_marked
        self.tokenized = tokenized
        ends = np.cumsum(files.sizes)
        self._starts = np.concatenate([np.zeros(1, dtype=np.int64), ends[:-1]])
        self.size = int(ends[-1]) if len(files) else 0

    @property
    def digests(self) -> np.ndarray:
        """xxh3-64 of each file's tokens as they are stored, uint64 (file,)."""
        return self._scans[:, 0]

    @property
    def largest_ids(self) -> np.ndarray:
        """Largest token id in each file of a tokenized stream, uint64 (file,)."""
        return self._scans[:, 1]

    @property
    def scored_counts(self) -> np.ndarray:
        """Tokens in each file that the loss scores, int64 (file,)."""
        return self._scans[:, 2].astype(np.int64) if self.is_marked else self.files.sizes

    @cached_property
    def _scans(self) -> np.ndarray:
        """Digest, largest id and, if marked, scored tokens: (file, 2 or 3). They are cached for large streams."""
        if not (self.tokenized or self.is_marked) and (self.files.places >= 0).all():
            return self._scan_bytes_in_memory()

        files = list(self.files)
        on_disk = [file for file in files if file.place < 0]
        if sum(file.size for file in on_disk) < CACHED_SCAN_MIN:
            scans = iter([self._scan(file) for file in on_disk])
        else:
            locations = [file.location for file in on_disk]
            key = [on_disk, self.tokenized]
            scans = iter(cached_until_changed(locations, key, lambda: self._scan_with_progress(on_disk)))
        rows = [next(scans) if file.place < 0 else self._scan(file) for file in files]
        return np.array(rows, np.uint64).reshape(-1, 3 if self.is_marked else 2)

    def _scan_bytes_in_memory(self) -> np.ndarray:
        """Return `_scans` without an object for each file, since such files are small and may be very many."""
        files = self.files
        content = files.reader.content.data
        begins = files.places + files.starts
        spans = zip(begins.tolist(), (begins + files.sizes).tolist(), strict=True)
        scans = np.zeros((len(files), 2), np.uint64)
        scans[:, 0] = np.fromiter((xxhash.xxh3_64_intdigest(content[begin:end]) for begin, end in spans), np.uint64)
        return scans

    def _scan_with_progress(self, files: Sequence[TextFile]) -> list[tuple[int, ...]]:
        from workbench.utils.progress import QUIET_S, reporting

        scans = []
        with reporting("checksums", quiet_s=QUIET_S) as report:
            for file in files:
                scans.append(self._scan(file))
                report(len(scans), len(files), "files")
        return scans

    def _scan(self, file: TextFile) -> tuple[int, ...]:
        checksum = xxhash.xxh3_64()
        largest = 0
        scored = 0
        for chunk in self.files.reader.chunks(file):
            checksum.update(chunk)
            if self.is_marked:
                largest = max(largest, int((chunk % UNSCORED).max()))
                scored += int(np.count_nonzero(chunk < UNSCORED))
            elif self.tokenized:
                largest = max(largest, int(chunk.max()))
                if chunk.dtype.kind == "i" and chunk.min() < 0:
                    raise ConfigError(f"{file.location} holds the token id {chunk.min()}; expected ids from 0")
        scan = checksum.intdigest(), largest
        return (*scan, scored) if self.is_marked else scan

    def choices(self, context: int) -> int:
        """Return the number of positions at which a sequence of ``context + 1`` tokens can begin."""
        return self.size - context

    def stride(self, context: int) -> int:
        """Return the distance between the positions of sequences that together predict each token once."""
        return context

    def windows(self, positions: np.ndarray, length: int) -> np.ndarray:
        """Return the tokens from each position on, (window, length): int32 ids or uint8 bytes.

        A window may extend into the next file. Marked tokens are int32, and `split_marks` reads them.
        """
        result = np.empty((len(positions), length), dtype=np.int32 if self.tokenized or self.is_marked else np.uint8)
        holders = self._starts.searchsorted(positions, side="right") - 1
        offsets = positions - self._starts[holders]
        files = {holder: self.files[holder] for holder in set(holders.tolist())}
        for row, (holder, offset) in enumerate(zip(holders.tolist(), offsets.tolist(), strict=True)):
            if offset + length <= files[holder].size:
                result[row] = self.files.reader.read(files[holder], offset, length)
            else:
                self._fill(result[row], int(positions[row]), holder)
        return result

    def _fill(self, row: np.ndarray, position: int, holder: int) -> None:
        filled = 0
        while filled < len(row):
            file = self.files[holder]
            offset = position + filled - int(self._starts[holder])
            count = min(file.size - offset, len(row) - filled)
            row[filled : filled + count] = self.files.reader.read(file, offset, count)
            filled += count
            holder += 1
