"""Rows of logs, each a table of fields, from the shapes in which trainers write them.

JSON lines, one JSON array or document, JSON documents one after another, CSV, text of a console, and TensorBoard's
event files.
"""

import csv
import io
import json
import re
from collections.abc import Callable, Collection, Generator, Iterable, Iterator
from dataclasses import dataclass, field
from itertools import chain, islice
from pathlib import Path
from typing import Any

import msgspec

from workbench.config.keys import quote_value
from workbench.importers.console import AFTER_LAST_STEP, has_fields, parse_line
from workbench.importers.event_files import is_event_file, read_events
from workbench.importers.messages import AbslDates, Message, read_message
from workbench.importers.notation import NO_NOTATION, Notation
from workbench.importers.numbers import has_decimal_comma, parse_cell, parse_name
from workbench.tape.errors import TapeError
from workbench.utils.files import READ_ERRORS, decode_text, explain_decode_error, open_bytes, unpacked_size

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

type NumberedRows = Iterator[tuple[int, dict[str, Any]]]
"""The number of each line or record, from 1, and its fields."""

_TABLE_PROBE_LINES = 20
_LINES_PER_TICK = 1 << 15
_DOCUMENT_START = re.compile(r"[^\s,]")
_JSON_KEY = re.compile(r'"([^"\n]{1,200})"\s*:')


@dataclass
class LogFile:
    """A log file with its recognised shape.

    ``lines`` counts those read so far that were not empty, ``damaged`` those that are no JSON; ``torn`` is 1 if a crash
    cut off the last one. ``position`` is about the number of bytes read, with which ``tick`` is called repeatedly.
    ``head`` is the beginning of the text. The fields ``first_…`` hold a message with the line, if there is such a line.
    ``decimal_commas_likely`` is set when a table's first rows are read. ``holds_names`` tells the columns of a table
    in which ``01`` is not ``1``. ``unended_line`` is the number of a last line without a newline, once it is read.
    ``conflicts`` and ``cut_off`` hold messages by column, see `TableHeader`. ``notation`` is the user's.
    ``messages`` are those of a console, and ``lacks_years`` says whether any of its dates had none.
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
    notation: Notation = NO_NOTATION
    messages: list[Message] = field(default_factory=list, repr=False)
    lacks_years: bool = False

    @property
    def counted_as(self) -> str:
        """Word for the places that `rows` numbers."""
        return "record" if self.shape in (JSON_DOCUMENT, EVENT_FILE) else "line"

    def rows(self) -> Generator[tuple[int, dict[str, Any]]]:
        """Yield the number of each line or record, from 1, and its fields."""
        self.lines = self.damaged = self.torn = self.position = 0
        if self.shape == EVENT_FILE:
            for number, row in read_events(self.path):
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
        """Yield the lines of the text; refuse one that is not UTF-8, or too long, without reading it whole."""
        self.position = 0
        whole_lines = 0
        with open_bytes(self.path) as stream, io.TextIOWrapper(stream, encoding="utf-8-sig") as text:
            try:
                while line := self._read_line(text, number=whole_lines + 1):
                    yield line
                    whole_lines += 1
                    if whole_lines % _LINES_PER_TICK == 0:
                        self.tick(self.position)
            except UnicodeDecodeError as error:
                is_cut_off = error.reason == "unexpected end of data"
                if self.shape == CSV or not is_cut_off:
                    raise unreadable(self.path, explain_decode_error(error, whole_lines)) from error
                self.lines += 1
                self.tear(whole_lines + 1, "it ends within a character")

    def _read_line(self, text: io.TextIOBase, number: int) -> str:
        """Return the next line. Of a console's long line that is the beginning."""
        line = text.readline(LINE_BYTES_MAX + 1)
        self.position += len(line)
        if len(line) > LINE_BYTES_MAX and self.shape != CONSOLE:
            raise TapeError(f"{self.path}, line {number}: more than {LINE_BYTES_MAX:,} bytes; expected shorter lines")
        if line and not line.endswith("\n"):
            self.unended_line = number

        rest = line
        while rest and not rest.endswith("\n"):
            rest = text.readline(LINE_BYTES_MAX)
            self.position += len(rest)
        return line

    def first_keys(self) -> list[str] | None:
        """Return the keys at the beginning of a large JSON document, without parsing it; None for any other file."""
        if self.shape != JSON_DOCUMENT:
            return None
        beginning = _read_beginning(self.path, PROBE_BYTES + 1)
        if len(beginning) <= PROBE_BYTES:
            return None
        keys = _JSON_KEY.findall(_decode_beginning(self.path, beginning))
        return list(dict.fromkeys(keys))

    def tear(self, number: int, what: str) -> None:
        """Note the line from which a crash cut off the file."""
        self.torn = 1
        self.first_torn = f"{self.path}, line {number}: {what}"

    def damage(self, number: int, what: str) -> None:
        """Count a damaged line, and refuse a file that begins with nothing else."""
        self.damaged += 1
        self.first_damaged = self.first_damaged or f"{self.path}, {self.counted_as} {number}: {what}"
        if self.damaged == self.lines and self.position > PROBE_BYTES:
            raise TapeError(self.first_damaged)

    def find_misplaced_cell(self, used_columns: Collection[str]) -> str:
        """Return the message on a row that is too long, or on a used column that the header has twice; else ""."""
        conflicts = (message for column, message in self.conflicts.items() if column in used_columns)
        return self.first_long_row or next(conflicts, "")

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
                        f"{log.path}, line {number}: the last row seems cut off before {name}; "
                        "complete the row, or delete it"
                    )
        for earlier, last in self._twins:
            name = self.names[last]
            if name not in log.conflicts and last < len(cells) and cells[earlier].strip() != cells[last].strip():
                log.conflicts[name] = (
                    f"{log.path}, line {number}: two columns are named {name}, with {quote_value(cells[earlier])} and "
                    f"{quote_value(cells[last])}; rename the one that is not meant"
                )

    def parse(self, cells: list[str]) -> dict[str, Any]:
        """Return the values of a row's filled cells by column, if that has a name."""
        columns = zip(self.names, self._parsers, cells, strict=False)
        return {name: parse(cell) for name, parse, cell in columns if name and cell.strip()}


def unreadable(path: Path, cause: Exception | str) -> TapeError:
    """Return the error for a file that cannot be opened, decompressed or decoded."""
    return TapeError(f"{path} cannot be read as a log: {cause}")


def _read_beginning(path: Path, count: int) -> bytes:
    """Return up to ``count`` bytes of a log, after decompression."""
    try:
        with open_bytes(path) as stream:
            return stream.read(count)
    except READ_ERRORS as error:
        raise unreadable(path, error) from error


def _decode_beginning(path: Path, beginning: bytes) -> str:
    try:
        return decode_text(beginning, is_whole=False)
    except ValueError as error:
        raise unreadable(path, error) from error


def open_log(path: Path, notation: Notation = NO_NOTATION) -> LogFile:
    """Recognise the shape of a log by its first bytes; refuse an archive, or bytes that are not UTF-8."""
    if is_event_file(path):
        return LogFile(path, EVENT_FILE)
    head = _decode_beginning(path, _read_beginning(path, HEAD)).lstrip("\ufeff \t\n")
    if head.startswith("```"):
        raise TapeError(f"{path} begins with ``` of the page that it was copied from; delete this line and the last")
    return LogFile(path, _detect_shape(head), head=head, notation=notation)


def _detect_shape(text: str) -> str:
    if re.match(r'(?:(?:#|//)[^\n]*\n\s*)+\{"[^\n]*\}\n', text):
        return JSON_LINES
    first = text.split("\n", 1)[0].strip()
    if text.startswith("{'"):  # printed by Python
        return CONSOLE
    if text.startswith("{"):
        # A document over several lines begins with a line that is no whole object, and the next is no new one.
        after = text[len(first) :].lstrip()
        if (first.endswith("}") and after) or after.startswith("{"):
            return JSON_LINES
        return JSON_DOCUMENT
    if re.match(r"\[\s*[{\]]", text):
        return JSON_DOCUMENT
    if _find_delimiter(text.splitlines()[:_TABLE_PROBE_LINES]):
        return CSV
    if has_fields(text) or "{'" in text:
        return CONSOLE
    return JSON_LINES


def _find_delimiter(lines: list[str]) -> str | None:
    """Return what separates the cells of a table; None if the lines are no table."""
    rows = [line for line in lines if line.strip()]
    if not rows:
        return None
    # A title may stand above the header; below it all rows are as wide as it.
    full_rows_min = max(min(2, len(rows)), len(rows) - 2)

    full_rows_by_delimiter: dict[str, int] = {}
    for delimiter in (",", ";", "\t", "|"):
        widths = [len(next(csv.reader([row], delimiter=delimiter), [])) for row in rows]
        full_rows = widths.count(max(widths))
        if widths[-1] >= 2 and full_rows >= full_rows_min and _is_header(_find_header(rows, delimiter)):
            full_rows_by_delimiter[delimiter] = full_rows
    # Cells may hold the other delimiters.
    return max(full_rows_by_delimiter, key=lambda delimiter: full_rows_by_delimiter[delimiter], default=None)


def _is_header(cells: list[str]) -> bool:
    if "Step" in cells:  # W&B puts names of runs, such as lr=0.1, into its header
        return True
    return not any(_is_number(cell) or has_fields(f"{cell} ") for cell in cells)


def _find_header(lines: list[str], delimiter: str) -> list[str]:
    """Return the cells of a table's header: the first row that has the most; spreadsheets fill titles up."""
    return max(csv.reader(lines, delimiter=delimiter), key=_count_filled_cells)


def _count_filled_cells(cells: list[str]) -> int:
    """Count a row's filled cells, and the empty one that pandas and R write above their index."""
    is_filled = [bool(cell.strip()) for cell in cells]
    return len(cells) if len(cells) > 2 and all(is_filled[1:]) else sum(is_filled)


def _is_number(cell: str) -> bool:
    try:
        float(cell)
    except ValueError:
        return False
    return True


def _read_json_lines(log: LogFile) -> NumberedRows:
    for number, line in enumerate(log.text_lines(), 1):
        if line.isspace() or line.startswith(("#", "//")):
            continue
        log.lines += 1
        try:
            row = _parse_json(line)
        except ValueError as error:
            if line.endswith("\n"):
                log.damage(number, f"{error}; expected a JSON object on one line")
            else:
                log.tear(number, str(error))
            continue
        if isinstance(row, dict):
            yield number, row
        else:
            log.damage(number, f"a JSON {type(row).__name__}; expected a JSON object on one line")


def _parse_json(line: str) -> Any:
    """Return the value in a line; raise `ValueError` with the reason if it is no JSON."""
    try:
        return msgspec.json.decode(line)
    except msgspec.DecodeError, RecursionError:
        pass  # msgspec is faster, but refuses the NaN and Infinity that Python writes
    try:
        return json.loads(line)
    except RecursionError:
        raise ValueError("tables nested too deep") from None
    except ValueError as error:
        raise ValueError(f"no JSON ({str(error)[:80]})") from error


def _read_documents(log: LogFile) -> NumberedRows:
    """Yield the objects of one array, of a document's longest list, or of several documents in a row."""
    if unpacked_size(log.path, DOCUMENT_BYTES_MAX) > DOCUMENT_BYTES_MAX:
        raise TapeError(f"{log.path} has over {DOCUMENT_BYTES_MAX:,} bytes; expected one JSON object on each line")
    with open_bytes(log.path) as stream:
        text = decode_text(stream.read(), is_whole=False)  # a crash may have cut it off

    for number, row in enumerate(_select_rows(_parse_documents(log, text)), 1):
        log.lines += 1
        if isinstance(row, dict):
            yield number, row
        else:
            log.damage(number, f"a JSON {type(row).__name__}; expected an object")


def _parse_documents(log: LogFile, text: str) -> list[Any]:
    """Return the JSON documents in a text, up to the first that is damaged."""
    decoder = json.JSONDecoder()
    documents: list[Any] = []
    position = 0
    while start := _DOCUMENT_START.search(text, position):
        try:
            document, position = decoder.raw_decode(text, start.start())
        except (ValueError, RecursionError) as error:
            line = text.count("\n", 0, getattr(error, "pos", 0)) + 1
            log.tear(line, f"no JSON ({str(error)[:80]})")
            if not documents:
                raise TapeError(f"{log.first_torn}; expected an object") from error
            break
        documents.append(document)
    return documents


def _select_rows(documents: list[Any]) -> list[Any]:
    """Return the items of a single array, the longest list of objects in a single object, or else the documents."""
    rows = documents
    if len(rows) == 1 and isinstance(rows[0], list):
        rows = rows[0]
    if len(rows) != 1 or not isinstance(rows[0], dict):
        return rows

    lists_of_objects = []
    for value in rows[0].values():
        if isinstance(value, list) and value and isinstance(value[0], dict):
            lists_of_objects.append(value)
    return max(lists_of_objects, key=len, default=rows)


def split_rows(
    path: Path, lines: Iterable[str], delimiter: str, *, first_line: int = 1, skip_blanks: bool = False
) -> Iterator[tuple[int, list[str]]]:
    """Yield the line in which each row of a table begins, and its cells; one in quotes may span several lines.

    Parameters
    ----------
    path
        The file, for messages.
    lines, first_line
        Its lines with their ends, and the number of the first.
    delimiter, skip_blanks
        What separates the cells, and whether blanks after it are dropped.

    Raises
    ------
    TapeError
        A quote is never closed, which would make one cell of all later rows.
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


def _read_csv(log: LogFile) -> NumberedRows:
    lines = log.text_lines()
    beginning = list(islice(lines, _TABLE_PROBE_LINES))
    first = [line for line in beginning if line.strip()]
    delimiter = _find_delimiter(first)
    if delimiter is None:
        raise TapeError(f"{log.path}: its first lines have unequal numbers of cells; expected a table with a header")
    wanted = _find_header(first, delimiter)
    first_cells = chain.from_iterable(csv.reader(first, delimiter=delimiter))
    log.decimal_commas_likely = delimiter == ";" or any(map(has_decimal_comma, first_cells))
    header: TableHeader | None = None
    for number, cells in split_rows(log.path, chain(beginning, lines), delimiter):
        if header is None:
            if cells == wanted:  # titles may stand above it
                header = TableHeader(log, cells)
        elif any(cells) and cells != wanted:  # a restarted trainer appends its header again
            log.lines += 1
            header.check(number, cells)
            yield number, header.parse(cells)


def _read_console(log: LogFile) -> NumberedRows:
    """Yield the pairs of name and number in each line, with ``time`` and ``rank`` where its beginning has them."""
    last_step = {"step": 0}
    log.messages = []
    dates = AbslDates(log.path)
    for number, line in enumerate(log.text_lines(), 1):
        if not line.strip():
            continue
        log.lines += 1
        dated_line = dates.rewrite(line)
        log.lacks_years |= dated_line != line
        if message := read_message(line, number):
            log.messages.append(message)
        row = parse_line(dated_line)
        if "step" in row:
            last_step = {name: row[name] for name in ("step", "time", "rank") if name in row}
        if AFTER_LAST_STEP in row:
            row = last_step | row
        yield number, row


_READERS = {JSON_LINES: _read_json_lines, JSON_DOCUMENT: _read_documents, CSV: _read_csv, CONSOLE: _read_console}
