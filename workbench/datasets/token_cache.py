"""Tokenization of documents, once, into files of the user's cache.

An entry holds the tokens of one large source file or of several small ones: ``KEY.bin``, and ``KEY.json`` with their
dtype and counts. The key depends on the content of the sources, so a corpus may move. The JSON file is written last;
without it an entry does not exist.
"""

import fcntl
import json
import socket
import uuid
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

import numpy as np

from workbench.datasets.cache import cache_path, read_json
from workbench.datasets.documents import READERS, decompressed
from workbench.datasets.encoding import ByteEncoder, IdEncoder, TokenEncoder
from workbench.datasets.sources import SourceFile, as_bytes
from workbench.datasets.streams import TextFile, TokenStream
from workbench.errors import ConfigError
from workbench.utils.files import sync_descriptor

ENTRY_BYTES = 16 << 20
"""Size of the sources from which an entry takes no further file."""

Encoder = ByteEncoder | IdEncoder | TokenEncoder


class CacheEntry(NamedTuple):
    """Source files, and the file of their tokens."""

    sources: list[SourceFile]
    path: Path

    def read(self) -> list[TextFile]:
        """Return the tokens of each source; none if the entry is missing or incomplete."""
        index = read_json(self.path.with_suffix(".json"))
        if index is None or not self.path.exists():
            return []
        files = []
        offset = 0
        for source, tokens in zip(self.sources, index["tokens"], strict=True):
            files.append(TextFile(source.name, str(self.path), 0, tokens, offset=offset, dtype=index["dtype"]))
            offset += tokens * np.dtype(index["dtype"]).itemsize
        return files if offset == self.path.stat().st_size else []


def tokenize(sources: Sequence[SourceFile], encoder: Encoder, text_field: str) -> list[TextFile]:
    """Return the tokens of each file, after tokenizing those that the cache lacks."""
    entries = list(_entries(sources, encoder, text_field))
    if missing := [entry for entry in entries if not entry.read()]:
        try:
            _write_all(missing, encoder, text_field)
        except OSError as error:
            raise ConfigError(
                f"the token cache {missing[0].path.parent} cannot be written: {error.strerror}; make room, or set "
                "XDG_CACHE_HOME to another folder"
            ) from error
    return [file for entry in entries for file in entry.read()]


def _entries(sources: Sequence[SourceFile], encoder: Encoder, text_field: str) -> Iterator[CacheEntry]:
    digests = TokenStream(as_bytes(sources)).digests.tolist()
    group = []
    contents = []
    size = 0
    for source, digest in zip(sources, digests, strict=True):
        group.append(source)
        contents.append([source.format, source.size, digest])
        size += source.size
        if size >= ENTRY_BYTES or source is sources[-1]:
            yield CacheEntry(group, cache_path([encoder.key, text_field, contents], ".bin"))
            group = []
            contents = []
            size = 0


def _write_all(entries: list[CacheEntry], encoder: Encoder, text_field: str) -> None:
    from workbench.utils.progress import QUIET_S, reporting

    total_mb = -(-sum(source.size for entry in entries for source in entry.sources) // 10**6)
    done_bytes = 0
    with reporting("tokenizing", quiet_s=QUIET_S) as report:

        def encode(source: SourceFile) -> Iterator[bytes]:
            nonlocal done_bytes
            with decompressed(source) as (content, position):
                for tokens in encoder.encode(READERS[source.format](content, text_field)):
                    yield tokens
                    if not content.closed:
                        report(min(total_mb - 1, (done_bytes + position()) // 10**6), total_mb, "MB")
            done_bytes += source.size

        for entry in entries:
            entry.path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
            with _reserve_draft(entry) as draft:
                if not entry.read():
                    _write(entry, draft, encode, encoder.dtype)
        report(total_mb, total_mb, "MB")


@contextmanager
def _reserve_draft(entry: CacheEntry) -> Iterator[Path]:
    """Yield a path to which no other process writes. With file locks, wait for those that tokenize the same entry."""
    with entry.path.with_suffix(".lock").open("w") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX)  # learners and the runs of a sweep start together
        except OSError:  # a file system without locks
            writer = uuid.uuid4().hex
        else:
            # The next attempt replaces what a killed one left. Some locks hold only within a host.
            writer = socket.gethostname()
        draft = entry.path.with_suffix(f".{writer}.partial")
        try:
            yield draft
        finally:
            draft.unlink(missing_ok=True)


def _write(entry: CacheEntry, draft: Path, encode: Callable[[SourceFile], Iterator[bytes]], dtype: str) -> None:
    """Write an entry, unless another process finishes it first. Then delete all of its drafts."""
    try:
        with draft.open("wb") as file:
            tokens = [sum(map(file.write, encode(source))) // np.dtype(dtype).itemsize for source in entry.sources]
            file.flush()
            sync_descriptor(file.fileno())
        if not entry.read():  # on NFS, the readers of a replaced file fail
            draft.replace(entry.path)
            draft.write_text(json.dumps({"dtype": dtype, "tokens": tokens}), encoding="utf-8")
            draft.replace(entry.path.with_suffix(".json"))
    except OSError:
        if not entry.read():  # else the process that finished it has deleted this draft
            raise
    for leftover in entry.path.parent.glob(f"{entry.path.stem}.*partial"):
        with suppress(OSError):
            leftover.unlink()
