"""Tokenization of documents, once, into files of the user's cache.

An entry holds the tokens of one large source file or of several small ones: ``KEY.bin``, and ``KEY.json`` with their
dtype and counts. The key depends on the content of the sources, so a corpus may move. The JSON file is written last;
without it an entry does not exist.
"""

import fcntl
import json
import socket
import uuid
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

import numpy as np

from workbench.datasets.answer_encoding import AnswerEncoder, PlainEncoder
from workbench.datasets.answers import LOSS_KEY, Exchange
from workbench.datasets.cache import cache_path, read_json
from workbench.datasets.documents import READERS, decompressed
from workbench.datasets.records import Document, FieldChoice
from workbench.datasets.sources import SourceFile, as_bytes
from workbench.datasets.streams import TextFile, TokenStream
from workbench.errors import ConfigError
from workbench.utils.files import sync_descriptor

ENTRY_BYTES = 16 << 20
"""Size of the sources from which an entry takes no further file."""
_ODD_ROWS = "odd_rows"

Encoder = PlainEncoder | AnswerEncoder


class OddRows(NamedTuple):
    """The records of a file with answers that have an empty or no answer, and those that are scored whole.

    ``first_unanswered`` is the row of the first of the former.
    """

    unanswered: int = 0
    first_unanswered: str = ""
    whole: int = 0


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


def tokenize(sources: Sequence[SourceFile], encoder: Encoder, choice: FieldChoice) -> list[TextFile]:
    """Return the tokens of each file, after tokenizing those that the cache lacks."""
    entries = list(_entries(sources, encoder, choice))
    if missing := [entry for entry in entries if not entry.read()]:
        try:
            _write_all(missing, encoder, choice)
        except OSError as error:
            raise ConfigError(
                f"the token cache {missing[0].path.parent} cannot be written: {error.strerror}; make room, or set "
                "XDG_CACHE_HOME to another folder"
            ) from error
    return [file for entry in entries for file in entry.read()]


def read_odd_rows(sources: Sequence[SourceFile], encoder: AnswerEncoder, choice: FieldChoice) -> dict[str, OddRows]:
    """Return the `OddRows` of files that `tokenize` has read, by name; only of those that have some."""
    by_name = {}
    for entry in _entries(sources, encoder, choice):
        index = read_json(entry.path.with_suffix(".json")) or {}
        for source, counts in zip(entry.sources, index.get(_ODD_ROWS, ()), strict=False):
            if any(counts):
                by_name[source.name] = OddRows(*counts)
    return by_name


def _entries(sources: Sequence[SourceFile], encoder: Encoder, choice: FieldChoice) -> Iterator[CacheEntry]:
    digests = TokenStream(as_bytes(sources)).digests.tolist()
    revision = [choice.revision] if choice.revision > 2 else []  # 1 and 2 read a file alike, and keep their entries
    group = []
    contents = []
    size = 0
    for source, digest in zip(sources, digests, strict=True):
        group.append(source)
        contents.append([source.format, source.size, digest])
        size += source.size
        if size >= ENTRY_BYTES or source is sources[-1]:
            yield CacheEntry(group, cache_path([encoder.key, choice.text_field, contents, *revision], ".bin"))
            group = []
            contents = []
            size = 0


def _write_all(entries: list[CacheEntry], encoder: Encoder, choice: FieldChoice) -> None:
    from workbench.utils.progress import QUIET_S, reporting

    total_mb = -(-sum(source.size for entry in entries for source in entry.sources) // 10**6)
    done_bytes = 0
    odd_rows: dict[str, OddRows] = {}
    with reporting("tokenizing", quiet_s=QUIET_S) as report:

        def encode(source: SourceFile) -> Iterator[bytes]:
            nonlocal done_bytes
            with decompressed(source) as (content, position):
                documents: Iterable[Document | Exchange] = READERS[source.format](content, choice)
                if isinstance(encoder, AnswerEncoder):
                    documents = _count_odd_rows(documents, source.name, odd_rows)
                for tokens in _encode(encoder, documents):
                    yield tokens
                    if not content.closed:
                        report(min(total_mb - 1, (done_bytes + position()) // 10**6), total_mb, "MB")
            done_bytes += source.size

        for entry in entries:
            entry.path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
            with _reserve_draft(entry) as draft:
                if not entry.read():
                    _write(entry, draft, encode, encoder.dtype, odd_rows)
        report(total_mb, total_mb, "MB")


def _count_odd_rows(
    documents: Iterable[Document | Exchange], name: str, odd_rows: dict[str, OddRows]
) -> Iterator[Document | Exchange]:
    """Yield the documents of a file, and then enter it into ``odd_rows`` if it has any exchange."""
    exchanges = unanswered = whole = 0
    first_unanswered = ""
    for document in documents:
        if isinstance(document, Exchange):
            exchanges += 1
            if not document.has_answer:
                unanswered += 1
                first_unanswered = first_unanswered or document.where
        else:
            whole += 1
        yield document
    if exchanges:
        odd_rows[name] = OddRows(unanswered=unanswered, first_unanswered=first_unanswered, whole=whole)


def _encode(encoder: Encoder, documents: Iterable[Document | Exchange]) -> Iterator[bytes]:
    if isinstance(encoder, AnswerEncoder):
        return encoder.encode(documents)
    return encoder.encode(map(_require_plain, documents))


def _require_plain(document: Document | Exchange) -> Document:
    if isinstance(document, Exchange):
        raise ConfigError(
            f"{document.where} has an answer, unlike the first row of each file; put such a row first",
            code="conflict",
            key=LOSS_KEY,
        )
    return document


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


def _write(
    entry: CacheEntry,
    draft: Path,
    encode: Callable[[SourceFile], Iterator[bytes]],
    dtype: str,
    odd_rows: Mapping[str, OddRows],
) -> None:
    """Write an entry, unless another process finishes it first. Then delete all of its drafts.

    ``encode`` fills in ``odd_rows``.
    """
    try:
        with draft.open("wb") as file:
            tokens = [sum(map(file.write, encode(source))) // np.dtype(dtype).itemsize for source in entry.sources]
            file.flush()
            sync_descriptor(file.fileno())
        index: dict[str, object] = {"dtype": dtype, "tokens": tokens}
        counts = [odd_rows.get(source.name, OddRows()) for source in entry.sources]
        if any(map(any, counts)):
            index[_ODD_ROWS] = counts
        if not entry.read():  # on NFS, the readers of a replaced file fail
            draft.replace(entry.path)
            draft.write_text(json.dumps(index), encoding="utf-8")
            draft.replace(entry.path.with_suffix(".json"))
    except OSError:
        if not entry.read():  # else the process that finished it has deleted this draft
            raise
    for leftover in entry.path.parent.glob(f"{entry.path.stem}.*partial"):
        with suppress(OSError):
            leftover.unlink()
