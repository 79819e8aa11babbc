"""Output of verbs: tables, bars and curves for readers, JSON for programs, progress beside either.

Results go to stdout, progress to stderr, so ``--json`` leaves nothing but JSON on stdout.
"""

from __future__ import annotations

import codecs
import io
import json
import math
import re
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import reduce
from operator import getitem
from pathlib import Path
from typing import TYPE_CHECKING, Any, TextIO, cast

from rich.console import Console, Group, RenderableType
from rich.text import Text

from workbench.cli.fitted_table import FittedTable
from workbench.config import registry
from workbench.reporting.finding import Finding, head_of
from workbench.reporting.result_text import format_table
from workbench.utils import formatting
from workbench.utils.files import typed

if TYPE_CHECKING:
    import xarray as xr

REST = " (--json has all)"
"""Place of the rows that a report leaves out."""

PLAIN = {
    **dict(zip("▁▂▃▄▅▆▇█", ".:-=+*%#", strict=True)),
    **dict.fromkeys("▏▎▍▌▋▊▉", "#"),
    "·": ".",
    "┤": "|",
    "└": "+",
    "─": "-",
    "→": ">",
    "←": "<",
    "│": "|",
    "┼": "+",
    "●": "*",
    "○": "o",
    "µ": "u",
    "…": ".",
    "▸": ">",
    "↻": "@",
    "‖": "=",
    "⇎": "/",
    "✕": "x",
}
"""Replacements of block characters and signs on a terminal that lacks them."""


def console() -> Console:
    """Return a console on the present stdout; characters that its encoding lacks are replaced."""
    _show_plainly(sys.stdout)
    return _PipeAwareConsole(file=cast(TextIO, _TrimmingStream(sys.stdout)), highlight=False, markup=False, emoji=False)


class _PipeAwareConsole(Console):
    """Console that leaves a broken pipe to the dispatcher: by itself it would exit with code 1."""

    def on_broken_pipe(self) -> None:
        """Re-raise the error being handled."""
        self.quiet = True
        raise BrokenPipeError


def progress_console() -> Console:
    _show_plainly(sys.stderr)
    return Console(file=sys.stderr, highlight=False, markup=False, emoji=False)


def _show_plainly(stream: TextIO) -> None:
    if isinstance(stream, io.TextIOWrapper):
        codecs.register_error("plain", in_plain_characters)
        stream.reconfigure(errors="plain")


class _TrimmingStream:
    """Text stream that drops the blanks at the ends of lines."""

    TRAILING = re.compile(r" +((?:\x1b\[[0-9;]*m)*)(?=\n)")

    def __init__(self, stream: TextIO) -> None:
        self._stream = stream

    def write(self, text: str) -> int:
        return self._stream.write(self.TRAILING.sub(r"\1", text))

    def __getattr__(self, name: str) -> Any:
        return getattr(self._stream, name)


def in_plain_characters(error: UnicodeError) -> tuple[str, int]:
    """Replace characters that an encoding lacks: an error handler for `codecs.register_error`."""
    if not isinstance(error, UnicodeEncodeError):
        raise error
    return "".join(PLAIN.get(letter, "?") for letter in error.object[error.start : error.end]), error.end


def print_result(as_json: bool, data: Any, parts: Iterable[Any]) -> None:
    """Print the result of a command: ``data`` as JSON, or ``parts``, of which plain text is never folded."""
    if as_json:
        print_json(data)
        return
    screen = console()
    for part in parts:
        screen.print(part, soft_wrap=isinstance(part, str))


def print_json(data: Any) -> None:
    """Print standard JSON: numpy values as numbers and lists, non-finite values as null."""
    unicode = "utf" in (sys.stdout.encoding or "").lower()
    print(json.dumps(_to_json_value(data), indent=2, ensure_ascii=not unicode, allow_nan=False))


def _to_json_value(value: Any) -> Any:
    if isinstance(value, Mapping):
        return {str(key): _to_json_value(item) for key, item in value.items()}
    if isinstance(value, list | tuple | set | frozenset):
        return [_to_json_value(item) for item in value]
    if hasattr(value, "tolist"):
        return _to_json_value(value.tolist())
    if isinstance(value, float):
        return value if math.isfinite(value) else None
    return value if isinstance(value, str | int | bool) or value is None else str(value)


def aligned(title: str, heads: Sequence[str], rows: Sequence[Sequence[str]]) -> RenderableType:
    """Return a table of texts; columns whose head begins with ``>`` are aligned right."""
    return _titled(title, FittedTable(heads, rows))


def pairs(title: str, rows: Sequence[tuple[str, Any]]) -> RenderableType:
    cells = [(Text(label, style="dim"), formatting.number(value)) for label, value in rows]
    return _titled(title, FittedTable(("", ""), cells))


def _titled(title: str, drawn: FittedTable) -> RenderableType:
    """Return a table under its title, which may be wider than the table."""
    return Group(Text(title, style="bold"), drawn) if title else drawn


ColumnSpecs = Sequence[tuple[str, str, Callable[[Any], str]]]
"""Columns of a table: the head as of `aligned`, the key in a row (``a.b`` for one within another), and its writer."""


def table(title: str, rows: Sequence[Any], columns: ColumnSpecs, most: int = 10**9) -> Iterator[RenderableType]:
    """Yield a table with a line for each row, and a line with the number of hidden ones if there are any."""
    shown, hidden = some(rows, most)
    cells = [[write(reduce(getitem, key.split("."), row)) for _, key, write in columns] for row in shown]
    yield aligned(title, [head for head, _, _ in columns], cells)
    if hidden:
        yield hidden


def some(rows: Sequence[Any], most: int) -> tuple[Sequence[Any], str]:
    """Return the first rows, and a line with the number of hidden ones ("" if none)."""
    return formatting.some(rows, most, REST)


def spread_out(every: int, most: int) -> Sequence[int]:
    """Return places in a list of ``every`` entries, at most ``most``: evenly spread, with both ends."""
    return range(every) if every <= most else [round(i * (every - 1) / (most - 1)) for i in range(most)]


EIGHTHS = " ▏▎▍▌▋▊▉█"
"""A cell filled from the left, by eighths."""
LEVELS = " ▁▂▃▄▅▆▇█"
"""A cell filled from below, by eighths."""
GAP = "·"
"""Sign of a missing value."""


def bar(share: float | None, width: int) -> str:
    """Return a bar of a share of ``width`` cells; a share above zero is always visible."""
    if share is None or not math.isfinite(share) or share <= 0:
        return ""
    eighths = max(1, round(min(share, 1.0) * width * 8))
    return EIGHTHS[8] * (eighths // 8) + EIGHTHS[eighths % 8].strip()


def sparkline(values: Sequence[float | None], low: float = 0.0, high: float = 1.0) -> str:
    """Return one cell for each value: empty at ``low``, full at ``high``, a dot if it is missing or not finite.

    A cell above ``low`` is never empty; one that is half a percent or more below ``high`` is never full.
    """
    return "".join(
        LEVELS[_level(value, low, high)] if value is not None and math.isfinite(value) else GAP for value in values
    )


def _level(value: float, low: float, high: float) -> int:
    if value <= low or high <= low:
        return 0
    if value >= high - 0.005 * (high - low):
        return 8
    return min(7, max(1, round(8 * (value - low) / (high - low))))


def curve(x: Sequence[float], y: Sequence[float], width: int, height: int, ends: tuple[str, str, str]) -> list[str]:
    """Return lines that draw ``y`` over ascending ``x``: filled columns between a scale and an axis.

    Width and height [cells] are without the scale; ``ends`` stand under the left end, the middle and the right end.
    A value that is not finite leaves a gap, and without any other there are no lines.
    """
    import numpy as np

    finite = list(filter(math.isfinite, y))
    if not finite:
        return []
    low = min(finite)
    high = max(finite)
    heights = np.interp(np.linspace(x[0], x[-1], width), x, y).tolist()
    columns = []
    for value in heights:
        part = (value - low) / (high - low) if high > low else 1.0
        columns.append(round(part * (height * 8 - 1)) + 1 if math.isfinite(value) else 0)
    lines = []
    for row in range(height):
        floor = (height - 1 - row) * 8
        label = f"{high - (high - low) * row / max(height - 1, 1):.2f}" if row in (0, height // 2, height - 1) else ""
        cells = "".join(LEVELS[min(max(column - floor, 0), 8)] for column in columns)
        lines.append(f"{label:>7} ┤{cells.rstrip()}")
    left, middle, right = ends
    space = width - len(left) - len(right)
    return [*lines, f"{'':>7} └{'─' * width}", f"{'':>9}{left}{middle:^{max(space, len(middle))}}{right}"]


LONG = ("merge", "contribution", "row", "eval")
"""Dimensions that grow with the run; the others are never cut."""


def limited(data: xr.Dataset, rows: int) -> xr.Dataset:
    """Return the first rows of a Dataset; the last for a negative number, all for 0."""
    part = slice(rows) if rows > 0 else slice(rows, None)
    long = [dim for dim in data.dims if dim in LONG]
    return data.assign_coords({dim: range(data.sizes[dim]) for dim in long}).isel(dict.fromkeys(long, part))


def raw(title: str, data: xr.Dataset, width: int) -> Iterator[RenderableType]:
    """Yield the rows of a Dataset in tables as wide as the terminal, variables of one leading dimension together."""
    import pandas as pd

    whole = [
        (str(name), formatting.number(variable.values))
        for name, variable in data.data_vars.items()
        if not variable.dims
    ]
    if whole:
        yield pairs(title, whole)
    for dim in {variable.dims[0]: None for variable in data.data_vars.values() if variable.dims}:
        table = pd.DataFrame({head: cells for head, cells in _columns(data, dim) if head != dim}, _labels(data, dim))
        yield Text(title, style="bold")
        yield table.rename_axis(columns=str(dim)).to_string(line_width=width)


def _labels(data: xr.Dataset, dim: Any) -> list[str]:
    """Return the labels along a dimension, or positions if it has none."""
    values = data[dim].values.tolist() if dim in data.coords else range(data.sizes[dim])
    return [f"L{value}" if dim == "learner" else str(value) for value in values]


def _columns(data: xr.Dataset, dim: Any) -> Iterator[tuple[str, list[str]]]:
    """Yield heads with units, and cells, of the variables along a dimension; a second dimension goes across."""
    for name, variable in {**data.coords, **data.data_vars}.items():
        unit = variable.attrs.get("units", "1")
        head = f"{name} [{unit}]" if unit not in ("", "1") and not str(name).endswith(f"_{unit}") else str(name)
        if variable.dims == (dim,):
            yield head, [formatting.number(value) for value in variable.values.tolist()]
        elif len(variable.dims) == 2 and variable.dims[0] == dim:
            for at, label in enumerate(_labels(data, variable.dims[1])):
                yield f"{head} {label}", [formatting.number(value) for value in variable.values[:, at].tolist()]


def finding_lines(finding: Finding) -> list[Any]:
    """Return a finding with its claim in bold, and an empty line after it."""
    table = ["", *format_table(finding.table, console().width), ""] if finding.table.rows else []
    remarks = (Text(formatting.printable(text)) for text in (*finding.notes, finding.basis) if text)
    warnings = [f"{head_of(caveat)}: {caveat.text}" for caveat in finding.first_caveats]
    caveats = [f"caveat: {caveat.text}" for caveat in finding.last_caveats]
    return [
        *(Text(formatting.printable(text), style="bold yellow") for text in warnings),
        Text(formatting.printable(finding.claim), style="bold"),
        *table,
        *remarks,
        *(Text(formatting.printable(text), style="yellow") for text in caveats),
        "",
    ]


def next_commands(run: str | Path, has_script: bool) -> list[str]:
    """Return the commands that inspect and replay a run; the latter trusts the code that the user has just run."""
    trust = _trust_flag(run, has_script)
    return [f"\nwhat happened: workbench inspect {typed(run)}", f"bit for bit:   workbench replay {typed(run)}{trust}"]


def resume_command(run: str | Path, has_script: bool) -> str:
    """Return the command that continues a stopped run, as a further line of `next_commands`."""
    return f"to continue:   workbench resume {typed(run)}{_trust_flag(run, has_script)}"


def _trust_flag(run: str | Path, has_script: bool) -> str:
    return " --trust" if has_script or registry.stored(Path(run)) else ""
