"""Warnings of a copy. They go to a file in its folder, from which the run shows them, also after the copy's end."""

from __future__ import annotations

import logging
import os
from contextlib import suppress
from pathlib import Path

from workbench_loop.wire import FOLDER_VARIABLE

logger = logging.getLogger(__name__)

FILE_NAME = "workbench-warnings.log"

_shown_lines: set[str] = set()


def warn(code: str, line: str) -> None:
    """Log a warning, and append it to the file in this copy's folder; each distinct ``line`` only once.

    A warning says in what way the run differs from the script alone. `workbench_loop.codes` declares each ``code``.
    """
    if line in _shown_lines:
        return
    _shown_lines.add(line)
    logger.warning("workbench_loop: %s [%s]", line, code)
    folder = os.environ.get(FOLDER_VARIABLE)
    if folder:
        store_warning(Path(folder), line)


def store_warning(folder: Path, line: str) -> None:
    with suppress(OSError), open(folder / FILE_NAME, "a", encoding="utf-8") as file:
        file.write(f"{line}\n")


def read_stored_warnings(folder: Path) -> list[str]:
    """Return the distinct warnings in a copy's folder, without control characters."""
    try:
        text = (folder / FILE_NAME).read_text(encoding="utf-8", errors="replace")
    except OSError:
        return []
    lines = ["".join(filter(str.isprintable, line)) for line in text.splitlines()]
    return list(dict.fromkeys(lines))
