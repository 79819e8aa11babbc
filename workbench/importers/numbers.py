"""Numbers and durations as people and spreadsheets write them, for trainers' logs and failure logs alike.

A text has a reading for each decimal mark with which it is a number. Only one separator before three digits, as in
``86,400``, gives two different readings. The other cells of its column then decide, or else the user.
"""

import math
import re
import unicodedata
from collections.abc import Sequence
from contextlib import suppress
from typing import Any, NamedTuple

import numpy as np

from workbench.config.typed_numbers import SECONDS
from workbench.importers.cells import CellError, is_missing
from workbench.importers.notation import COMMA, POINT
from workbench.utils.array_type import Array

type Readings = dict[str, float]
"""Value of a text by decimal mark; empty if it is no number."""

UNIT_WORDS_S = {
    **SECONDS,
    **dict.fromkeys(("nano", "nanos", "nanosecond", "nanoseconds"), 1e-9),
    **dict.fromkeys(("μs", "micro", "micros", "microsecond", "microseconds"), 1e-6),
    **dict.fromkeys(("msec", "milli", "millis", "millisecond", "milliseconds"), 1e-3),
    **dict.fromkeys(("hr", "hrs"), 3600.0),
    **dict.fromkeys(("w", "week", "weeks"), 7 * 86400.0),
}
"""Seconds in a unit of time, as cells and names of columns spell it."""

_OTHER_MARK = {POINT: COMMA, COMMA: POINT}
_SPELLINGS = {
    POINT: re.compile(
        r"[-+]?(?:(?:[1-9]\d{0,2}([,' ])(?:\d{3}\1)*|[1-9]\d?,(?:\d\d,)+)\d{3}(?:\.\d*)?"  # also India's 1,72,800
        r"|(?:\d+(?:\.\d*)?|\.\d+)(?:e[-+]?\d+)?)"
    ),
    COMMA: re.compile(r"[-+]?(?:[1-9]\d{0,2}([.' ])(?:\d{3}\1)*\d{3}(?:,\d+)?|\d+(?:,\d+)?(?:e[-+]?\d+)?)"),
}
_AMBIGUOUS = re.compile(r"\s*[-+]?[1-9]\d{0,2}[.,]\d{3}\s*")
_ROUNDED = re.compile(r"\s*[1-9](?:[.,]\d{1,8})?E\+\d\d\s*")
"""A large number as spreadsheets shorten it, with too few digits for the seconds of a time since 1970."""
_SINCE_1970_MIN_S = 3e8
_PLAIN_NUMBER = re.compile(r"\s*(?:-?(?:0|[1-9]\d*)(?:\.0)?|nan)\s*", re.IGNORECASE)
_TYPOGRAPHIC = str.maketrans({"−": "-", "’": "'", "\u200b": None})
_CLOCK = re.compile(r"(?:(\d{1,6})(?: days?,? |-))?(\d{1,6}):([0-5]\d):([0-5]\d(?:[.,]\d+)?)")
"""Days, hours, minutes and seconds, as Python, pandas and SLURM print them."""
_ISO_DURATION = re.compile(r"p((?:[\d.,]+[wd])*)(?:t((?:[\d.,]+[hms])+))?")
_TERM = re.compile(r"(\d[\d.,' ]*+(?:e[-+]?\d+)?|\.\d+) ?([a-zμ]+)\.?(?:,? and |,? )?")
"""A number with its unit, and what separates it from the next."""


class AmbiguousNumber(float):
    """A number that a parser has read in the usual way, and whose ``text`` may mean another or be rounded."""

    __slots__ = ("text",)
    text: str


class PrintedDuration(float):
    """A duration in a console's line [s]. Its column reads the ``text``, with that column's decimal mark and unit."""

    __slots__ = ("text",)
    text: str


def keep_if_ambiguous(number: float, text: str) -> float:
    """Return a parsed number; as an `AmbiguousNumber` if its text has two readings or may be rounded."""
    if not (_AMBIGUOUS.fullmatch(text) or ("E" in text and _ROUNDED.fullmatch(text))):
        return number
    ambiguous = AmbiguousNumber(number)
    ambiguous.text = text.strip()
    return ambiguous


def parse_cell(text: str) -> Any:
    """Return the number in a cell if Python reads it as one, else its text; `NumberColumn` reads the rest."""
    if POINT not in text:
        try:
            return int(text)
        except ValueError:
            pass
    try:
        return keep_if_ambiguous(float(text), text)
    except ValueError:
        return text.strip()


def parse_name(text: str) -> Any:
    """Return the name of a node or replica; a whole number and NaN as numbers, since tables with gaps write 1 as 1.0.

    >>> [parse_name(text) for text in ("1", "1.0", "01", "1.1", "1.10")]
    [1, 1.0, '01', '1.1', '1.10']
    """
    if _PLAIN_NUMBER.fullmatch(text):
        return parse_cell(text)
    return text.strip()


def check_unrounded(cells: Sequence[Any], lines: Sequence[int], times_s: Array) -> None:
    """Raise `CellError` for a time since 1970 that a spreadsheet has rounded; ``times_s`` (cell,) are the values."""
    if {str, AmbiguousNumber}.isdisjoint(map(type, cells)):
        return
    for cell, line, time_s in zip(cells, lines, times_s, strict=True):
        text = getattr(cell, "text", cell)
        if time_s >= _SINCE_1970_MIN_S and isinstance(text, str) and _ROUNDED.fullmatch(text):
            advice = "a spreadsheet has rounded such times; use the original log, or export it with all their digits"
            raise CellError(line, text, advice)


def _normalize(text: str) -> str:
    if not text.isascii():
        text = unicodedata.normalize("NFKC", text).translate(_TYPOGRAPHIC)
    return text.strip().lower()


def parse_number(text: str) -> Readings:
    """Return the readings of a number.

    >>> parse_number("2,5"), parse_number("1,234.5"), parse_number("86,400"), parse_number("soon")
    ({',': 2.5}, {'.': 1234.5}, {'.': 86400.0, ',': 86.4}, {})
    """
    text = _normalize(text)
    readings = {}
    for mark, spelling in _SPELLINGS.items():
        if spelling.fullmatch(text):
            digits = text.replace(_OTHER_MARK[mark], "").replace("'", "").replace(" ", "")
            readings[mark] = float(digits.replace(mark, POINT))
    if not readings:
        with suppress(ValueError):
            return dict.fromkeys(_SPELLINGS, float(text))  # nan, inf, 1_000
    return readings


def is_clock_reading(text: str) -> bool:
    """Return whether a text is written as ``1:30:00``, which may be a time of day as well as a duration."""
    return bool(_CLOCK.fullmatch(text.strip()))


def parse_duration(text: str) -> Readings:
    """Return the readings of a duration that shows its unit [s]; none unless the whole text is one.

    `pandas.Timedelta` will not do: it reads ``1,5 h`` as 15 hours, ``PT1.5H`` as 5 hours and ``P1M`` as a minute.

    >>> [parse_duration(text)[","] for text in ("1,5 h", "1h 30m", "1:30:00", "0-01:30:00", "PT1H30M")]
    [5400.0, 5400.0, 5400.0, 5400.0, 5400.0]
    """
    text = _normalize(text)
    if clock := _CLOCK.fullmatch(text):
        days, hours, minutes, seconds = (float(part.replace(COMMA, POINT)) for part in clock.groups("0"))
        return dict.fromkeys(_SPELLINGS, ((days * 24 + hours) * 60 + minutes) * 60 + seconds)
    if iso := _ISO_DURATION.fullmatch(text):
        text = "".join(iso.groups(""))
    if not text:
        return {}

    totals_s = dict.fromkeys(_SPELLINGS, 0.0)
    at = 0
    while at < len(text):
        term = _TERM.match(text, at)
        if term is None or term[2] not in UNIT_WORDS_S:
            return {}
        unit_s = UNIT_WORDS_S[term[2]]
        readings = parse_number(term[1])
        totals_s = {mark: totals_s[mark] + readings[mark] * unit_s for mark in totals_s if mark in readings}
        at = term.end()
    return totals_s


def has_decimal_comma(text: str) -> bool:
    """Return whether a text is a number only with a decimal comma."""
    return COMMA in text and parse_number(text).keys() == {COMMA}


class _AmbiguousCell(NamedTuple):
    line: int
    text: str
    readings: Readings


class NumberColumn:
    """Reader of the numbers of one column, which may come in several blocks.

    Parameters
    ----------
    expected : str
        What a cell should hold, for messages: ``a loss``.
    is_whole : bool
        The column counts something, so ``1,500`` is no fraction.
    unit_s : float, optional
        Seconds in the unit of a column of times. Its cells may then name another unit, and are converted to this one.
    decimal_commas_likely : bool
        The file seems to come from a country in which ``1.500`` is a whole number.
    decimal : str, optional
        The user's decimal mark, for the cells that the column leaves open.
    """

    def __init__(
        self,
        expected: str,
        *,
        is_whole: bool = False,
        unit_s: float | None = None,
        decimal_commas_likely: bool = False,
        decimal: str | None = None,
    ) -> None:
        self.expected = expected
        self.is_whole = is_whole
        self.unit_s = unit_s
        self.decimal_commas_likely = decimal_commas_likely
        self.decimal = decimal
        # by separator: the decimal marks of the unambiguous cells that contain it
        self._proven: dict[str, set[str]] = {POINT: set(), COMMA: set()}
        self._first_ambiguous: dict[str, _AmbiguousCell] = {}
        self._used_marks: dict[str, str] = {}
        self._has_fraction = False

    def read(self, cells: Sequence[Any], lines: Sequence[int]) -> Array:
        """Return the numbers (cell,), NaN where one is missing; `CellError` for a cell that has none, or two."""
        types = set(map(type, cells))
        if float in types and any(type(cell) is float and math.isfinite(cell) for cell in cells):
            self._proven[POINT].add(POINT)
        if types <= {int, float, type(None)}:
            with suppress(OverflowError):
                numbers = np.array(cells, np.float64)
                self._choose_marks()
                return numbers
        numbers = np.full(len(cells), np.nan)
        undecided = []
        for at, (cell, line) in enumerate(zip(cells, lines, strict=True)):
            if type(cell) in (int, float):
                numbers[at] = _to_float(cell)
            elif type(cell) is AmbiguousNumber and POINT in cell.text and self._is_point_settled():
                numbers[at] = cell  # losses of three decimals are too many to parse again
            elif not is_missing(cell):
                text, readings = self._parse(cell, line)
                if len(readings) == 2 and abs(readings[POINT] - readings[COMMA]) > 0:
                    separator = self._note_ambiguous(_AmbiguousCell(line, text, readings))
                    undecided.append((at, separator, readings))
                else:
                    self._note_unambiguous(text, readings)
                    numbers[at] = next(iter(readings.values()))
        self._choose_marks()
        for at, separator, readings in undecided:
            numbers[at] = readings[self._used_marks[separator]]
        return numbers

    def _is_point_settled(self) -> bool:
        """Return whether ``1.500`` is a fraction in this column, whatever other cells follow."""
        return POINT in self._proven[POINT] and POINT in self._first_ambiguous and self.decimal != COMMA

    def _parse(self, cell: Any, line: int) -> tuple[str, Readings]:
        text = getattr(cell, "text", cell)
        if isinstance(text, str):
            if readings := parse_number(text):
                return text, readings
            if self.unit_s is not None and (readings_s := parse_duration(text)):
                return text, {mark: seconds / self.unit_s for mark, seconds in readings_s.items()}
        raise CellError(line, cell, f"expected {self.expected}")

    def _note_unambiguous(self, text: str, readings: Readings) -> None:
        if len(readings) == 1:
            for separator in self._proven:
                if separator in text:
                    self._proven[separator].update(readings)

    def _note_ambiguous(self, cell: _AmbiguousCell) -> str:
        """Remember what an ambiguous cell tells about its column; return its separator."""
        separator = POINT if abs(cell.readings[POINT]) < abs(cell.readings[COMMA]) else COMMA
        self._first_ambiguous.setdefault(separator, cell)
        self._has_fraction |= not cell.readings[separator].is_integer()
        return separator

    def _choose_marks(self) -> None:
        """Settle the mark for each separator; refuse its first cell if there is none, or a later block changes it."""
        for separator, cell in self._first_ambiguous.items():
            mark = self._choose(separator)
            if mark is None or self._used_marks.setdefault(separator, mark) != mark:
                advice = (
                    f"type --decimal . if it means {cell.readings[POINT]:.10g}, or --decimal , if it means "
                    f'{cell.readings[COMMA]:.10g} (in Python, decimal="." or ",")'
                )
                raise CellError(cell.line, cell.text, advice, option="decimal")

    def _choose(self, separator: str) -> str | None:
        """Return the decimal mark of the ambiguous cells with a separator; None if nothing decides it."""
        proven = self._proven[separator]
        if len(proven) == 1:
            return next(iter(proven))
        if self.decimal is not None:
            return self.decimal
        if separator == POINT:
            return self._choose_for_point()
        return self._choose_for_comma()

    def _choose_for_point(self) -> str | None:
        """Choose for ``1.500``, which is a fraction unless something hints at another country's spelling."""
        if self.is_whole and self._has_fraction and self.decimal_commas_likely and not self._proven[POINT]:
            return COMMA
        has_hint = self.decimal_commas_likely or COMMA in self._proven[COMMA] | self._proven[POINT]
        return None if has_hint or self.is_whole else POINT

    def _choose_for_comma(self) -> str | None:
        """Choose for ``1,500``, which is no fraction in a count; ``1,000`` may still be 1 beside decimal commas."""
        if self.is_whole and (self._has_fraction or not self.decimal_commas_likely):
            return POINT
        return None


def _to_float(number: float) -> float:
    try:
        return float(number)
    except OverflowError:
        return math.inf
