"""Dates as people and spreadsheets write them, for trainers' logs and failure logs alike."""

import re
import warnings
from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from workbench.importers.cells import CellError, CellNote

if TYPE_CHECKING:
    import pandas as pd

MONTHS = 12
EXAMPLE = "2026-03-31 14:05:00"
_YEAR_LAST = re.compile(r"(?<![\d./:-])(\d{1,2})([./-]) ?(\d{1,2})\2 ?(\d{4}|\d{2})(?!\d)")
"""A date of three numbers that does not begin with a year of four digits."""
_YEAR_FIRST = re.compile(r"\s*\d{4}[./-]")
_HAS_DAY = re.compile(r"\d[-/.] ?\d+[-/.] ?\d|\d{4} \d+ \d|[A-Za-z]{3}.*\d|\d{8}")
_ZONE = re.compile(r"(?::\d\d|T\d+)(?:[.,]\d+)? ?(?:[AP]M ?)?(?:Z\b|[+-]\d)|UTC|GMT", re.IGNORECASE)


def has_day(text: str) -> bool:
    """Return whether a text may hold a date, and not only a time of day."""
    return bool(_HAS_DAY.search(text))


def _find_year_last(text: str) -> re.Match[str] | None:
    """Find a date that ends with its year; the ``3. 1. 10`` of ``2026. 3. 1. 10:00`` is none."""
    if _YEAR_FIRST.match(text):
        return None
    return _YEAR_LAST.search(text)


class DateReader:
    """Reader of the dates of one file, all of whose columns and blocks have day and month in the same order.

    A number above 12 shows the order. Without one the month comes first, or the day if dots separate them.
    """

    def __init__(self) -> None:
        self._proofs: dict[bool, CellNote] = {}  # by whether the day comes first
        self._first_ambiguous: CellNote | None = None
        self._is_dotted = False
        self._used_day_first: bool | None = None
        self._first_times: dict[bool, CellNote] = {}  # by whether they name their zone
        # of dates with a year of two digits
        self._first_short: CellNote | None = None
        self._leading_numbers: set[str] = set()
        self._short_years: set[str] = set()

    def observe(self, cells: Sequence[Any], lines: Sequence[int]) -> None:
        """Learn the order of day and month from some cells; `CellError` if they contradict each other."""
        for cell, line in zip(cells, lines, strict=True):
            if not isinstance(cell, str) or not (date := _find_year_last(cell)):
                continue
            first, separator, second, year = date.groups()
            note = CellNote(line, cell, "")
            self._is_dotted = separator == "."
            if len(year) == 2:
                self._first_short = self._first_short or note
                self._leading_numbers.add(first)
                self._short_years.add(year)
            if (int(first) > MONTHS) != (int(second) > MONTHS):
                self._proofs.setdefault(int(first) > MONTHS, note)
            elif int(first) != int(second):
                self._first_ambiguous = self._first_ambiguous or note
        if len(self._proofs) == 2:
            earlier, later = self._proofs.values()
            raise CellError(later.line, later.cell, f"expected day and month in the order of {earlier.cell[:40]!r}")

    def observe_zone(self, text: str, line: int, has_zone: bool) -> None:
        """Remember the first time that names its zone, and the first that does not."""
        if has_zone not in self._first_times:
            self._first_times[has_zone] = CellNote(line, text, "")

    def read(self, texts: Sequence[str], lines: Sequence[int]) -> pd.Series:
        """Return dates of one spelling in UTC; `CellError` for the first text that is no date, or has another."""
        self.observe(texts, lines)
        for text, line in zip(texts, lines, strict=True):
            self.observe_zone(text, line, has_zone=bool(_ZONE.search(text)))
        day_first = next(iter(self._proofs), self._is_dotted)
        if self._first_ambiguous is not None:
            if self._used_day_first not in (None, day_first):
                line, cell, _ = self._first_ambiguous
                raise CellError(line, cell, f"expected a date that shows which number is the day, as in {EXAMPLE}")
            self._used_day_first = day_first
        if (dates := _parse_dates(texts, day_first)) is not None:
            return dates
        at = _find_unreadable(texts, day_first)
        if _parse_dates([texts[at]], day_first) is None:
            raise CellError(lines[at], texts[at], f"it is not a date; expected one such as {EXAMPLE}")
        raise two_spellings(lines[at], texts[at], texts[0])

    def guesses(self) -> list[CellNote]:
        """Return the first date whose order the file has left open, and the first whose zone it has left open."""
        return [note for note in (self._guess_order(), self._guess_zone()) if note is not None]

    def _guess_zone(self) -> CellNote | None:
        """Return the first time without a zone if others have one; if none has, their differences need none."""
        if len(self._first_times) < 2:
            return None
        with_zone = self._first_times[True].cell[:40]
        advice = f"times without a zone are read as UTC; if they are local times, add their zone, as in {with_zone!r}"
        return self._first_times[False]._replace(advice=advice)

    def _guess_order(self) -> CellNote | None:
        """Return the first date whose order of day, month and year the file has left open."""
        if self._first_short is not None and len(self._short_years) > len(self._leading_numbers):
            advice = f"such dates are read with the year last; if it comes first, write them as in {EXAMPLE}"
            return self._first_short._replace(advice=advice)
        if self._first_ambiguous is not None and not self._proofs and not self._is_dotted:
            advice = f"such dates are read with the month first; if the day comes first, write them as in {EXAMPLE}"
            return self._first_ambiguous._replace(advice=advice)
        return None


def two_spellings(line: int, cell: Any, first: Any) -> CellError:
    """Return the error of a time that is written in another way than the ``first`` of its column."""
    return CellError(line, cell, f"times are written in two ways; expected the spelling of {str(first)[:40]!r}")


def _parse_dates(texts: Sequence[str], day_first: bool) -> pd.Series | None:
    """Return dates that all have one format, ISO 8601 or that of the first; None if they have none."""
    import pandas as pd

    series = pd.Series(texts, dtype=object).str.strip()
    if series.str.isalpha().any():  # pandas reads "now" and "today" from the clock
        return None
    with suppress(ValueError, OverflowError):
        return _unless_incomplete(pd.to_datetime(series, utc=True, format="ISO8601"))
    # pandas applies dayfirst to dates that begin with the year, too
    year_last = {bool(_find_year_last(text)) for text in texts}
    if day_first and len(year_last) > 1:
        return None
    # pandas takes the format from the first text, and "May" does not show whether months are abbreviated
    series = series.sort_values(key=lambda texts: texts.str.contains("may", case=False), kind="stable")
    with suppress(ValueError, OverflowError), warnings.catch_warnings(action="ignore"):  # rare spellings are slow
        return _unless_incomplete(pd.to_datetime(series, utc=True, dayfirst=day_first and all(year_last)).sort_index())
    return None


def _unless_incomplete(dates: pd.Series) -> pd.Series | None:
    if dates.isna().any():
        return None
    return dates


def _find_unreadable(texts: Sequence[str], day_first: bool) -> int:
    """Return the place of the first text that cannot be read together with the first of all."""
    low = 0
    high = len(texts)
    while high - low > 1:
        middle = (low + high) // 2
        if _parse_dates([texts[0], *texts[low:middle]], day_first) is None:
            high = middle
        else:
            low = middle
    return low
