"""Watch a run of real processes to its end: a picture that redraws itself, or plain lines.

The picture has a heading and a line for each learner, within the terminal's width. Every number has a place of its own,
so that nothing moves but the digits.
"""

from __future__ import annotations

import shlex
import signal
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Any, NamedTuple

from rich.console import Group
from rich.live import Live
from rich.text import Text

from workbench.cli import output
from workbench.config.length.text import merges_and_progress_text, progress_text
from workbench.errors import ConfigError
from workbench.faults.plan import skipped_line
from workbench.health.text import describe_short_start, health_notes
from workbench.protocol.syncer.fresh_opt_states import fresh_opt_state_line
from workbench.supervisor.status import LearnerProcessStatus, RunStatus, read_progress
from workbench.tape.run_folder import remove_run
from workbench.utils.files import typed
from workbench.utils.formatting import percent
from workbench.utils.interrupts import Terminated
from workbench.views.checkpoint_text import checkpoint_ages
from workbench.views.status import (
    STATES,
    describe_start,
    hang_line,
    kept_out,
    last_merge,
    mirror_lag,
    quorum_of,
    remaining,
    silence,
    since,
    state_of,
    syncer_silence,
    troubles,
)

if TYPE_CHECKING:
    from workbench.engine.run import Run
    from workbench.tape.run_folder import RunFolder


LABEL_WIDTH = 11
LINE_MAX = 66
"""Longest line of the heading, for a terminal of the usual width [characters]."""
STATE_WIDTH = max(len(word) for word in STATES)
COLUMNS = (("step", 8), ("loss", 8), ("behind", 8), ("tokens/s", 10))
AWAITS_EVALUATION = "waiting for the last validation loss"
LEGEND = ("loss: last batch, in nats", "behind: versions behind, mean over fragments")
"""Meaning of the columns, on one line if it fits."""
STEPPING = ("training", "slow", "stalled", "syncing", "quarantined")
BAD = "red"
DIM = "dim"
COLOURS = {
    "training": "green",
    "slow": "yellow",
    "syncing": "cyan",
    "starting": "cyan",
    "waiting": "cyan",
    "left": "dim",
}

Status = RunStatus


class HeadingLine(NamedTuple):
    """A line of the heading."""

    label: str
    text: str
    style: str = ""


def render_status(status: Status, width: int, height: int) -> Group:
    """Return a run's status as a drawing of at most this many cells."""
    heads = [_heading(entry, width) for entry in heading(status)]
    full_legend = "; ".join(LEGEND)
    legend = [
        _fitted(Text(part, style=DIM), width) for part in ((full_legend,) if len(full_legend) <= width else LEGEND)
    ]
    rows = learner_lines(status, width, max(1, height - len(heads) - 3 - len(legend)))
    return Group(*heads, Text(), *rows, *legend)


def heading(status: Status) -> list[HeadingLine]:
    loss = status.get("val_loss")
    progress = read_progress(status)
    merges = f"{status['merges']:,}"
    if progress.unit == "merges" and progress.total is not None:
        total = f"{progress.total:,}"
        merges = f"{merges:>{len(total)}} of {total}"
    first = f"{since(status):>21}, merges {merges}, step {max(status.get('round', 0), 0):,}"
    lines = [
        HeadingLine(status["phase"].replace("_", " "), first, "bold"),
        HeadingLine(
            "loss",
            "no evaluation yet" if loss is None else f"{loss:.3f} {status.get('loss_unit', 'nats')} (validation)",
        ),
        HeadingLine("last merge", last_merge(status)),
        _describe_quorum(status),
        HeadingLine("grace", _grace(status)),
    ]
    if progress.unit != "merges":
        lines.insert(1, HeadingLine("budget", f"{progress_text(progress)}, {percent(progress.share)}"))
    if status.get("evaluating"):
        lines.append(HeadingLine("evaluation", AWAITS_EVALUATION))
    if ages := checkpoint_ages(status):
        lines.append(HeadingLine("checkpoint", ages, BAD if status["checkpoint"]["failed"] else ""))
    if what := remedy(status, LINE_MAX):
        lines.append(HeadingLine("to fix", what, BAD))
    return lines + [HeadingLine(name, text, BAD) for name, text in troubles(status)]


def _describe_quorum(status: Status) -> HeadingLine:
    """Return the heading's line on how many learners a merge needs, and how many count towards that."""
    if "quorum" not in status:
        return HeadingLine("quorum", "the syncer is starting")

    needed = status["quorum"]
    available, absences = quorum_of(status)
    if status.get("quorum_lost"):
        lost_at_s = status["quorum_lost_since_s"] or 0.0
        lost_for_s = status["elapsed_s"] - lost_at_s
        text = f"LOST for {lost_for_s:.1f} s: {available} of {needed} available{absences}"
        return HeadingLine("quorum", text, style=f"bold {BAD}")
    if status.get("gathers"):
        return HeadingLine("quorum", f"not yet reached: {available} of {needed} available{absences}")

    learner_count = remaining(status["learners"])
    return HeadingLine("quorum", f"{needed} needed, {available} of {learner_count} available{absences}")


def remedy(status: Status, most: int = 10**6) -> str:
    """Return the command that helps if nothing merges because of a quarantined learner; "" otherwise.

    The run is named if the line then has at most ``most`` characters, else it is RUN.
    """
    quarantined = kept_out(status)
    if not quarantined:
        return ""
    whole, short = (
        f"workbench control {typed(name)} release L{quarantined[0]}" for name in (status.get("run", "RUN"), "RUN")
    )
    return whole if len(whole) <= most else short


def _grace(status: Status) -> str:
    window_s = status.get("window_s")
    if window_s is None or window_s < 0:
        return str(status.get("grace", "not known yet"))
    return f"{status['grace']}, last window {window_s * 1e3:6.1f} ms"


def learner_lines(status: Status, width: int, most: int) -> list[Text]:
    """Return a head and at most ``most`` lines; of more learners, those that only train are left out first."""
    learners = status["learners"]
    labels = max([len("learner"), *(len(learner["label"]) for learner in learners)])
    columns = "".join(f"{name:>{cells}}" for name, cells in COLUMNS)
    head = f"{'learner':<{labels}}  {'state':<{STATE_WIDTH + 2}}{columns}"
    shown = learners
    if len(learners) > most:
        troubled = sorted(learners, key=lambda learner: (state_of(learner) == "training", learner["learner"]))
        shown = sorted(troubled[: max(0, most - 1)], key=lambda learner: learner["learner"])
    lines = [_fitted(Text(head, style=DIM), width)]
    lines += [_fitted(_learner_line(learner, labels, status["elapsed_s"]), width) for learner in shown]
    if len(shown) < len(learners):
        lines.append(_fitted(Text(f"not shown: {len(learners) - len(shown)} learners", style=DIM), width))
    return lines


def _learner_line(learner: LearnerProcessStatus, labels: int, now_s: float) -> Text:
    state = state_of(learner)
    style = COLOURS.get(state, BAD)
    text = Text(f"{learner['label']:<{labels}}  ")
    text.append(f"{STATES[state]} {state:<{STATE_WIDTH}}", style=style)
    seen = learner if state in STEPPING else {"step": learner.get("step")}
    values = (
        (seen.get("step"), ",.0f"),
        (seen.get("loss"), ".3f"),
        (seen.get("behind"), ".2f"),
        (seen.get("tokens_per_s"), ",.0f"),
    )
    for (_, cells), (value, how) in zip(COLUMNS, values, strict=True):
        text.append(f"{'' if value is None else format(value, how):>{cells}}")
    note = note_of(learner, state)
    return text.append(f"  {note}", style=DIM) if note else text


def note_of(learner: LearnerProcessStatus, state: str) -> str:
    starts = max(learner["number"], learner.get("starts", 0))
    if state in ("down", "failed", "ended", "removed"):
        return learner.get("how", "")
    if learner["state"] == "never seen":
        return "never seen"
    parts = [
        silence(learner) if state == "silent" else "",
        "flagged" if learner.get("flagged") else "",
        f"start {starts}" if starts > 1 else "",
        f"on {_short(learner['where'])}" if learner.get("where") else "",
    ]
    return ", ".join(part for part in parts if part)


def _short(where: str) -> str:
    """Return host and pid without the host's domain, which would not fit; an address stays whole."""
    host, comma, rest = where.partition(",")
    return f"{host if host.replace('.', '').isdecimal() else host.partition('.')[0]}{comma}{rest}"


def failures(status: Status) -> dict[tuple[str, int], str]:
    """Return one line for each failed process with a reason, by label and start."""
    return {
        (
            learner["label"],
            learner["line_of"],
        ): f"{learner['label']} failed (start {learner['line_of']}): {learner['line']}; {learner['log']}"
        for learner in status["learners"]
        if learner.get("line") and learner.get("line_of")
    }


def new_notices(status: Status) -> dict[tuple[str, int], str]:
    """Return lines to print once above the picture: failures, troubles of states, and what was skipped."""
    skipped = status.get("skipped", [])
    files = status.get("skipped_files")
    skipped_news = {("skipped", len(skipped)): skipped_line(skipped)} if skipped else {}
    notes = {("files", 0): files, ("model", 0): status.get("model_note")}
    notes[("evaluation", 0)] = status.get("evaluation_failed")
    if began_without := status.get("began_without"):
        notes[("start", 0)] = describe_short_start(began_without)
    notes |= {(refusal, 0): refusal for refusal in status.get("log_refusals", ())}
    checkpoints = {
        ("checkpoint", int(seq)): text for seq, text in status.get("checkpoint", {}).get("notices", {}).items()
    }
    opt_states = {
        (f"opt_state {learner['label']}", int(fresh_at_s)): fresh_opt_state_line(learner["learner"])
        for learner in status["learners"]
        if (fresh_at_s := learner.get("fresh_opt_state_at_s")) is not None
    }
    # Their figures change with every sync interval, so they count as new only if their advice is of another kind.
    notes |= {(f"{label} {note.learners} {list(note.settings)}", 0): note.line for label, note in health_notes(status)}
    hangs = {
        (f"hang {hang['name']} {hang['state'] == 'overdue'}", hang["number"]): hang_line(hang)
        for hang in status.get("hangs", ())
    }
    said_notes = {key: note for key, note in notes.items() if note}
    return failures(status) | hangs | checkpoints | opt_states | skipped_news | said_notes


def line(status: Status) -> str:
    loss = status.get("val_loss")
    states = " ".join(
        f"{learner['label']} {state}" for learner in status["learners"] if (state := state_of(learner)) != "training"
    )
    quorum = _describe_quorum(status)
    parts = [
        f"{status['phase']}: {_describe_progress(status)}",
        since(status, 0),
        "" if loss is None else f"validation loss {loss:.3f}",
        AWAITS_EVALUATION if status.get("evaluating") else "",
        f"quorum {quorum.text}" if quorum.style else "",
        f"to fix: {to_type}" if (to_type := remedy(status)) else "",
        f"mirror {lag}" if (lag := mirror_lag(status)) else "",
        describe_start(status) if status.get("loading") else "",
        states,
        f"syncer {silence}" if (silence := syncer_silence(status)) else "",
        f"checkpoint {ages}" if status.get("began") and (ages := checkpoint_ages(status)) else "",
    ]
    return ", ".join(part for part in parts if part)


def _describe_progress(status: Status) -> str:
    progress = read_progress(status)
    if progress.unit != "merges":
        return merges_and_progress_text(status["merges"], progress)
    return f"merges {progress.done}/{'?' if progress.total is None else progress.total}"


def changes(status: Status) -> tuple[Any, ...]:
    """Return the values whose changes get a line of their own."""
    states = tuple(state_of(learner) for learner in status["learners"])
    return status["phase"], status.get("quorum_lost"), bool(mirror_lag(status)), bool(syncer_silence(status)), states


def _heading(entry: HeadingLine, width: int) -> Text:
    text = Text(f"{entry.label:<{LABEL_WIDTH}} ", style="" if entry.style else DIM)
    text.append(entry.text, style=entry.style or "none")
    return _fitted(text, width)


def _fitted(text: Text, width: int) -> Text:
    text.truncate(width, overflow="ellipsis")
    text.no_wrap = True
    return text


POLL_EVERY_S = 0.25
PLAIN_EVERY_S = 5.0


def watch(run: Run) -> None:
    """Show a run on stderr until it is over."""
    if sys.stderr.isatty():
        _redraw(run)
    else:
        _print_lines(run)


def _redraw(run: Run) -> None:
    console = output.progress_console()
    with Live(console=console, auto_refresh=False, transient=True) as screen:

        def show(status: Status, notices: list[str]) -> None:
            for text in notices:
                console.print(Text(text, style="red"), soft_wrap=True)
            screen.update(render_status(status, console.size.width, console.size.height), refresh=True)

        _follow(run, show)


def _print_lines(run: Run) -> None:
    printed_at = 0.0
    seen = None

    def show(status: Status, notices: list[str]) -> None:
        nonlocal printed_at, seen
        for text in notices:
            print(text, file=sys.stderr, flush=True)
        now = time.monotonic()
        current = changes(status)
        if now - printed_at >= PLAIN_EVERY_S or current != seen:
            printed_at = now
            seen = current
            print(line(status), file=sys.stderr, flush=True)

    _follow(run, show)


def _follow(run: Run, show: Callable[[Status, list[str]], None]) -> None:
    """Watch a run until it is over; each piece of news is printed once."""
    printed: set[tuple[str, int]] = set()
    while run.running:
        with suppress(ConfigError):  # while the supervisor starts or ends
            status = run.status()
            latest = new_notices(status)
            show(status, [text for key, text in latest.items() if key not in printed])
            printed.update(latest)
        time.sleep(POLL_EVERY_S)


WRONG = 2
INTERRUPTED = 130


def _end(run: Run) -> None:
    """Stop a run and wait for its end; a further Ctrl-C cancels it before it listens."""
    while True:
        try:
            run.stop()
            return
        except KeyboardInterrupt:
            run.give_up()


def see_through(run: Run, first: Callable[[], None] = lambda: None) -> tuple[int, dict[str, Any]]:
    """Watch a run to its end, after ``first``; Ctrl-C or SIGTERM stops it gracefully.

    It returns the run's exit code, and results that the tape lacks (``digest`` of the weights, ``wall_s``), empty if
    there is no tape.
    """
    began = time.monotonic()
    with suppress(ValueError):  # not the main thread
        # A notice to the supervisor, which then ends the run. SIG_IGN would pass on to every later child.
        signal.signal(signal.SIGUSR1, lambda number, frame: None)
    print(f"{run.path}: `workbench stop {shlex.quote(str(run.path))}` ends it", file=sys.stderr, flush=True)
    interrupted = False
    try:
        first()
        watch(run)
    except KeyboardInterrupt as interrupt:
        interrupted = True
        if isinstance(interrupt, Terminated):
            run.give_up()  # passes the signal on: the checkpoint must fit the notice, and a standby may take over
        print("stopping gracefully …", file=sys.stderr, flush=True)
    _end(run)
    code, line = run.outcome()
    if line:
        print(f"workbench: {line}", file=sys.stderr)
    if interrupted:
        code = INTERRUPTED
    if code == WRONG and not run.folder.journal.exists():
        remove_run(run.path)  # nothing has begun; the line above gives the reason
    if code == WRONG or not run.folder.tape.exists() or not run.folder.slots.exists():
        return code, {}
    return code, {"digest": f"{_newest_digest(run.folder):016x}", "wall_s": time.monotonic() - began}


def _newest_digest(folder: RunFolder) -> int:
    """Return the xxh3-64 of the newest version of all fragments, in their order, of a run that is over."""
    from workbench.algorithms.digest import digest_of_weights
    from workbench.algorithms.fragment_slots import VERSION, read_slots
    from workbench.engine.run_files import read_config
    from workbench.tape.journal.file import read_header
    from workbench.tape.local_slots import working_folder
    from workbench.tape.run_files import fragmentation_of_header

    sizes = fragmentation_of_header(read_header(folder.journal), read_config(folder.path).fragments).sizes
    slots = read_slots(working_folder(folder).slots, sizes)
    newest = (fragment.theta[int(fragment.header[:, VERSION].argmax())] for fragment in slots)
    return int(digest_of_weights(newest), 16)
