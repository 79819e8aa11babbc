"""Times and durations in the columns of a failure log, as seconds."""

import logging
import re
from collections.abc import Sequence
from typing import Any

import numpy as np

from workbench.cluster_sim.failure_logs.table import FailureTable, find_columns
from workbench.cluster_sim.failure_logs.vocabulary import ONGOING, normalize_word
from workbench.config.typed_numbers import SECONDS
from workbench.errors import ConfigError
from workbench.importers.dates import EXAMPLE, DateReader, has_day, two_spellings
from workbench.importers.numbers import UNIT_WORDS_S, NumberColumn, check_unrounded, parse_duration, parse_number
from workbench.utils.array_type import Array

logger = logging.getLogger(__name__)

UNITS_S = {unit: SECONDS[unit] for unit in ("ns", "us", "ms", "s", "min", "h", "d")}
DURATION = re.compile(r"(?:\w+_)?(?:duration|down_?time|outage|repair_time|ttr)_?[\[(]?(?:in_)?([a-zμ]+)[\])]?")
"""Name of a column with the duration of each failure, with its unit, such as ``duration_s`` or ``Downtime (h)``."""
_DURATION_WITHOUT_UNIT = re.compile(r"(?:(?:outage|failure|fault|repair|down)_)?duration|down_?time|repair_time|ttr")
_SINCE_1970 = {"s": 3e8, "ms": 3e11, "us": 3e14, "ns": 3e17}
"""Smallest number that is taken as a time since 1970, by unit; the largest is 20 times that."""
_YEARS = (1971, 2100)
"""Years outside these are what programs write for a date that they do not know."""


def seconds(table: FailureTable, columns: Sequence[str], unit: str | None) -> list[Array]:
    """Return the times (row,) of each column [s], NaN where one is missing.

    Numbers are read by their unit, and texts as dates. The columns together decide whether the day comes first.
    """
    cells = {column: table.cells(column) for column in columns}
    dates = DateReader(table.notation.date_order)
    for column in columns:
        with table.reading(column):
            dates.observe(cells[column], table.lines)
    times_s = []
    for column in columns:
        with table.reading(column):
            times_s.append(_read_times(table, column, cells[column], unit, dates))
    if open_date := dates.find_open_date():
        row = table.lines.index(open_date.line)
        raise table.refuse(next(column for column in columns if cells[column][row] == open_date.cell), open_date)
    return times_s


def _read_times(table: FailureTable, column: str, cells: list[Any], unit: str | None, dates: DateReader) -> Array:
    given = np.array([cell is not None for cell in cells], bool)
    times_s = np.full(len(cells), np.nan)
    if not given.any():
        return times_s
    table = table.select(given)
    cells = [cell for cell in cells if cell is not None]
    if _is_number(cells[0]):
        times_s[given] = _read_numeric_times(table, column, cells, unit)
    else:
        times_s[given] = _read_dates(table, column, cells, dates)
    return times_s


def _is_number(cell: Any) -> bool:
    """Return whether a time is a number, with or without a unit, and so no date."""
    return not isinstance(cell, str) or (":" not in cell and bool(parse_number(cell) or parse_duration(cell)))


def _has_unit(cell: Any) -> bool:
    return isinstance(cell, str) and bool(parse_duration(cell))


def _read_numeric_times(table: FailureTable, column: str, cells: list[Any], unit: str | None) -> Array:
    for line, cell in zip(table.lines, cells, strict=True):
        if not _is_number(cell) and has_day(cell):
            raise two_spellings(line, cell, cells[0])
    if unit is None and all(map(_has_unit, cells)):
        unit = "s"
    unit_s = None if unit is None else UNITS_S[unit]
    values = _read_numbers(table, column, cells, "a time as a number, like the others of its column", unit_s)
    if column != find_columns(table.rows.columns).get("end"):
        table.refuse_if_any(column, np.isinf(values), "expected a finite time")
    times_s = values * (unit_s or _infer_unit_s(table, column, values))
    is_too_late = np.isfinite(times_s) & (times_s >= 20 * _SINCE_1970["s"])
    table.refuse_if_any(column, is_too_late, f"in {unit} that is centuries; a time since 1970 needs no unit")
    check_unrounded(cells, table.lines, times_s)
    return times_s


def _read_numbers(table: FailureTable, column: str, cells: list[Any], expected: str, unit_s: float | None) -> Array:
    reader = NumberColumn(
        expected, unit_s=unit_s, decimal_commas_likely=table.decimal_commas_likely, decimal=table.notation.decimal
    )
    return reader.read(cells, table.lines)


def _infer_unit_s(table: FailureTable, column: str, values: Array) -> float:
    """Return the seconds in the unit of times since 1970, which their size shows."""
    largest = float(np.nanmax(np.abs(values)))
    for unit, smallest in _SINCE_1970.items():
        if smallest <= largest < 20 * smallest:
            advice = f"expected {unit} since 1970, like the largest time of its column, {largest:.0f}; or give the unit"
            table.refuse_if_any(column, values < smallest, advice)
            return UNITS_S[unit]
    raise ConfigError(
        f"{table.name}: the times in {str(column)!r} go up to {largest:g}, without a unit; type --log-unit with one of "
        f"{', '.join(UNITS_S)} (in Python, unit=...)",
        key="unit",
    )


def _read_dates(table: FailureTable, column: str, cells: list[Any], reader: DateReader) -> Array:
    for at, cell in enumerate(cells):
        if _is_number(cell):
            reader.read(cells[:at], table.lines[:at])  # the first cell may be the wrong one
            raise two_spellings(table.lines[at], cell, cells[0])
    dates = reader.read(cells, table.lines)
    without_day = np.array([not has_day(cell) for cell in cells])
    table.refuse_if_any(column, without_day, f"expected a time with its date, as in {EXAMPLE}")
    lacks_year = ~dates.dt.year.between(*_YEARS).to_numpy()
    table.refuse_if_any(column, lacks_year, f"its year is missing or unlikely; expected a date as in {EXAMPLE}")
    since_1970 = dates.dt.tz_localize(None).to_numpy() - np.datetime64(0, "s")
    return since_1970 / np.timedelta64(1, "s")


def durations(table: FailureTable, unit: str | None) -> Array:
    """Return the duration (row,) of each failure [s]; NaN for one without end, and for all if no column has them.

    A number has the unit that its cell names, else that in the name of its column, else ``unit``.
    """
    column, unit_s = find_durations(table.rows.columns)
    if column is None:
        _warn_of_unused_columns(table)
        return np.full(len(table.rows), np.nan)
    cells = [None if normalize_word(cell) in ONGOING else cell for cell in table.cells(column)]
    if unit_s is None:
        if unit is None:
            is_bare = np.array([cell is not None and _is_number(cell) and not _has_unit(cell) for cell in cells], bool)
            table.refuse_if_any(
                column, is_bare, "expected a unit: name it in the header, as in duration_s or duration_h"
            )
        unit_s = UNITS_S[unit or "s"]
    expected = "a duration such as 90, 1.5 h or 1:30:00, or an empty cell for a failure without end"
    with table.reading(column):
        durations_s = _read_numbers(table, column, cells, expected, unit_s) * unit_s
    table.refuse_if_any(
        column, durations_s < 0, "expected a duration from 0, or an empty cell for a failure without end"
    )
    return durations_s


def find_durations(columns: Sequence[str]) -> tuple[str | None, float | None]:
    """Return the column of the durations, and the seconds in the unit that its name gives."""
    for column in columns:
        match = DURATION.fullmatch(normalize_word(column))
        is_plural = re.search(r"(?:duration|time|outage|ttr)s$", normalize_word(column))  # its s is no unit
        if match and match[1] in UNIT_WORDS_S and not is_plural:
            return column, UNIT_WORDS_S[match[1]]
    without_unit = (column for column in columns if _DURATION_WITHOUT_UNIT.fullmatch(normalize_word(column)))
    return next(without_unit, None), None


def _warn_of_unused_columns(table: FailureTable) -> None:
    """Name the columns that may hold the ends under a name that is not known."""
    used = find_columns(table.rows.columns).values()
    if unused := [str(column)[:40] for column in table.rows.columns if column not in used]:
        logger.warning(
            "%s: no failure has an end; if one of the columns %s holds them, call it end, or duration_s for seconds",
            table.name,
            ", ".join(unused[:12]),
        )
