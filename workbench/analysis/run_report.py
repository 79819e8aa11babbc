"""A report of a stored run together with the run's facts and its outcome, as ``workbench inspect`` shows it."""

from collections.abc import Sequence
from pathlib import Path
from typing import Any

from xarray import DataTree

from workbench.analysis.reports import REPORTS, imported, overview
from workbench.analysis.run_summary import facts
from workbench.tape.run_folder import read_outcome


def report_run(
    tape: DataTree, folder: Path, table: str | None, losses: Sequence[float], is_running: bool
) -> dict[str, Any]:
    """Return one report of a run as plain data.

    Parameters
    ----------
    tape, folder
        The run's tape, and the folder that holds it.
    table
        A key of `REPORTS`, or None for the overview of a trained or imported run.
    losses
        Target losses whose costs the table ``validation`` gives.
    is_running
        Whether a process still writes the run.

    Returns
    -------
    dict
        The report. Its key ``run`` has the run's `facts`, and among them ``outcome``: the exit code and last message,
        or None if the run has stored none or is still running.
    """
    report: dict[str, Any]
    if table == "validation":
        report = dict(REPORTS[table](tape, losses=losses))
    elif table is not None:
        report = dict(REPORTS[table](tape))
    elif tape.attrs.get("imported"):
        report = dict(imported(tape))
    else:
        report = dict(overview(tape, written=is_running))

    run = report.get("run") or facts(tape, written=is_running)
    report["run"] = run | {"outcome": None}
    outcome = None if is_running else read_outcome(folder)
    if outcome is not None:
        code, line = outcome
        report["run"]["outcome"] = {"code": code, "line": line}
    return report
