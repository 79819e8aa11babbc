"""Whether the quotes in a table with tabs enclose its cells, or are a part of their text.

pandas and spreadsheets quote a cell that holds a quote, a tab or a line break, and double the quotes in it. A script
that joins its cells with tabs quotes nothing. No header says which it was, so the whole file is the evidence.
"""

import re
from collections.abc import Iterable

from workbench.errors import ConfigError

QUOTED_TEXT = re.compile(r'(?P<text>(?:[^"]++|"")*+)(?P<end>"?)')
"""The rest of a cell after its opening quote, up to the next tab or line break."""


class _QuoteTally:
    """The quotes of a table so far, as a reader of quoted cells would take them."""

    def __init__(self) -> None:
        self.doubled = 0  # cells with a doubled quote, which speak for quoting
        self.stray = 0  # cells with a quote that no quoting writer leaves
        self.first_open_row = 0  # the first row with a quote that its own cell does not close
        self.open_column: int | None = None

    def add(self, cell: str, row: int, column: int) -> None:
        """Count a cell that has a quote."""
        is_open = self.open_column is not None
        if not is_open and not cell.startswith('"'):
            self.stray += 1
            return

        match = QUOTED_TEXT.fullmatch(cell, 0 if is_open else 1)
        if match is None or (is_open and match["end"] and column != self.open_column):
            self.stray += 1
            self.open_column = None
            return

        self.doubled += '""' in match["text"]
        if match["end"]:
            self.open_column = None
        elif not is_open:
            self.open_column = column
            self.first_open_row = self.first_open_row or row


def has_quoted_cells(header: str, lines: Iterable[str]) -> bool:
    """Return whether a table has quoted cells. Refuse one that does not tell, if its rows depend on that."""
    if header.startswith('"') or '\t"' in header:
        return True

    tabs = header.count("\t")
    tally = _QuoteTally()
    for row, line in enumerate(filter(None, (line.rstrip("\r\n") for line in lines)), 1):
        if line.count("\t") != tabs:  # only quotes can make a row of this line
            return True
        if '"' in line:
            for column, cell in enumerate(line.split("\t")):
                if '"' in cell:
                    tally.add(cell, row, column)

    stray = tally.stray + (tally.open_column is not None)
    if stray > tally.doubled:
        return False
    if tally.first_open_row and (stray or not tally.doubled):
        raise ConfigError(
            f"a cell of row {tally.first_open_row} begins with a quote but does not end with one, so the next lines "
            "may be a part of it or rows of their own; save the table as JSONL, or as CSV with commas",
            code="conflict",
            key="data.path",
        )
    return True
