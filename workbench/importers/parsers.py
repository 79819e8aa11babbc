"""Rows of logs, each a table of fields, from the shapes in which trainers write them.

JSON lines, one JSON array or document, JSON documents one after another, CSV, text of a console, and TensorBoard's
event files.
"""

import codecs
import csv
import io
import json
import re
import struct
from collections.abc import Callable, Generator, Iterable, Iterator
from dataclasses import dataclass, field
from itertools import chain, islice
from pathlib import Path
from typing import Any, BinaryIO, TextIO

import msgspec

from workbench.config.keys import quote_value
from workbench.importers.console import AFTER_LAST_STEP, fields_of, has_fields
from workbench.importers.numbers import has_decimal_comma, parse_cell, parse_name
from workbench.tape.errors import TapeError
from workbench.utils.files import READ_ERRORS, encoding_of, open_bytes, unpacked_size

RECORD_BYTES_MAX = 256 << 20
_FIRST_TIME = b"\x09"
"""First byte of an event: field 1, eight bytes wide."""


def is_event_file(path: Path) -> bool:
    """Return whether a file starts like an event file."""
    with path.open("rb") as stream:
        head = stream.read(13)
    return len(head) == 13 and 9 <= struct.unpack("<Q", head[:8])[0] < 4096 and head[12:] == _FIRST_TIME


def events_of(path: Path) -> Iterator[tuple[int, dict[str, Any]]]:
    """Yield the number of each event of a TensorBoard file that holds scalars, and ``step``, ``wall_time`` [s] and the
    tags.

    The file is a sequence of records: 8 bytes of length, 4 of its checksum, the event, 4 of its checksum. An event is a
    protocol buffer with the time (field 1), the step (2) and a summary (5) of values (1), each with a tag (1) and a
    number (2), or a tensor (8) that holds it. A last record that a crash cut off is left out.
    """
    number = 0
    with path.open("rb") as stream:
        while len(head := stream.read(12)) == 12:
            number += 1
            length = struct.unpack("<Q", head[:8])[0]
            if length > RECORD_BYTES_MAX:
                raise TapeError(f"{path}, record {number}: {length:,} bytes; the file is damaged from here on")
            data = stream.read(length)
            if len(data) < length or len(stream.read(4)) < 4:
                return
            row = _event(data)
            if len(row) > 2:
                yield number, row


def _event(data: bytes) -> dict[str, Any]:
    row: dict[str, Any] = {"step": 0}
    for number, value in _fields(data):
        if number == 1:
            row["wall_time"] = struct.unpack("<d", value)[0]
        elif number == 2:
            row["step"] = value
        elif number == 5:
            row |= dict(_scalars(value))
    return row


def _scalars(summary: bytes) -> Iterator[tuple[str, float]]:
    for number, value in _fields(summary):
        if number != 1:
            continue
        fields = dict(_fields(value))
        tag = bytes(fields.get(1, b"")).decode("utf-8", "replace")
        scalar = struct.unpack("<f", fields[2])[0] if 2 in fields else _tensor(fields.get(8, b""))
        if tag and scalar is not None:
            yield tag, scalar


def _tensor(data: bytes) -> float | None:
    """Return the one number of a tensor of floats (type 1, list in field 5) or doubles (type 2, list in field 6).

    Field 4 may hold the same bytes instead of the list.
    """
    fields = dict(_fields(data))
    code, values = {1: ("<f", 5), 2: ("<d", 6)}.get(fields.get(1, 0), ("", 0))
    content = fields.get(4, b"") or fields.get(values, b"")
    return struct.unpack(code, content)[0] if code and len(content) == struct.calcsize(code) else None


def _fields(data: bytes) -> Iterator[tuple[int, Any]]:
    """Yield the fields of a protocol buffer: number, and a whole number or bytes."""
    at = 0
    while at < len(data):
        key, at = _varint(data, at)
        kind = key & 7
        if kind == 0:
            value, at = _varint(data, at)
            yield key >> 3, value
            continue
        if kind == 2:
            size, at = _varint(data, at)
        else:
            size = {1: 8, 5: 4}.get(kind, len(data))
        yield key >> 3, data[at : at + size]
        at += size


def _varint(data: bytes, at: int) -> tuple[int, int]:
    value = shift = 0
    while at < len(data):
        byte = data[at]
        at += 1
        value |= (byte & 127) << shift
        if byte < 128:
            break
        shift += 7
    return value, at


LINE_BYTES_MAX = 1 << 20
"""Longest line [bytes]."""
DOCUMENT_BYTES_MAX = 256 << 20
"""Largest JSON document that is no sequence of lines [bytes]: it is read whole."""
HEAD = 1 << 16
"""Number of bytes by which the shape of a log is recognised."""
PROBE_BYTES = 8 << 20
"""Number of bytes within which a file must show that it is a log of the expected kind."""
DAMAGED_SHARE_MAX = 0.05
"""Largest share of damaged lines; above it the file is no such log."""
JSON_LINES = "JSON lines"
JSON_DOCUMENT = "JSON"
CSV = "CSV"
CONSOLE = "console text"
EVENT_FILE = "TensorBoard events"

_BETWEEN = re.compile(r"[\s,]*")
_JSON_KEY = re.compile(r'"([^"\n]{1,200})"\s*:')


@dataclass
class LogFile:
    """A log file with its recognised shape.

    ``lines`` counts those read so far that were not empty, ``damaged`` those that are no JSON; ``torn`` is 1 if a crash
    cut off the last one. ``position`` is about the number of bytes read, with which ``tick`` is called repeatedly.
    ``head`` is the beginning of the text. The fields ``first_…`` hold a message with the line, if there is such a line.
    ``decimal_commas_likely`` is set when a table's first rows are read. ``holds_names`` tells the columns of a table
    in which ``01`` is not ``1``. ``unended_line`` is the number of a last line without a newline, once it is read.
    ``conflicts`` and ``cut_off`` hold messages by column, see `TableHeader`.
    """

    path: Path
    shape: str
    lines: int = 0
    damaged: int = 0
    torn: int = 0
    first_damaged: str = field(default="", repr=False)
    tick: Callable[[int], None] = field(default=lambda at: None, repr=False)
    head: str = field(default="", repr=False)
    position: int = 0
    first_torn: str = field(default="", repr=False)
    first_long_row: str = field(default="", repr=False)
    decimal_commas_likely: bool = False
    holds_names: Callable[[str], bool] = field(default=lambda column: False, repr=False)
    unended_line: int = field(default=0, repr=False)
    conflicts: dict[str, str] = field(default_factory=dict, repr=False)
    cut_off: dict[str, str] = field(default_factory=dict, repr=False)

    @property
    def counted_as(self) -> str:
        """Word for the places that `rows` numbers."""
        return "record" if self.shape in (JSON_DOCUMENT, EVENT_FILE) else "line"

    def rows(self) -> Generator[tuple[int, dict[str, Any]]]:
        """Yield the number of each line or record, from 1, and its fields."""
        self.lines = self.damaged = self.torn = self.position = 0
        if self.shape == EVENT_FILE:
            for number, row in events_of(self.path):
                self.lines += 1
                yield number, row
            return
        try:
            yield from _READERS[self.shape](self)
        except TapeError:
            raise
        except (*READ_ERRORS, csv.Error) as error:
            raise unreadable(self.path, error) from error
        if self.damaged > DAMAGED_SHARE_MAX * self.lines:
            raise TapeError(self.first_damaged)

    def text_lines(self) -> Generator[str]:
        """Yield the lines of the text; refuse one that is too long without reading it whole."""
        self.position = 0
        with open_bytes(self.path) as stream, _text(stream) as text:
            number = 0
            while line := text.readline(LINE_BYTES_MAX + 1):
                number += 1
                self.position += len(line)
                if len(line) > LINE_BYTES_MAX and self.shape != CONSOLE:
                    raise _long_line(self.path, number)
                if not line.endswith("\n"):
                    self.unended_line = number
                yield line
                while not line.endswith("\n") and (line := text.readline(LINE_BYTES_MAX)):  # a console's is cut off
                    self.position += len(line)

    def first_keys(self) -> list[str] | None:
        """Return the keys at the beginning of a large JSON document, without parsing it; None for any other file."""
        if self.shape != JSON_DOCUMENT:
            return None
        try:
            with open_bytes(self.path) as stream, _text(stream) as text:
                beginning = text.read(PROBE_BYTES + 1)
        except READ_ERRORS as error:
            raise unreadable(self.path, error) from error
        if len(beginning) <= PROBE_BYTES:
            return None
        return list(dict.fromkeys(key[1] for key in _JSON_KEY.finditer(beginning)))

    def damage(self, number: int, what: str) -> None:
        """Count a damaged line, and refuse a file that begins with nothing else."""
        self.damaged += 1
        self.first_damaged = self.first_damaged or f"{self.path}, {self.counted_as} {number}: {what}"
        if self.damaged == self.lines and self.position > PROBE_BYTES:
            raise TapeError(self.first_damaged)

    def check_width(self, number: int, cells: list[str], columns: int) -> None:
        """Note the first row that has more cells than the header, as ``86,400`` without quotes causes."""
        if len(cells) > columns and not self.first_long_row and "".join(cells[columns:]).strip():
            self.first_long_row = (
                f"{self.path}, line {number}: {len(cells)} cells under {columns} columns, "
                f"so {quote_value(cells[columns])} belongs to none; put a cell that contains the separator in quotes"
            )


class TableHeader:
    """The columns of a table, against which its rows are checked.

    What concerns one column is noted in the log under its name, since only the log's reader knows which it uses.
    """

    def __init__(self, log: LogFile, cells: Iterable[str]) -> None:
        self.log = log
        self.names = [cell.strip() for cell in cells]
        self._parsers = [parse_name if log.holds_names(name) else parse_cell for name in self.names]
        last_place = {name: at for at, name in enumerate(self.names)}
        self._twins = [(at, last_place[name]) for at, name in enumerate(self.names) if name and at != last_place[name]]
        self._fewest_cells = len(self.names)

    def check(self, number: int, cells: list[str]) -> None:
        """Note a row that is too long or cut off, or whose cells differ in two columns of one name."""
        log = self.log
        log.check_width(number, cells, len(self.names))
        if len(cells) < self._fewest_cells:
            self._fewest_cells = len(cells)
            if number == log.unended_line:
                for name in self.names[len(cells) :]:
                    log.cut_off[name] = (
                        f"{log.path}, line {number}: the last row seems cut off before {name}, which is taken as "
                        "empty; complete the row, or delete it"
                    )
        for earlier, last in self._twins:
            name = self.names[last]
            if name not in log.conflicts and last < len(cells) and cells[earlier].strip() != cells[last].strip():
                log.conflicts[name] = (
                    f"{log.path}, line {number}: two columns are named {name}, with {quote_value(cells[earlier])} and "
                    f"{quote_value(cells[last])}; only one is read, so rename the one that is not meant"
                )

    def parse(self, cells: list[str]) -> dict[str, Any]:
        """Return the values of a row's filled cells by column."""
        columns = zip(self.names, self._parsers, cells, strict=False)
        return {name: parse(cell) for name, parse, cell in columns if cell.strip()}


def unreadable(path: Path, error: Exception) -> TapeError:
    """Return the error for a file that cannot be opened or decompressed."""
    return TapeError(f"{path} cannot be read as a log: {error}")


def _long_line(path: Path, number: int) -> TapeError:
    return TapeError(f"{path}, line {number}: more than {LINE_BYTES_MAX:,} bytes; expected shorter lines")


def open_log(path: Path) -> LogFile:
    """Recognise the shape of a log by its first bytes; refuse an archive, or bytes that are no text."""
    if is_event_file(path):
        return LogFile(path, EVENT_FILE)
    try:
        with open_bytes(path) as stream:
            head = stream.read(HEAD)
    except READ_ERRORS as error:
        raise unreadable(path, error) from error
    if encoding_of(head) == "utf-8" and b"\0" in head:
        raise TapeError(f"{path} cannot be read as a log: it is not text")
    text = head.decode(encoding_of(head), errors="replace").lstrip("\ufeff \t\r\n")
    if text.startswith("```"):
        raise TapeError(f"{path} begins with ``` of the page that it was copied from; delete this line and the last")
    return LogFile(path, _shape(text), head=re.sub(r"\r\n?", "\n", text))


def _shape(text: str) -> str:
    if re.match(r'(?:(?:#|//)[^\n]*\n\s*)+\{"[^\n]*\}\r?\n', text):  # the comments count as damaged lines
        return JSON_LINES
    first = text.split("\n", 1)[0].strip()
    if text.startswith("{'"):  # printed by Python
        return CONSOLE
    if text.startswith("{"):
        # A document over several lines begins with a line that is no whole object, and the next is no new one.
        after = text[len(first) :].lstrip()
        lines = (first.endswith("}") and after) or after.startswith("{")
        return JSON_LINES if lines else JSON_DOCUMENT
    if text.startswith("[") and re.match(r"\[\s*[{\]]", text):
        return JSON_DOCUMENT
    if _delimiter(text.splitlines()[:20]):
        return CSV
    return CONSOLE if has_fields(text) or "{'" in text else JSON_LINES


def _delimiter(lines: list[str]) -> str:
    """Return what separates the cells of a table, empty if the lines are no table."""
    rows = [line for line in lines if line.strip()]
    rows_fitting: dict[str, int] = {}
    for delimiter in (",", ";", "\t", "|"):
        widths = [len(next(csv.reader([row], delimiter=delimiter), [])) for row in rows]
        # A title may stand above the header; below it all rows are as wide as it.
        if not rows or widths[-1] < 2 or widths.count(max(widths)) < max(min(2, len(rows)), len(rows) - 2):
            continue
        header = _header(rows, delimiter)
        # W&B puts names of runs, such as lr=0.1, into its header
        if "Step" in header or not any(_is_number(cell) or has_fields(f"{cell} ") for cell in header):
            rows_fitting[delimiter] = widths.count(max(widths))
    return max(rows_fitting, key=lambda delimiter: rows_fitting[delimiter], default="")  # cells may hold the other ones


def _header(lines: list[str], delimiter: str) -> list[str]:
    """Return the cells of a table's header: the first row that has the most; spreadsheets fill titles up."""
    return max(csv.reader(lines, delimiter=delimiter), key=lambda cells: sum(bool(cell.strip()) for cell in cells))


def _is_number(cell: str) -> bool:
    try:
        float(cell)
    except ValueError:
        return False
    return True


def _lines(log: LogFile, stream: BinaryIO) -> Iterator[tuple[int, bytes]]:
    """Yield lines of bounded length that are not empty."""
    number = 0
    while raw := stream.readline(LINE_BYTES_MAX + 1):
        number += 1
        if len(raw) > LINE_BYTES_MAX:
            raise _long_line(log.path, number)
        log.position += len(raw)
        if not number & 0x7FFF:
            log.tick(stream.tell())
        if raw.strip():
            log.lines += 1
            yield number, raw


def _utf8_lines(log: LogFile) -> Iterator[tuple[int, bytes]]:
    with open_bytes(log.path) as stream:
        encoding = encoding_of(stream.read(HEAD))
        stream.seek(len(codecs.BOM_UTF8) if encoding == "utf-8-sig" else 0)
        plain: Any = stream if encoding.startswith("utf-8") else codecs.EncodedFile(stream, "utf-8", encoding)
        yield from _lines(log, plain)


def _json_lines(log: LogFile) -> Iterator[tuple[int, dict[str, Any]]]:
    decode = msgspec.json.Decoder().decode
    for number, raw in _utf8_lines(log):
        wrong = ""
        try:
            row = decode(raw)
        except msgspec.DecodeError, RecursionError:
            row, wrong = _loosely(raw)
        if isinstance(row, dict):
            yield number, row
        elif wrong and not raw.endswith(b"\n"):
            log.torn += 1
            log.first_torn = f"{log.path}, line {number}: {wrong}"
        else:
            log.damage(number, f"{wrong or f'a JSON {type(row).__name__}'}; expected a JSON object on one line")


def _loosely(raw: bytes) -> tuple[Any, str]:
    """Return a row with NaN or Infinity, which Python writes against the standard, or why the line is no JSON."""
    try:
        return json.loads(raw), ""
    except UnicodeDecodeError:
        return None, "no UTF-8 text"
    except RecursionError:
        return None, "tables nested too deep"
    except ValueError as error:
        return None, f"no JSON ({str(error)[:80]})"


def _text(stream: BinaryIO) -> TextIO:
    encoding = encoding_of(stream.read(HEAD))
    stream.seek(0)
    return io.TextIOWrapper(stream, encoding=encoding, errors="replace", newline=None)


def _documents(log: LogFile) -> Iterator[tuple[int, dict[str, Any]]]:
    """Yield the objects of one array, of a document's longest list, or of several documents in a row."""
    if unpacked_size(log.path, DOCUMENT_BYTES_MAX) > DOCUMENT_BYTES_MAX:
        raise TapeError(f"{log.path} has over {DOCUMENT_BYTES_MAX:,} bytes; expected one JSON object on each line")
    with open_bytes(log.path) as stream, _text(stream) as opened:
        text = opened.read()
    decoder = json.JSONDecoder()
    at = 0
    documents: list[Any] = []
    while at < len(text):
        at = _BETWEEN.match(text, at).end()  # type: ignore[union-attr]  # it also matches nothing
        if at >= len(text):
            break
        try:
            value, at = decoder.raw_decode(text, at)
        except (ValueError, RecursionError) as error:
            line = text.count("\n", 0, getattr(error, "pos", 0)) + 1
            log.first_torn = f"{log.path}, line {line}: no JSON ({str(error)[:80]})"
            if not documents:
                raise TapeError(f"{log.first_torn}; expected an object") from error
            log.torn = 1
            break
        documents.append(value)
    rows = documents[0] if len(documents) == 1 and isinstance(documents[0], list) else documents
    if len(rows) == 1 and isinstance(rows[0], dict):
        lists = [each for each in rows[0].values() if isinstance(each, list) and each and isinstance(each[0], dict)]
        rows = max(lists, key=len, default=rows)
    for number, row in enumerate(rows, 1):
        log.lines += 1
        if isinstance(row, dict):
            yield number, row
        else:
            log.damage(number, f"a JSON {type(row).__name__}; expected an object")


def split_rows(
    path: Path, lines: Iterable[str], delimiter: str, *, first_line: int = 1, skip_blanks: bool = False
) -> Iterator[tuple[int, list[str]]]:
    """Yield the line in which each row of a table begins, and its cells; one in quotes may span several lines.

    Raises TapeError for a quote that is never closed, which would make one cell of all later rows.
    """
    is_exhausted = False

    def watched_lines() -> Iterator[str]:
        nonlocal is_exhausted
        yield from lines
        is_exhausted = True

    reader = csv.reader(watched_lines(), delimiter=delimiter, skipinitialspace=skip_blanks)
    number = first_line
    advice = "a quote is not closed, so later rows would be lost; close it, or delete it"
    try:
        for cells in reader:
            if is_exhausted and "\n" in cells[-1].strip():  # only an open quote asks for a line after the last
                opened = '"' + cells[-1].partition("\n")[0]
                raise TapeError(f"{path}, line {number}: a cell begins with {quote_value(opened)}; {advice}")
            yield number, cells
            number = first_line + reader.line_num
    except csv.Error as error:
        raise TapeError(f"{path}, line {number}: {error}; expected shorter cells, and every quote closed") from error


def _csv(log: LogFile) -> Iterator[tuple[int, dict[str, Any]]]:
    lines = log.text_lines()
    beginning = list(islice(lines, 20))
    first = [line for line in beginning if line.strip()]
    delimiter = _delimiter(first)
    if not delimiter:
        raise TapeError(f"{log.path}: its first lines have unequal numbers of cells; expected a table with a header")
    wanted = _header(first, delimiter)
    first_cells = chain.from_iterable(csv.reader(first, delimiter=delimiter))
    log.decimal_commas_likely = delimiter == ";" or any(map(has_decimal_comma, first_cells))
    header: TableHeader | None = None
    for number, cells in split_rows(log.path, chain(beginning, lines), delimiter):
        if header is None:
            header = TableHeader(log, cells) if cells == wanted else None
        elif any(cells):
            log.lines += 1
            header.check(number, cells)
            yield number, header.parse(cells)


def _console(log: LogFile) -> Iterator[tuple[int, dict[str, Any]]]:
    """Yield the pairs of name and number in each line, with ``time`` and ``rank`` where its beginning has them."""
    last_step = {"step": 0}
    for number, line in enumerate(log.text_lines(), 1):
        if not line.strip():
            continue
        log.lines += 1
        row = fields_of(line)
        if "step" in row:
            last_step = {name: row[name] for name in ("step", "time", "rank") if name in row}
        yield number, last_step | row if AFTER_LAST_STEP in row else row


_READERS = {JSON_LINES: _json_lines, JSON_DOCUMENT: _documents, CSV: _csv, CONSOLE: _console}
