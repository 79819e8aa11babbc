"""Streaming readers of documents: text, JSONL, JSON and CSV, each plain or compressed; Parquet and Arrow."""

import codecs
import csv
import io
import json
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from contextlib import closing, contextmanager
from functools import partial
from typing import Any

import numpy as np

from workbench.datasets.answers import Chat, Completion, Exchange, LabelledIds, drop_filled_fields
from workbench.datasets.cache import cached_until_changed
from workbench.datasets.records import BLOCK_BYTES, NESTED_FIELDS, Document, FieldChoice, documents_in, fields_to_read
from workbench.datasets.sources import SourceFile, encoding_of
from workbench.datasets.tsv import has_quoted_cells
from workbench.errors import ConfigError
from workbench.utils.compression import DECOMPRESSION_ERRORS, open_content

RECORD_BYTES_MAX = 1 << 28
"""Longest line of JSONL, and largest JSON array: each is parsed in memory."""
PARQUET_BATCH_ROWS = 256
_KINDS: dict[type, str] = {np.ndarray: "ids", LabelledIds: "labelled ids", Completion: "completion", Chat: "chat"}
ID_KINDS = frozenset({"ids", "labelled ids"})
EXCHANGE_KINDS = frozenset({"labelled ids", "completion", "chat"})


@contextmanager
def decompressed(file: SourceFile) -> Iterator[tuple[io.BufferedReader, Callable[[], int]]]:
    """Open a file; give its content, and a function for the position in the file itself [bytes].

    Errors of reading and parsing within the context become a `ConfigError` that names the file.
    """
    try:
        source = io.BytesIO(file.content) if file.content else io.FileIO(file.location)
        with io.BufferedReader(source) as raw, open_content(raw) as content:
            yield content, raw.tell
    except ConfigError as error:
        raise ConfigError(f"{file.location}: {error}", code=error.code, key=error.key) from error
    except UnicodeDecodeError as error:
        nearby = error.object[max(0, error.start - 20) : error.end + 20]
        raise ConfigError(f"{file.location} is not UTF-8 at {nearby!r}; save it as UTF-8") from error
    except (OSError, ValueError, RecursionError, csv.Error, *DECOMPRESSION_ERRORS) as error:
        cause = " ".join(str(error).split())
        raise ConfigError(f"{file.location} is truncated or damaged: {cause:.200}") from error


def list_first_kinds(files: Sequence[SourceFile], choice: FieldChoice) -> list[str]:
    """Return the kind of the first document in each file of records: ``text``, ``ids``, or one of `EXCHANGE_KINDS`."""

    def read_kind(file: SourceFile) -> str:
        with decompressed(file) as (content, _), closing(READERS[file.format](content, choice)) as documents:
            return _KINDS.get(type(next(documents, None)), "text")

    tables = [file for file in files if READERS.get(file.format, _text) is not _text]
    if not tables:
        return []
    # Cached, so that a process which forks later need not import pyarrow.
    locations = [file.location for file in tables]
    key = ["first documents", locations, choice]
    return list(cached_until_changed(locations, key, lambda: list(map(read_kind, tables))))


def _text(content: io.BufferedReader, choice: FieldChoice) -> Generator[Document | Exchange]:
    if content.peek(3).startswith(codecs.BOM_UTF8):
        content.read(3)
    yield iter(partial(content.read, BLOCK_BYTES), b"")


def _json(content: io.BufferedReader, choice: FieldChoice) -> Generator[Document | Exchange]:
    """Read JSONL, or one array of objects: both go by the name ``.json``."""
    head = content.peek(256)[:256]
    encoding = encoding_of(head)
    with io.TextIOWrapper(content, encoding) as text:
        if head.decode(encoding, "ignore").lstrip().startswith("["):
            for number, record in enumerate(_parse(text.read(RECORD_BYTES_MAX), "the array"), 1):
                yield from documents_in(record, choice, f"record {number}")
            return
        for number, line in enumerate(iter(partial(text.readline, RECORD_BYTES_MAX), ""), 1):
            if not line.isspace():
                yield from documents_in(_parse(line, f"line {number}"), choice, f"line {number}")


def _parse(text: str, where: str) -> Any:
    if len(text) >= RECORD_BYTES_MAX:
        raise ConfigError(f"{where} is longer than {RECORD_BYTES_MAX:,} characters; write one document on each line")
    try:
        return json.loads(text, strict=False)
    except json.JSONDecodeError as error:
        raise ConfigError(f"{where} is truncated or not JSON ({error.msg}); expected an object on each line") from error


def _csv(content: io.BufferedReader, choice: FieldChoice, delimiters: str = ",\t;") -> Generator[Document | Exchange]:
    """Read a table; the first of the ``delimiters`` is also that of a single column."""
    csv.field_size_limit(max(csv.field_size_limit(), RECORD_BYTES_MAX))
    with io.TextIOWrapper(content, encoding_of(content.peek(256)[:256]), newline="") as text:
        header = _read_header(text)
        delimiter = max(delimiters, key=header.count)
        is_quoted = True
        if choice.revision > 2 and delimiter == "\t":
            is_quoted = has_quoted_cells(header, text)
            text.seek(0)
            _read_header(text)

        rows = csv.reader(
            text, delimiter=delimiter, quoting=csv.QUOTE_MINIMAL if is_quoted else csv.QUOTE_NONE, strict=True
        )
        fields = next(csv.reader([header], delimiter=delimiter))
        number = 0
        try:
            for number, row in enumerate(filter(None, rows), 1):
                if len(row) != len(fields):
                    raise ConfigError(f"row {number} has {len(row)} fields; expected {len(fields)}, as in the header")
                yield from documents_in(dict(zip(fields, row, strict=True)), choice, f"row {number}")
        except csv.Error as error:
            raise ConfigError(
                f"row {number + 1} is truncated, or a cell in it begins with a quote but does not end with one "
                f"({error}); put such a cell in quotes and double its own, or save the table as JSONL"
            ) from error


def _read_header(text: io.TextIOWrapper) -> str:
    return next(filter(str.strip, iter(partial(text.readline, BLOCK_BYTES), "")), "")


def import_pyarrow() -> Any:
    """Import pyarrow at first use: it starts threads, and the supervisor, which imports this module, forks."""
    import pyarrow.parquet  # type: ignore[import-untyped]

    return pyarrow


def _parquet(content: io.BufferedReader, choice: FieldChoice) -> Generator[Document | Exchange]:
    # Without a buffer size, a whole row group is read at once.
    table = import_pyarrow().parquet.ParquetFile(content, buffer_size=1 << 20, pre_buffer=False)
    columns = fields_to_read(choice, table.schema_arrow.names, "the table")
    yield from _rows(table.iter_batches(PARQUET_BATCH_ROWS, columns=columns, use_threads=False), columns, choice)


def _arrow(content: io.BufferedReader, choice: FieldChoice) -> Generator[Document | Exchange]:
    if content.peek(6).startswith(b"ARROW1"):
        reader = import_pyarrow().ipc.open_file(content)
        batches = map(reader.get_batch, range(reader.num_record_batches))
    else:
        reader = batches = import_pyarrow().ipc.open_stream(content)
    yield from _rows(batches, fields_to_read(choice, reader.schema.names, "the table"), choice)


def _rows(batches: Iterable[Any], columns: list[str], choice: FieldChoice) -> Generator[Document | Exchange]:
    rows = (row for batch in batches for row in batch.select(columns).to_pylist())
    nested = NESTED_FIELDS.intersection(columns)
    for number, row in enumerate(rows, 1):
        row |= {name: drop_filled_fields(row[name]) for name in nested}
        yield from documents_in(row, choice, f"row {number}")


READERS: dict[str, Callable[[io.BufferedReader, FieldChoice], Generator[Document | Exchange]]] = {
    "text": _text,
    "compressed text": _text,
    "JSONL": _json,
    "JSON": _json,
    "CSV": _csv,
    "TSV": partial(_csv, delimiters="\t,;"),
    "Parquet": _parquet,
    "Arrow": _arrow,
}
"""Reader of the documents in decompressed content, by format."""
