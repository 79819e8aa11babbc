"""Tracebacks of the errors of custom parts, which lead into the user's own file.

A record has only an error's line, because a rerun must give equal records on any machine. The process in which a part
raised keeps the traceback, and writes it to the run's `LOG_FILE`: the line, and below it the indented traceback.
"""

import os
import re
import textwrap
import traceback
from collections.abc import Iterable
from contextlib import suppress
from itertools import dropwhile
from pathlib import Path

from workbench.config.custom_code import sources
from workbench.config.custom_code.loading import split_place
from workbench.utils.files import private
from workbench.utils.keys.variables import hide_variable_keys

LOG_FILE = Path("logs", "part_errors.log")
"""File in a run's folder."""
TRACEBACK_MAX = 8000
"""Longest traceback that is kept [characters]."""
INDENT = "    "
_PACKAGE_FOLDER = f"{Path(__file__).parents[1]}{os.sep}"

_traceback_by_failure: dict[str, str] = {}
_run_of_process: Path | None = None


def identify_failure(line: str) -> str:
    """Return what the lines of one failure share: the place and the type of the error, but not its message.

    >>> identify_failure("trimmed, line 3: IndexError: index 3 is out of bounds")
    'trimmed, line 3: IndexError'
    >>> identify_failure("trimmed, line 2: it returned shape (3,); expected (8,)")
    'trimmed, line 2'
    """
    place, _, error = line.partition(": ")
    error_type, _, _message = error.partition(": ")
    return f"{place}: {error_type}" if error_type.isidentifier() else place


def log_tracebacks_to(run: Path) -> None:
    """From now on, write each new traceback of this process to the folder of a run, which the process belongs to."""
    global _run_of_process
    _run_of_process = run


def keep_traceback(line: str, error: BaseException) -> None:
    """Keep the traceback of a part's error as text. ``line`` is what the record will hold."""
    failure = identify_failure(line)
    try:
        text = _format_traceback(error)
    except Exception:  # the error's attributes are the user's code, too
        return
    earlier_text = _traceback_by_failure.get(failure)
    _traceback_by_failure[failure] = text

    is_new = earlier_text is None or _list_frames(earlier_text) != _list_frames(text)
    if is_new and _run_of_process is not None:
        write_tracebacks(_run_of_process, [line])


def write_tracebacks(run: Path, lines: Iterable[str]) -> None:
    """Add errors of parts to a run's log, each with its traceback if this process has one."""
    for line in lines:
        text = _traceback_by_failure.get(identify_failure(line), "")
        entry = f"{line}\n{textwrap.indent(text, INDENT)}\n"
        path = run / LOG_FILE
        with suppress(OSError):  # a full disk must not turn a warning into a failure
            path.parent.mkdir(mode=0o700, exist_ok=True)
            with open(path, "ab", buffering=0, opener=private) as file:  # one write, since processes share the file
                file.write(entry.encode(errors="replace"))


def read_tracebacks(run: Path) -> dict[str, str]:
    """Return the tracebacks in a run's log by the line of their error, the latest last; empty if it has no log."""
    try:
        text = (run / LOG_FILE).read_text(encoding="utf-8", errors="replace")
    except OSError:
        return {}

    traceback_by_line: dict[str, str] = {}
    for entry in re.split(r"\n(?=\S)", text.strip()):
        line, _, indented = entry.partition("\n")
        traceback_by_line.pop(line, None)
        traceback_by_line[line] = textwrap.dedent(indented).strip()
    traceback_by_line.pop("", None)
    return traceback_by_line


def find_traceback(line: str, run: Path | None = None) -> str | None:
    """Return the traceback of a recorded error: that in the log of the ``run``, or else that of this process.

    Without either, as for a learner on another host or a result of a wrong shape, it is the one frame that the line
    names, from the run's stored source. It is None if that is unknown too.
    """
    failure = identify_failure(line)
    logged = {} if run is None else read_tracebacks(run)
    for logged_line, text in reversed(logged.items()):
        if text and identify_failure(logged_line) == failure:
            return text
    if failure in _traceback_by_failure:
        return _traceback_by_failure[failure]
    return None if run is None else _format_stored_frame(line, run)


def _format_stored_frame(line: str, run: Path) -> str | None:
    """Return the frame that a recorded line names; None unless the run's stored sources have exactly one such."""
    place = re.match(r"(\w+), line (\d+): ", line)
    if place is None:
        return None
    name = place[1]
    wanted_number = int(place[2])

    frames = set()
    with suppress(OSError, ValueError):  # the folder may be gone, or a source damaged
        for path in (run / sources.FOLDER).glob(f"{name}-*.py"):
            source_lines = path.read_text(encoding="utf-8").splitlines()
            for (file, number), text in zip(sources.list_origins(source_lines), source_lines, strict=True):
                if file is not None and number == wanted_number and text.strip():
                    frames.add(f'  File "{file}", line {number}\n    {text.strip()}')
    return frames.pop() if len(frames) == 1 else None


def _format_traceback(error: BaseException) -> str:
    """Return a traceback from the user's code on, with the original files and lines in place of the stored source."""
    summary = traceback.TracebackException.from_exception(error)
    pending = [summary]
    while pending:
        chained = pending.pop()
        user_frames = list(dropwhile(lambda frame: frame.filename.startswith(_PACKAGE_FOLDER), chained.stack))
        chained.stack[:] = map(_move_to_origin, user_frames or chained.stack)
        pending += filter(None, (chained.__cause__, chained.__context__, *(chained.exceptions or ())))

    text = hide_variable_keys("".join(summary.format())).rstrip()
    if len(text) <= TRACEBACK_MAX:
        return text
    half = TRACEBACK_MAX // 2
    return f"{text[:half]}\n…\n{text[-half:]}"


def _move_to_origin(frame: traceback.FrameSummary) -> traceback.FrameSummary:
    """Return a frame of a stored source as one of the file or cell that it came from, and any other unchanged."""
    part = split_place(frame.filename)
    if part is None or not frame.lineno:
        return frame
    _name, digest = part
    file, number = sources.origin_of(digest, frame.lineno)
    return traceback.FrameSummary(file or frame.filename, number, frame.name, line=frame.line)


def _list_frames(text: str) -> list[str]:
    """Return the indented lines of a traceback, which leaves out the error's message."""
    return [line for line in text.splitlines() if line.startswith(" ")]
