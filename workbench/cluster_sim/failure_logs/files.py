"""The rows of a failure log, whatever its format. Its size and its columns are checked before it is loaded."""

import csv
import re
from collections.abc import Callable, Generator, Iterator
from contextlib import closing
from copy import replace
from functools import partial
from itertools import chain
from pathlib import Path
from typing import Any

from workbench.cluster_sim.failure_logs.sacct import is_sacct
from workbench.cluster_sim.failure_logs.table import FailureTable, check_columns, find_columns, is_failure_log
from workbench.cluster_sim.failure_logs.times import find_durations
from workbench.cluster_sim.failure_logs.vocabulary import COLUMNS, normalize_word
from workbench.errors import ConfigError
from workbench.importers.notation import Notation
from workbench.importers.parsers import CSV, JSON_DOCUMENT, PROBE_BYTES, LogFile, TableHeader, open_log, split_rows
from workbench.tape.errors import TapeError
from workbench.utils.files import READ_ERRORS, unpacked_blocks
from workbench.utils.limits import FAILURE_LOG_BYTES_MAX, FAILURE_LOG_CELLS_MAX, check_total

Rows = Generator[tuple[int, dict[str, Any]]]
"""The number of each line, and its cells by column."""
_SHORTEN = "take a shorter period, or fewer columns"
_COMMENTED = re.compile(r'^((?:[^"#]|"[^"]*"|(?<=[,;\t|])#(?:VALUE!|REF!|NUM!|NAME\?|DIV/0!|##+))*+)#.*')
"""A line with a comment. A spreadsheet's error, such as ``#VALUE!``, is a cell."""


def read_table(file: Path, notation: Notation) -> FailureTable:
    """Return the rows of a log; `ConfigError` for a file that is too large, damaged, or no failure log."""
    if not file.exists():
        raise ConfigError(f"{file} does not exist; expected: a failure log (CSV, JSON, Parquet, or sacct's list)")
    if not file.is_file():
        raise ConfigError(f"{file} is not a regular file; expected: a failure log (save a pipe's output to a file)")
    _check_bytes(file, file.stat().st_size)
    try:
        with file.open("rb") as stream:
            is_parquet = stream.read(4) == b"PAR1"
        table = _read_parquet(file) if is_parquet else _read_text(open_log(file))
    except ConfigError:
        raise
    except TapeError as error:
        raise ConfigError(str(error)) from error
    except (*READ_ERRORS, csv.Error) as error:
        reason = str(error).splitlines()[0][:120] if str(error) else type(error).__name__
        raise ConfigError(f"{file.name} cannot be read as a failure log: {reason}") from error
    if not len(table.rows):
        raise ConfigError(f"{file.name} is empty; expected: a row for each failure")
    check_columns(file.name, table.rows.columns)
    return replace(table, notation=notation)


def _check_bytes(file: Path, size: int, what: str = "bytes") -> None:
    check_total(f"{what} in {file.name}", size, FAILURE_LOG_BYTES_MAX, "log", _SHORTEN)


def _check_cells(file: Path, cells: int, what: str = "cells") -> None:
    check_total(f"{what} in {file.name}", cells, FAILURE_LOG_CELLS_MAX, "log", _SHORTEN)


def _read_parquet(file: Path) -> FailureTable:
    import pandas as pd
    import pyarrow.parquet as pq  # type: ignore[import-untyped]

    metadata = pq.read_metadata(file)
    check_columns(file.name, metadata.schema.to_arrow_schema().names)
    _check_cells(file, metadata.num_rows * metadata.num_columns)
    unpacked_bytes = sum(metadata.row_group(group).total_byte_size for group in range(metadata.num_row_groups))
    _check_bytes(file, unpacked_bytes, "decompressed bytes")
    rows = pd.read_parquet(file)
    if indexed := [name for name in rows.index.names if name is not None and name not in rows.columns]:
        rows = rows.reset_index(indexed)
    rows = rows.reset_index(drop=True)
    rows.index += 1
    return FailureTable(file.name, rows, "row")


def _read_text(log: LogFile) -> FailureTable:
    import pandas as pd

    log.holds_names = _holds_nodes
    read_rows = _choose_reader(log)
    if read_rows == log.rows and log.shape == JSON_DOCUMENT:
        if (keys := log.first_keys()) is not None:
            check_columns(log.path.name, keys)
        _check_unpacked_size(log.path, cells_per_line=0)  # its lines are not its rows
    else:
        _check_unpacked_size(log.path, cells_per_line=len(_probe_columns(log, read_rows)))
    lines = []
    rows = []
    columns: set[str] = set()
    with closing(read_rows()) as numbered:
        for line, row in numbered:
            lines.append(line)
            rows.append(row)
            columns.update(row)
            if len(rows) * len(columns) > FAILURE_LOG_CELLS_MAX:
                _check_cells(log.path, len(rows) * len(columns), "or more cells")
    frame = pd.DataFrame(rows, index=lines, dtype=object)
    _check_damage(log, _find_used_columns([*frame.columns, *log.cut_off]))  # no row may have filled the latter
    return FailureTable(log.path.name, frame, log.counted_as, log.decimal_commas_likely)


def _holds_nodes(column: str) -> bool:
    return normalize_word(column) in (*COLUMNS["node"], "node_list", "failednode", "failed_node")


def _find_used_columns(columns: list[str]) -> list[str]:
    """Return the columns from which failures are read."""
    column_of = find_columns(columns)
    used = set(column_of.values())
    if "start" in column_of and "end" not in column_of and (duration := find_durations(columns)[0]):
        used.add(duration)
    others = ("state", "status", "jobid", "failednode")
    return [column for column in columns if column in used or normalize_word(column).replace("_", "") in others]


def _choose_reader(log: LogFile) -> Callable[[], Rows]:
    if _is_fixed_width(log.head):
        return partial(_fixed_width_rows, log)
    header = log.head.partition("\n")[0]
    if "|" in header and is_sacct(header.split("|")):
        return partial(_parsable_rows, log)
    if log.shape == CSV or re.match(r"(?:(?:#|//).*+\s++)*+[\[{]", log.head):
        return log.rows
    return partial(_commented_rows, log)


def _probe_columns(log: LogFile, read_rows: Callable[[], Rows]) -> list[str]:
    """Return the columns of the first rows; refuse the file if they are not those of a failure log."""
    columns: dict[str, Any] = {}
    with closing(read_rows()) as rows:
        for _, row in rows:
            has_new_columns = not row.keys() <= columns.keys()
            columns |= row
            if log.position > PROBE_BYTES or (has_new_columns and is_failure_log(row)):
                break
    if columns:
        check_columns(log.path.name, columns)
    return list(columns)


def _check_unpacked_size(file: Path, cells_per_line: int) -> None:
    """Count bytes and cells block by block, and stop at the first limit: a small file may hold a huge text."""
    size = lines = 0
    with closing(unpacked_blocks(file)) as blocks:
        for block in blocks:
            size += len(block)
            lines += block.count(b"\n")
            _check_bytes(file, size, "or more decompressed bytes")
            _check_cells(file, (lines - 1) * cells_per_line, "or more cells")


def _check_damage(log: LogFile, used_columns: list[str]) -> None:
    """Refuse a log from which a failure, or the end of one, would be lost."""
    problems = [log.find_misplaced_cell(used_columns)]
    problems += [message for column, message in log.cut_off.items() if column in used_columns]
    if log.damaged:
        problems.append(f"{log.first_damaged}; correct or delete it (damaged lines: {log.damaged:,})")
    if log.torn:
        problems.append(f"{log.first_torn}; correct or delete it")
    if problem := next(filter(None, problems), ""):
        raise ConfigError(problem)


def _is_fixed_width(text: str) -> bool:
    """Return whether dashes below the header mark the columns, as SLURM's commands print them."""
    return bool(re.match(r"[^\n]+\n\s*-+( +-+)+ *\r?(\n|$)", text))


def _filled_lines(log: LogFile) -> Iterator[tuple[int, str]]:
    return ((number, line.rstrip("\n")) for number, line in enumerate(log.text_lines(), 1) if line.strip())


def _fixed_width_rows(log: LogFile) -> Rows:
    lines = _filled_lines(log)
    _, titles = next(lines)
    _, dashes = next(lines)
    spans = [slice(*match.span()) for match in re.finditer("-+", dashes)]
    header = TableHeader(log, (titles[span] for span in spans))
    for number, line in lines:
        header.check(number, [line[span] for span in spans if span.start < len(line)])
        yield number, {name: line[span].strip() or None for name, span in zip(header.names, spans, strict=True)}


def _parsable_rows(log: LogFile) -> Rows:
    """Yield the rows of ``sacct --parsable2``, which quotes nothing."""
    lines = _filled_lines(log)
    header = TableHeader(log, next(lines)[1].split("|"))
    for number, line in lines:
        cells = line.split("|")
        header.check(number, cells)
        yield number, dict(zip(header.names, cells, strict=False))


def _commented_rows(log: LogFile) -> Rows:
    """Yield the rows of a table that has comments after ``#``, blanks between its cells, or rows of unequal length."""
    lines = enumerate(log.text_lines(), 1)
    delimiter = ""
    header: TableHeader | None = None
    for number, commented in lines:
        line = _COMMENTED.sub(r"\1", commented.rstrip("\n")).strip(" ")
        if not line.strip():
            continue
        if not delimiter:
            delimiter = max(",;\t|", key=line.count)
            delimiter = delimiter if delimiter in line else " "
            log.decimal_commas_likely = delimiter == ";"
        # A cell in quotes takes as many of the following lines as it needs.
        rest_of_file = chain([line + "\n"], (following for _, following in lines))
        _, cells = next(split_rows(log.path, rest_of_file, delimiter, first_line=number, skip_blanks=True))
        if header is None:
            header = TableHeader(log, cells)
            check_columns(log.path.name, header.names)
            continue
        header.check(number, cells)
        if log.first_long_row:
            raise ConfigError(log.first_long_row)
        yield number, dict.fromkeys(header.names[: len(cells)]) | header.parse(cells)
