"""Cells of trainers' logs and failure logs: which are empty, and what is said about one that is refused."""

from typing import Any, NamedTuple

from workbench.config.keys import quote_value

MISSING = frozenset({"", "-", "--", "–", "—", "?", "n/a", "#n/a", "na", "<na>", "nat", "none", "null", "unknown"})
"""Texts in the place of a value that is not known, in lower case. NaN is not among them: a loss can be NaN."""


def is_missing(cell: Any) -> bool:
    """Return whether a cell is empty, or says that its value is not known."""
    return cell is None or (isinstance(cell, str) and cell.strip().lower() in MISSING)


class CellNote(NamedTuple):
    """A cell that is refused, the ``advice`` on what to write, and the ``option`` that would settle its reading."""

    line: int
    cell: Any
    advice: str
    option: str = ""

    def describe(self, file: object, column: str, counted_as: str = "line") -> str:
        """Return the message; ``counted_as`` is what ``line`` counts in this file, such as the records of JSON."""
        value = "missing" if self.cell is None else quote_value(getattr(self.cell, "text", self.cell))
        return f"{file}, {counted_as} {self.line}: {column} is {value}; {self.advice}"


class CellError(ValueError):
    """A cell that cannot be read. The reader of the file adds the names of file and column to its ``note``."""

    def __init__(self, line: int, cell: Any, advice: str, option: str = "") -> None:
        super().__init__(line, cell, advice, option)
        self.note = CellNote(line, cell, advice, option)
