"""Results of verbs on stdout: tables and findings for readers, or JSON for programs.

Progress and warnings go to stderr, so ``--json`` leaves nothing but JSON on stdout. As a rule in `workbench.cli`, a
function ``draw_*`` returns one thing to print, and ``render_*`` yields several.
"""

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
from typing import Any, TextIO, cast

from rich.console import Console, Group, RenderableType
from rich.text import Text

from workbench.cli.fitted_table import FittedTable
from workbench.config import registry
from workbench.reporting.finding import Finding, head_of
from workbench.reporting.result_text import format_table
from workbench.utils import formatting
from workbench.utils.files import typed
from workbench.utils.formatting import printable

MORE_ROWS_HINT = " (--json has all)"
"""End of a line that counts the rows which a report leaves out."""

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
    """Return a console on the current stdout. Characters that its encoding lacks are replaced."""
    _replace_missing_characters(sys.stdout)
    return _PipeAwareConsole(file=cast(TextIO, _TrimmingStream(sys.stdout)), highlight=False, markup=False, emoji=False)


def progress_console() -> Console:
    """Return a console on the current stderr. Characters that its encoding lacks are replaced."""
    _replace_missing_characters(sys.stderr)
    return Console(file=sys.stderr, highlight=False, markup=False, emoji=False)


class _PipeAwareConsole(Console):
    """Console that leaves a broken pipe to the dispatcher: by itself it would exit with code 1."""

    def on_broken_pipe(self) -> None:
        """Silence the console, and raise `BrokenPipeError`."""
        self.quiet = True
        raise BrokenPipeError


class _TrimmingStream:
    """Text stream that drops the blanks at the ends of lines."""

    TRAILING = re.compile(r" +((?:\x1b\[[0-9;]*m)*)(?=\n)")

    def __init__(self, stream: TextIO) -> None:
        self._stream = stream

    def write(self, text: str) -> int:
        return self._stream.write(self.TRAILING.sub(r"\1", text))

    def __getattr__(self, name: str) -> Any:
        return getattr(self._stream, name)


def _replace_missing_characters(stream: TextIO) -> None:
    """Make a stream write the replacements in `PLAIN`, or else "?", for characters that its encoding lacks."""
    if isinstance(stream, io.TextIOWrapper):
        codecs.register_error("plain", in_plain_characters)
        stream.reconfigure(errors="plain")


def in_plain_characters(error: UnicodeError) -> tuple[str, int]:
    """Replace characters that an encoding lacks: an error handler for `codecs.register_error`."""
    if not isinstance(error, UnicodeEncodeError):
        raise error
    missing = error.object[error.start : error.end]
    return "".join(PLAIN.get(character, "?") for character in missing), error.end


def print_result(as_json: bool, data: Any, parts: Iterable[Any]) -> None:
    """Print the result of a command.

    Parameters
    ----------
    as_json
        Whether to print ``data``, and not ``parts``.
    data
        The result for programs.
    parts
        The result for readers, as strings and Rich's renderables. A string is never folded, so it can be copied.
    """
    if as_json:
        print_json(data)
        return
    screen = console()
    for part in parts:
        screen.print(part, soft_wrap=isinstance(part, str))


def print_json(data: Any) -> None:
    """Print standard JSON: numpy values as numbers and lists, non-finite values as null."""
    is_unicode = "utf" in (sys.stdout.encoding or "").lower()
    print(json.dumps(_to_json_value(data), indent=2, ensure_ascii=not is_unicode, allow_nan=False))


def _to_json_value(value: Any) -> Any:
    """Return a value as plain JSON data. A float that is not finite becomes None, and an unknown type its text."""
    if isinstance(value, Mapping):
        return {str(key): _to_json_value(item) for key, item in value.items()}
    if isinstance(value, list | tuple | set | frozenset):
        return [_to_json_value(item) for item in value]
    if hasattr(value, "tolist"):
        return _to_json_value(value.tolist())
    if isinstance(value, float) and not math.isfinite(value):
        return None
    if isinstance(value, str | int | float | None):
        return value
    return str(value)


def bold(text: str) -> Text:
    return Text(text, style="bold")


def dim(text: str) -> Text:
    return Text(text, style="dim")


def draw_table(title: str, heads: Sequence[str], rows: Sequence[Sequence[str | Text]]) -> RenderableType:
    """Return a table that fits the terminal.

    Parameters
    ----------
    title
        Line above the table, which may be wider than the table. An empty one is left out.
    heads
        Head of each column. One that begins with ``>`` marks a column of numbers, which is aligned right.
    rows
        Cells of each row. Missing ones are empty, and those without a head are left out.
    """
    table = FittedTable(heads, rows)
    if not title:
        return table
    return Group(bold(title), table)


Row = tuple[str, Any]
"""A label and its value."""


def draw_pairs(title: str, rows: Iterable[Row]) -> RenderableType:
    """Return a table of labels and values."""
    return draw_table(title, ("", ""), [(dim(label), formatting.number(value)) for label, value in rows])


type ColumnSpecs = Sequence[tuple[str, str, Callable[[Any], str]]]
"""For each column: its head, its key in a record (``a.b`` for a nested one), and the function that formats a value."""


def draw_records(title: str, rows: Sequence[Any], columns: ColumnSpecs, most: int = 10**9) -> Iterator[RenderableType]:
    """Yield a table with a line for each record, and then the number of hidden records if there are any.

    Parameters
    ----------
    title
        As for `draw_table`.
    rows
        The records, which are mappings.
    columns
        See `ColumnSpecs`.
    most
        Largest number of records that are shown.
    """
    shown, hidden_note = limit_rows(rows, most)
    cells = []
    for row in shown:
        cells.append([format_value(reduce(getitem, key.split("."), row)) for _, key, format_value in columns])
    yield draw_table(title, [head for head, _, _ in columns], cells)
    if hidden_note:
        yield hidden_note


def limit_rows(rows: Sequence[Any], most: int) -> tuple[Sequence[Any], str]:
    """Return the first ``most`` rows, and a line with the number of hidden ones ("" if none)."""
    return formatting.some(rows, most, MORE_ROWS_HINT)


def spread_indices(every: int, most: int) -> Sequence[int]:
    """Return at most ``most`` evenly spaced indices into a list of length ``every``, including both ends."""
    if every <= most:
        return range(every)
    return [round(index * (every - 1) / (most - 1)) for index in range(most)]


def render_finding(finding: Finding) -> Iterator[Any]:
    """Yield a finding: its grave caveats, claim, table, notes and other caveats, and an empty line."""
    for caveat in finding.first_caveats:
        yield Text(printable(f"{head_of(caveat)}: {caveat.text}"), style="bold yellow")
    yield bold(printable(finding.claim))
    if finding.table.rows:
        yield ""
        yield from format_table(finding.table, console().width)
        yield ""
    for remark in (*finding.notes, finding.basis):
        if remark:
            yield Text(printable(remark))
    for caveat in finding.last_caveats:
        yield Text(printable(f"caveat: {caveat.text}"), style="yellow")
    yield ""


def next_commands(run: str | Path, has_script: bool, can_resume: bool = False) -> list[str]:
    """Return the commands that a user may type after a run.

    Parameters
    ----------
    run
        Folder of the run.
    has_script
        Whether it ran a script. The commands trust a script or custom parts, since the user has just run them.
    can_resume
        Whether to add the command that continues the run.
    """
    folder = typed(run)
    trust = ""
    if has_script or registry.stored(Path(run)):  # the latter are the custom parts in its folder
        trust = " --trust"
    commands = [f"\nwhat happened: workbench inspect {folder}", f"bit for bit:   workbench replay {folder}{trust}"]
    if can_resume:
        commands.append(f"to continue:   workbench resume {folder}{trust}")
    return commands
