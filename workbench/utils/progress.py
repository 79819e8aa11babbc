"""Progress of long work on stderr: a bar on a terminal or in a notebook, else a line now and then."""

import json
import os
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext, redirect_stdout
from importlib.util import find_spec

from rich.console import Console
from rich.progress import BarColumn, TextColumn, TimeElapsedColumn, TimeRemainingColumn
from rich.progress import Progress as Bar

from workbench.errors import ConfigError

type ProgressCallback = Callable[..., None]
"""Function that takes what is done, the total, and perhaps a remark. Ours take None for an unknown total."""
QUIET_S = 2.0
"""Time after which functions of the package begin to show progress [s]; commands do so at once."""
LINE_S = 5.0
"""Time between two lines where no bar can be drawn [s]."""
FOR_PAGE = "WORKBENCH_PROGRESS_JSON"
"""Variable of a command whose progress a page shows: it reports in lines of JSON."""


def resolve_progress(progress: object) -> ProgressCallback | None:
    """Return the function that an argument ``progress`` stands for, before any work is done; False reports nothing."""
    if progress is None or callable(progress):
        return progress
    if not progress:
        return lambda *_, **__: None
    line = f"progress = {progress!r:.60} is no function; allowed: a function such as print, or leave it out"
    raise ConfigError(line, code="wrong_type", key="progress")


def tell_page(**values: object) -> bool:
    """Send values to the page that started this command; return False if none did."""
    if FOR_PAGE in os.environ:
        print(json.dumps(values, default=int), file=sys.stderr, flush=True)  # a count may be numpy's
    return FOR_PAGE in os.environ


@contextmanager
def reporting(what: str, callback: ProgressCallback | None = None, quiet_s: float = 0.0) -> Iterator[ProgressCallback]:
    """Return ``callback``, or a function that shows progress; in the first ``quiet_s`` [s] nothing is shown.

    That function counts ``what``, unless it is called with another ``unit``.
    What a user's function prints during a command goes to stderr, too, so that stdout holds the result alone.
    """
    callback = resolve_progress(callback)
    if callback is not None:
        yield callback
        return
    columns = (
        TextColumn("{task.description}"),
        BarColumn(bar_width=20),
        TextColumn("{task.completed}/{task.fields[total_text]} {task.fields[remark]}"),
        TimeElapsedColumn(),
        TimeRemainingColumn(),
    )
    console = Console(stderr=True)
    bar = Bar(*columns, console=console, transient=quiet_s > 0)
    task = bar.add_task(what, total=None, total_text="?", remark="")
    # In a notebook rich draws with ipywidgets; without them it shows only a warning.
    drawn = find_spec("ipywidgets") is not None if console.is_jupyter else console.is_terminal
    began = last = time.monotonic()

    def report(done: float, total: float | None, remark: str = "", unit: str = what) -> None:
        nonlocal last
        now = time.monotonic()
        if now - began < quiet_s:
            return
        total_text = "?" if total is None else str(total)
        if drawn:
            bar.start()
            bar.update(task, description=unit, completed=done, total=total, total_text=total_text, remark=remark)
        elif (total is not None and done >= total) or now - last >= LINE_S:
            last = now
            if not tell_page(what=unit, done=done, total=total, remark=remark):
                print(f"{unit} {done}/{total_text} {remark}".rstrip(), file=sys.stderr, flush=True)

    try:
        if drawn and not quiet_s:
            bar.start()
        with nullcontext() if drawn or quiet_s else redirect_stdout(sys.stderr):  # a bar does so by itself
            yield report
    finally:
        if bar.live.is_started:
            bar.stop()
