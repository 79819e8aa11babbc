"""Watch a run of real processes to its end: with a display that redraws itself on a terminal, else with plain lines."""

import shlex
import signal
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from rich.live import Live
from rich.text import Text

from workbench.cli import output
from workbench.cli.live_display import describe_status, list_watched_values, new_notices, render_status
from workbench.cli.shell import INTERRUPTED, WRONG, print_note, print_to_stderr
from workbench.errors import ConfigError
from workbench.supervisor.status import RunStatus
from workbench.tape.run_folder import remove_run
from workbench.utils.interrupts import Terminated

if TYPE_CHECKING:
    from workbench.engine.run import Run

POLL_EVERY_S = 0.25
PLAIN_EVERY_S = 5.0
"""Time between two plain lines while nothing changes [s]."""


def watch_until_ended(run: Run, first: Callable[[], None] = lambda: None) -> tuple[int, dict[str, Any]]:
    """Watch a run to its end. Ctrl-C or SIGTERM stops it gracefully.

    Parameters
    ----------
    run
        A run that has been launched.
    first
        Called before the watching begins. An interrupt during that call stops the run too.

    Returns
    -------
    code : int
        The run's exit code.
    extra_results : dict
        Results that the tape lacks: ``digest`` of the weights, and ``wall_s``. It is empty if there is no tape.
    """
    began_s = time.monotonic()
    with suppress(ValueError):  # not the main thread
        # SIGUSR1 announces a preemption. It is the supervisor that ends the run on it, so this process ignores it.
        # A handler does that, since SIG_IGN would pass on to every later child.
        signal.signal(signal.SIGUSR1, lambda number, frame: None)
    print_to_stderr(f"{run.path}: `workbench stop {shlex.quote(str(run.path))}` ends it")

    is_interrupted = False
    try:
        first()
        watch(run)
    except KeyboardInterrupt as interrupt:
        is_interrupted = True
        if isinstance(interrupt, Terminated):
            run.give_up()  # passes the signal on: the checkpoint must fit the notice, and a standby may take over
        print_to_stderr("stopping gracefully …")
    _stop_run(run)

    code, line = run.outcome()
    if line:
        print_note(line)
    if is_interrupted:
        code = INTERRUPTED
    folder = run.folder
    if code == WRONG and not folder.journal.exists():  # the request was invalid
        remove_run(run.path)  # nothing has begun; the line above gives the reason
    if code == WRONG or not folder.tape.exists() or not folder.slots.exists():
        return code, {}

    from workbench.engine.run_files import read_newest_digest

    return code, {"digest": read_newest_digest(folder), "wall_s": time.monotonic() - began_s}


def _stop_run(run: Run) -> None:
    """Stop a run, and wait for its end.

    A further Ctrl-C sends SIGTERM to the supervisor, which ends the run even before it listens to requests.
    """
    while True:
        try:
            run.stop()
            return
        except KeyboardInterrupt:
            run.give_up()


def watch(run: Run) -> None:
    """Show a run on stderr until it is over."""
    if sys.stderr.isatty():
        _redraw_display(run)
    else:
        _print_plain_lines(run)


def _redraw_display(run: Run) -> None:
    """Redraw a run's status in place until it is over. Notices are printed above it, and stay."""
    terminal = output.progress_console()
    with Live(console=terminal, auto_refresh=False, transient=True) as screen:
        for status, notices in _poll_status(run):
            for notice in notices:
                terminal.print(Text(notice, style="red"), soft_wrap=True)
            screen.update(render_status(status, terminal.width, terminal.height), refresh=True)


def _print_plain_lines(run: Run) -> None:
    """Print a run's notices, and a line of status at each important change or after `PLAIN_EVERY_S`."""
    printed_at_s = 0.0
    printed_values = None
    for status, notices in _poll_status(run):
        for notice in notices:
            print_to_stderr(notice)
        now_s = time.monotonic()
        values = list_watched_values(status)
        if now_s - printed_at_s >= PLAIN_EVERY_S or values != printed_values:
            printed_at_s = now_s
            printed_values = values
            print_to_stderr(describe_status(status))


def _poll_status(run: Run) -> Iterator[tuple[RunStatus, list[str]]]:
    """Yield a run's status until it is over, each time with the notices that have not been yielded before."""
    known: set[tuple[str, int]] = set()
    while run.running:
        with suppress(ConfigError):  # while the supervisor starts or ends
            status = run.status()
            notices = new_notices(status)
            yield status, [text for key, text in notices.items() if key not in known]
            known.update(notices)
        time.sleep(POLL_EVERY_S)
