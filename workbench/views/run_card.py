"""Card of a run of real processes, drawn without waiting for it; and one that refreshes itself."""

from __future__ import annotations

import asyncio
import logging
import sys
from contextlib import suppress
from typing import TYPE_CHECKING

from workbench.analysis.metrics.failures import find_failures
from workbench.config.length.text import merges_and_progress_text
from workbench.engine.run import Run
from workbench.engine.run_files import CONTROL_FILE
from workbench.errors import ConfigError, TapeError
from workbench.supervisor.status import LearnerProcessStatus, RunStatus, read_progress
from workbench.utils import formatting
from workbench.views import markup
from workbench.views import status as states
from workbench.views.incident_text import label_failures
from workbench.views.palette import GREEN, VERMILLION

if TYPE_CHECKING:
    import panel as pn


STEPPING = ("training", "slow", "stalled", "syncing", "quarantined")


def run_card(run: Run) -> str:
    title = str(run.path)
    if not run.path.exists():
        return markup.card(title, "run", [markup.note("its folder was deleted")])
    if not run.running:
        return markup.card(title, "run", _over(run))
    status = status_of(run)
    if status is None:
        return markup.card(title, "run", [markup.verdict("…", GREEN, "starting: waiting for the supervisor")])
    return markup.card(title, "run", status_parts(status))


def status_of(run: Run) -> RunStatus | None:
    if not (run.path / CONTROL_FILE).exists():
        return None
    try:
        return run.status()
    except ConfigError:
        return None


def status_parts(status: RunStatus) -> list[str]:
    progress = read_progress(status)
    loss = status.get("val_loss")
    lines = [
        ("phase", f"{status['phase'].replace('_', ' ')}, {states.since(status)}"),
        ("validation loss", "no evaluation yet" if loss is None else f"{loss:.3f} {status.get('loss_unit', 'nats')}"),
        ("last merge", states.last_merge(status)),
        ("quorum", _quorum(status)),
        *states.troubles(status),
    ]
    heads = ("learner", "state", "step", "loss", "behind", "tokens/s", "")
    rows = map(_learner, status["learners"])
    return [
        markup.bar(progress.share or 0.0, merges_and_progress_text(status["merges"], progress), GREEN),
        markup.facts(lines),
        markup.table(heads, rows, right=(False, False, True, True, True, True, False)),
        markup.note("loss is for the last batch; behind is in versions, averaged over fragments"),
    ]


def _quorum(status: RunStatus) -> str:
    if "quorum" not in status:
        return ""
    available, missing = states.quorum_of(status)
    if status.get("gathers"):
        return f"waiting for learners: {available} of {status['quorum']} available{missing}"
    text = f"{status['quorum']} needed, {available} of {states.remaining(status['learners'])} available{missing}"
    if not status.get("quorum_lost"):
        return text

    quarantined = states.kept_out(status)
    if quarantined:
        learner = quarantined[0]
        text += f"; run.release({learner}) readmits L{learner}"
    return f"✕ LOST: {text}"


def _learner(learner: LearnerProcessStatus) -> markup.TableRow:
    state = states.state_of(learner)
    seen = learner if state in STEPPING else {"step": learner.get("step")}
    numbers = (
        (seen.get("step"), ",.0f"),
        (seen.get("loss"), ".3f"),
        (seen.get("behind"), ".2f"),
        (seen.get("tokens_per_s"), ",.0f"),
    )
    starts = max(learner.get("number") or 0, learner.get("starts") or 0)
    note = str(learner.get("how") or "") if state in ("down", "failed", "ended") else ""
    note = states.silence(learner) if state == "silent" else note
    return (
        str(learner["label"]),
        markup.TableCell(state, states.STATES[state], states.COLOURS[state]),
        *("" if value is None else format(value, how) for value, how in numbers),
        note or (formatting.plural(starts - 1, "restart") if starts > 1 else ""),
    )


def _over(run: Run) -> list[str]:
    code, line = run.outcome()
    message = f"over: {line or 'ended normally'} (exit code {code})"
    failures: list[tuple[str, str]] = []
    with suppress(TapeError):  # it may have ended before its first event
        failures += label_failures(find_failures(run.tape))
    return [
        *(markup.verdict("✕", VERMILLION, f"{name}: {text}" if name else text) for name, text in failures),
        markup.verdict("✕", VERMILLION, message) if code else markup.verdict("✓", GREEN, message),
        markup.note(f'its tape: run.tape, or wb.open_tape("{run.path}")'),
    ]


LEAST_S = 0.1


def live(run: Run, every_s: float = 0.5) -> pn.pane.HTML:
    """Return a pane with the card of a run, refreshed every ``every_s`` seconds until the run is over.

    Refreshing needs an event loop, such as that of a notebook's kernel or a Panel server. Without one the pane shows
    the run as it is now.
    """
    import panel as pn

    from workbench.views.jupyter import NEEDS_WIDGETS, ensure_scripts, lacks_widgets

    ensure_scripts()
    if lacks_widgets() and "ipykernel" in sys.modules:
        logging.getLogger(__name__).warning(NEEDS_WIDGETS)
    pane = pn.pane.HTML(run_card(run), sizing_mode="stretch_width")
    if run.running and _has_loop():
        callback = pn.state.add_periodic_callback(lambda: renew(), period=round(max(every_s, LEAST_S) * 1e3))

        def renew() -> None:
            over = not run.running
            pane.object = run_card(run)
            if over:
                callback.stop()

    return pane


def _has_loop() -> bool:
    """Return whether an event loop runs, a server's or this process's own."""
    import panel as pn

    if pn.state.curdoc is not None and pn.state.curdoc.session_context is not None:
        return True
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    return True
