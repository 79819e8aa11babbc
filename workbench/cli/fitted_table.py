"""A table that fits the terminal without breaking a number or a word.

Rich narrows the widest columns until a table fits, whatever they hold. Here a column is never narrower than its longest
word, and the columns for which no room is left continue in a further table.
"""

from collections.abc import Iterator, Sequence
from itertools import takewhile
from typing import NamedTuple

from rich.cells import cell_len
from rich.console import Console, ConsoleOptions, JustifyMethod, RenderResult
from rich.table import Table
from rich.text import Text

COLUMN_GAP = 2
LABEL_WIDTH_MAX = 20
"""Widest column of labels that never wraps [cells]."""


class _TextColumn(NamedTuple):
    """A column, with the width at which no word breaks and the width at which nothing wraps [cells]."""

    head: str
    cells: list[str | Text]
    is_numeric: bool
    min_width: int
    full_width: int


def _measure_column(head: str, cells: list[str | Text]) -> _TextColumn:
    """Return a column with its widths. A ``>`` before the head marks a column of numbers, and is dropped."""
    is_numeric = head.startswith(">")
    head = head.removeprefix(">")
    lines = [line for cell in cells for line in str(cell).splitlines()]
    # A number stays on one line with its unit and its interval.
    unbreakable = lines if is_numeric else " ".join(lines).split()
    return _TextColumn(
        head=head,
        cells=cells,
        is_numeric=is_numeric,
        min_width=max(map(cell_len, [" ", *head.split(), *unbreakable])),
        full_width=max(map(cell_len, [" ", *head.splitlines(), *lines])),
    )


class FittedTable:
    """Rows of texts under their heads. A head that begins with ``>`` marks a column of numbers, aligned right."""

    def __init__(self, heads: Sequence[str], rows: Sequence[Sequence[str | Text]]) -> None:
        self._columns: list[_TextColumn] = []
        for index, head in enumerate(heads):
            cells = [row[index] if index < len(row) else "" for row in rows]
            self._columns.append(_measure_column(head, cells))

        # In a list of labels and values, the second line of a label would read as another label.
        if heads and not any(heads):
            labels = self._columns[0]
            if labels.full_width <= LABEL_WIDTH_MAX:
                self._columns[0] = labels._replace(min_width=labels.full_width)

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> RenderResult:
        for index, columns in enumerate(_split_columns(self._columns, options.max_width)):
            if index > 0:
                yield ""
            yield _build_rich_table(columns, options.max_width)


def _build_rich_table(columns: Sequence[_TextColumn], width: int) -> Table:
    """Return the columns as one of Rich's tables, which is at most ``width`` cells wide."""
    # Gaps are empty columns, because versions of Rich differ in how they add padding to a fixed width.
    table = Table(box=None, padding=0, header_style="dim", show_header=any(column.head for column in columns))
    for column, column_width in zip(columns, _fit_widths(columns, width), strict=True):
        if table.columns:
            table.add_column(width=COLUMN_GAP)
        justify: JustifyMethod = "right" if column.is_numeric else "left"
        table.add_column(column.head, justify=justify, width=column_width, overflow="fold")

    for first, *others in zip(*(column.cells for column in columns), strict=True):
        row = [first]
        for cell in others:
            row += ["", cell]
        table.add_row(*row)
    return table


def _sum_min_widths(columns: Sequence[_TextColumn]) -> int:
    return sum(column.min_width + COLUMN_GAP for column in columns) - COLUMN_GAP


def _split_columns(columns: list[_TextColumn], width: int) -> Iterator[list[_TextColumn]]:
    """Yield groups of columns that fit. Each begins with the leading columns of text, which name the rows."""
    labels = list(takewhile(lambda column: not column.is_numeric, columns))
    # Only the first column is repeated if no column or every column is text, or if the labels leave too little room.
    if len(labels) in (0, len(columns)) or _sum_min_widths(labels) > 2 * width / 3:
        labels = columns[:1]

    group: list[_TextColumn] = []
    for column in columns[len(labels) :]:
        if group and _sum_min_widths([*labels, *group, column]) > width:
            yield labels + group
            group = []
        group.append(column)
    yield labels + group


def _fit_widths(columns: Sequence[_TextColumn], width: int) -> list[int]:
    """Return widths that fit: the widest column that can wrap gives way. Only a word wider than its room is folded."""
    widths = [min(column.full_width, width) for column in columns]
    excess = sum(widths) + COLUMN_GAP * (len(columns) - 1) - width
    for _ in range(excess):
        widest = max(range(len(columns)), key=lambda index: (widths[index] > columns[index].min_width, widths[index]))
        widths[widest] = max(widths[widest] - 1, 1)
    return widths
