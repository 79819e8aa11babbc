"""The numbers of a result: a row for each side, with a difference and its interval."""

import math
from typing import Any, NamedTuple

from workbench.utils.formatting import plus_minus

INCONCLUSIVE = "inconclusive"
"""Outcome of a difference that the data cannot resolve."""
WORD_COLUMNS = 2
"""Number of leading columns that hold words; the others hold numbers."""

TextColumn = tuple[str, ...]
"""A head, and then a text for each row."""
type TextTable = tuple[tuple[str, ...], ...]
"""The heads of the columns, and then the rows."""


class ResultRow(NamedTuple):
    """One side of a result.

    name, outcome: the side, and how it did in a word or two
    difference, low, high: its difference to the reference, and the interval; NaN where there is none
    value: its own mean
    cells: a text for each further column
    is_reference: whether the differences are taken to this side
    """

    name: str
    outcome: str
    difference: float = math.nan
    low: float = math.nan
    high: float = math.nan
    value: str = ""
    cells: tuple[str, ...] = ()
    is_reference: bool = False

    @property
    def difference_text(self) -> str:
        if not math.isfinite(self.difference):
            return ""
        sign = "+" if self.difference > 0 else ""
        return sign + plus_minus(self.difference, self.high - self.difference)

    def to_json(self) -> dict[str, Any]:
        """Return everything as plain data, with None for NaN."""
        unknown = [name for name in ("difference", "low", "high") if not math.isfinite(getattr(self, name))]
        return self._asdict() | dict.fromkeys(unknown)


class ResultTable(NamedTuple):
    """Rows whose differences have one unit, under their heads; ``heads`` are those of the rows' ``cells``."""

    rows: tuple[ResultRow, ...] = ()
    name_head: str = ""
    value_head: str = ""
    difference_head: str = "difference"
    heads: tuple[str, ...] = ()

    @property
    def main_columns(self) -> list[TextColumn]:
        """The columns left of the forest plot, without empty columns of numbers."""
        names = (self.name_head, *(row.name for row in self.rows))
        outcomes = ("result", *(row.outcome for row in self.rows))
        values = (self.value_head, *(row.value for row in self.rows))
        differences = (self.difference_head, *(row.difference_text for row in self.rows))
        return [names, outcomes, *filter(_has_entries, (values, differences))]

    @property
    def further_columns(self) -> list[TextColumn]:
        """The columns right of the forest plot, without empty ones."""
        cells = [row.cells or ("",) * len(self.heads) for row in self.rows]
        return list(filter(_has_entries, zip(self.heads, *cells, strict=True)))

    @property
    def texts(self) -> TextTable:
        """The table for programs: all columns that have entries."""
        return tuple(zip(*self.main_columns, *self.further_columns, strict=True)) if self.rows else ()

    def to_json(self) -> dict[str, Any]:
        """Return everything as plain data."""
        return self._asdict() | {"rows": [row.to_json() for row in self.rows]}


def _has_entries(column: TextColumn) -> bool:
    return any(column[1:])
