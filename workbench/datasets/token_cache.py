"""Tokenization of documents, once, into files of the user's cache.

An entry holds the tokens of one large source file or of several small ones: ``KEY.bin``, and ``KEY.json`` with their
dtype and counts. The key depends on the content of the sources, so a corpus may move. The JSON file is written last;
without it an entry does not exist.
"""

from __future__ import annotations

import fcntl
import json
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

import numpy as np

from workbench.datasets.cache import cache_path, read_json, write_entry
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
            with entry.path.with_suffix(".lock").open("w") as lock:
                fcntl.flock(lock, fcntl.LOCK_EX)  # learners and the runs of a sweep start together
                if not entry.read():
                    _write(entry, encode, encoder.dtype)
        report(total_mb, total_mb, "MB")


def _write(entry: CacheEntry, encode: Callable[[SourceFile], Iterator[bytes]], dtype: str) -> None:
    draft = entry.path.with_suffix(".partial")  # a fixed name: the next attempt replaces what a killed one left
    try:
        with draft.open("wb") as file:
            tokens = [sum(map(file.write, encode(source))) // np.dtype(dtype).itemsize for source in entry.sources]
            file.flush()
            sync_descriptor(file.fileno())
        draft.replace(entry.path)
    finally:
        draft.unlink(missing_ok=True)
    write_entry(entry.path.with_suffix(".json"), json.dumps({"dtype": dtype, "tokens": tokens}).encode())
