"""The rows of a failure log with their places in the file, so that a message can name a cell."""

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from copy import replace
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from workbench.cluster_sim.failure_logs.vocabulary import COLUMNS, normalize_word
from workbench.errors import ConfigError
from workbench.importers.cells import CellError, CellNote, is_missing
from workbench.importers.notation import NO_NOTATION, Notation
from workbench.utils.array_type import Array

if TYPE_CHECKING:
    import pandas as pd


@dataclass(frozen=True)
class FailureTable:
    """Rows of a failure log.

    Attributes
    ----------
    name : str
        Of the file.
    rows : DataFrame
        Its index is the place of each row in the file, from 1.
    counted_as : str
        What those places are: ``line``, ``record`` (of a JSON document) or ``row`` (of Parquet).
    decimal_commas_likely : bool
        As for `NumberColumn`.
    notation : Notation
        The user's decimal mark and order of dates.
    """

    name: str
    rows: pd.DataFrame
    counted_as: str = "line"
    decimal_commas_likely: bool = False
    notation: Notation = NO_NOTATION

    @property
    def lines(self) -> list[int]:
        return self.rows.index.tolist()

    def select(self, kept: Array) -> FailureTable:
        """Return the rows for which ``kept`` (row,) is true."""
        return replace(self, rows=self.rows[kept])

    def cells(self, column: str) -> list[Any]:
        """Return the cells of a column as numbers or texts, None where one is missing."""
        values = self.rows[column]
        return [None if is_na else _as_cell(value) for value, is_na in zip(values.tolist(), values.isna(), strict=True)]

    def refuse(self, column: str, note: CellNote) -> ConfigError:
        """Return the error for a cell."""
        return ConfigError(note.describe(self.name, column, self.counted_as), key=note.option)

    def note_first(self, column: str, chosen: Array, advice: str) -> CellNote:
        """Return a note on the first of the cells that are ``chosen`` (row,), with their number."""
        first = self.select(chosen & (chosen.cumsum() == 1))
        count = int(chosen.sum())
        advice += f" ({count:,} such rows)" if count > 1 else ""
        return CellNote(first.lines[0], first.cells(column)[0], advice)

    def refuse_if_any(self, column: str, chosen: Array, advice: str) -> None:
        if chosen.any():
            raise self.refuse(column, self.note_first(column, chosen, advice))

    @contextmanager
    def reading(self, column: str) -> Iterator[None]:
        """Turn a `CellError` into a `ConfigError` that names file and column."""
        try:
            yield
        except CellError as error:
            raise self.refuse(column, error.note) from error


def _as_cell(value: Any) -> Any:
    if is_missing(value):
        return None
    if isinstance(value, str):
        return None if value.strip().lower() == "nan" else value
    return value if isinstance(value, int | float) else str(value)  # such as Parquet's dates, durations and decimals


def find_columns(names: Iterable[str]) -> dict[str, str]:
    """Return the column of each meaning in `COLUMNS` that a table has."""
    by_plain_name = {normalize_word(name): name for name in names}
    return {
        meaning: by_plain_name[usual]
        for meaning, usual_names in COLUMNS.items()
        for usual in reversed(usual_names)
        if usual in by_plain_name
    }


def is_failure_log(names: Iterable[str]) -> bool:
    """Return whether a table with these columns can tell of failures."""
    meanings = find_columns(names).keys()
    return meanings >= {"node", "start"} or meanings >= {"node", "time", "event"}


def check_columns(file_name: str, names: Iterable[str]) -> None:
    """Refuse a table that is no failure log."""
    names = list(names)
    if not is_failure_log(names):
        listed = ", ".join(" ".join(str(name).split())[:40] for name in names[:12])
        raise ConfigError(
            f"{file_name} has the columns {listed}; "
            "expected: node, time and event (down, up), or node, start and end, in the first line"
        )
