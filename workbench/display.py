"""The display hook: the one way from a run, a tape or a result up to the code that shows it.

Any layer may import this module. It imports the upper layers only when something is shown, so a process that trains
loads no plotting library. These imports are declared as exceptions in ``pyproject.toml``.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any


@contextmanager
def _pointing_to_doctor() -> Iterator[None]:
    """Add the next step to the traceback that a cell shows when a library cannot be imported."""
    try:
        yield
    except ImportError as error:
        error.add_note("Run `workbench doctor`: it checks the installation and says how to mend it.")
        raise


def html(obj: object) -> str:
    """Return the notebook card of an object, for its ``_repr_html_``."""
    from workbench.views.card_types import render_card
    from workbench.views.jupyter import without_scripts

    with without_scripts():
        return str(render_card(obj))


def comparison_text(comparison: Any) -> str:
    """Return the finding of a `Comparison` as text."""
    from workbench.views.cards import named_finding

    return str(named_finding(comparison))


def failures(tape: Any, since_resume: bool) -> Any:
    """Return the `RunFailures` of a tape, for the warnings at the end of its run."""
    from workbench.analysis.metrics.failures import find_failures

    return find_failures(tape, since_resume=since_resume)


def incident_notes(tape: Any) -> list[str]:
    """Return a line for each incident of a run that its user would not expect."""
    from workbench.analysis.reports import unexpected_incidents
    from workbench.views.incident_text import label_surprises

    return [f"{label}: {line}" if label else line for label, line in label_surprises(unexpected_incidents(tape))]


@_pointing_to_doctor()
def timeline(tape: Any, start_s: float | None = None, end_s: float | None = None, **options: Any) -> Any:
    """Return the timeline of a tape as an output that needs no kernel."""
    from workbench.views.timeline_output import TimelineOutput

    return TimelineOutput(tape, start_s, end_s, **options)


@_pointing_to_doctor()
def live_card(run: Any, every_s: float) -> Any:
    """Return a Panel pane with the card of a `Run`, refreshed every ``every_s`` seconds."""
    from workbench.views.run_card import live

    return live(run, every_s)


@_pointing_to_doctor()
def explorer(tape: Any, cursor: int | None, out: Any) -> Any:
    """Return the replay page of a tape as a Panel object."""
    from workbench.dashboard.notebook import Explorer

    return Explorer(tape, cursor, out)


@_pointing_to_doctor()
def shared_file(tape: Any, out: Any, **options: Any) -> Any:
    """Write a tape as one HTML file, and return its path."""
    from workbench.views.jupyter import without_scripts
    from workbench.views.sharing.api import share

    with without_scripts():
        return share(tape, out, **options)


@_pointing_to_doctor()
def dashboard(run: Any) -> Any:
    """Return the live page of a `Run` as a Panel object."""
    from workbench.dashboard.notebook import Dashboard

    return Dashboard(run)


def register_table_interface() -> None:
    """Let HoloViews read tables of contributions by their rows."""
    from workbench.views.table_interface import register_interface

    register_interface()
