"""Reports of a run, one for each table of ``workbench inspect``: plain dictionaries, with units in the keys.

A report answers a reader's first questions (totals, spreads, causes, remedies). The labelled Datasets of
`workbench.analysis` are the rows behind it.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

import numpy as np
import xarray as xr

from workbench.analysis.epochs import epochs
from workbench.analysis.metrics import (
    exchanges,
    goodput,
    incidents,
    ledger,
    participation,
    rounds,
    staleness,
    validation,
)
from workbench.analysis.metrics.contribution_staleness import measure_contributions
from workbench.analysis.metrics.faults import fault_effects, uninjected_faults
from workbench.analysis.metrics.geometry import cancelled
from workbench.analysis.metrics.goodput import time_shares
from workbench.analysis.metrics.lost_work import long_rounds, lost_work
from workbench.analysis.metrics.participation import advice_for, participation_of, standings
from workbench.analysis.presence import presences
from workbench.analysis.run_summary import RUNNING, facts, processes_started, step_times
from workbench.analysis.statistics import spread
from workbench.analysis.tables import NS, Tables, TableSource, or_none, tables_of
from workbench.faults.plan import plan_clock
from workbench.health.changes import changes_text


class MetricReport(NamedTuple):
    """A table of ``workbench inspect``.

    Attributes
    ----------
    report : callable
        Returns the report of a tape, or of its tables.
    rows : str
        Method of ``tape.wb`` with the rows behind the report.
    needs : str
        Method that an imported tape must support for the report (``tape.wb.unsupported``); by default ``rows``.
    """

    report: Callable[..., Mapping[str, Any]]
    rows: str
    needs: str = ""


METRIC_REPORTS = {
    "ledger": MetricReport(ledger.report, rows="token_fates_by_round"),
    "participation": MetricReport(participation.report, rows="participation"),
    "staleness": MetricReport(staleness.report, rows="staleness", needs="behind"),
    "goodput": MetricReport(goodput.report, rows="goodput"),
    "rounds": MetricReport(rounds.report, rows="rounds"),
    "validation": MetricReport(validation.report, rows="validation_curve"),
}


def overview(source: TableSource, *, written: bool = False) -> dict[str, Any]:
    """Report a run as a whole; ``written``: a process writes it at present.

    ``run`` is from `workbench.analysis.run_summary.facts`. The parts with the name of a report hold its summary.
    ``faults_unstruck`` is empty while the run goes on. ``quorum_awaited_s`` was spent before rounds began. ``learners``
    has one row each.
    """
    tables = tables_of(source)
    parts = {name: metric.report(source) for name, metric in METRIC_REPORTS.items()}
    lost = incidents.quorums_lost(tables)
    run = facts(source, written=written)
    return {
        "run": run,
        "epochs": epochs(source),
        **{name: {key: part[key] for key in part if key not in _OF_PARTS} for name, part in parts.items()},
        "exchanges": exchanges.report(source),
        "faults": fault_effects(tables),
        "faults_unstruck": [] if run["state"] == RUNNING else _uninjected(tables, run["faults_planned"], run["clock"]),
        "incidents": {
            "lost_work": lost_work(tables),
            "long_rounds": long_rounds(tables, run["clock"]),
            "starved": _starved(tables),
            "stalled": incidents.stalled(tables),
            "quorums_lost": [row for row in lost if not row["awaited"]],
            "quorum_lost_s": sum(row["for_s"] for row in lost if not row["awaited"]),
            "quorum_awaited_s": sum(row["for_s"] for row in lost if row["awaited"]),
            "own_stops": incidents.own_stops(tables),
            "storage_waits": incidents.storage_waits(tables),
            "syncer_restarts": incidents.syncer_restarts(tables),
            "own_ends": incidents.own_ends(tables),
            "functions_failed": incidents.functions_failed(tables),
            "left_by_hand": incidents.left_by_hand(tables),
            "settings_changed": incidents.settings_changed(tables),
            "directions": cancelled(tables),
            "refused": incidents.refused(tables),
            "quarantines": incidents.quarantines(tables),
            "recoveries": incidents.recoveries(tables),
            "snapshots": incidents.checkpoints_taken(tables),
            "resumes": incidents.resumes(tables),
        },
        "learners": _learners(tables, parts),
    }


def unexpected_incidents(tape: xr.DataTree) -> dict[str, Any]:
    """Return the parts of a finished run's `overview` that `workbench.views.incident_text.surprises` reads."""
    tables = tables_of(tape)
    clock = str(tape.attrs.get("clock", ""))
    return {
        "faults_unstruck": _uninjected(tables, tape.attrs.get("faults") or {}, clock),
        "incidents": {
            "lost_work": lost_work(tables),
            "long_rounds": long_rounds(tables, clock),
            "starved": _starved(tables),
            "directions": cancelled(tables),
            "refused": incidents.refused(tables),
            "quarantines": incidents.quarantines(tables),
        },
    }


def _uninjected(tables: Tables, planned: dict[str, Any], clock: str) -> list[Any]:
    return uninjected_faults(tables, str(planned.get("scenario", "")), plan_clock(planned, clock))


def _starved(tables: Tables) -> list[dict[str, Any]]:
    """Return the learners that missed many rounds in a row, with advice under the settings of that time.

    The cause of each is its most frequent one over the run, as in the table of participation.
    """
    rows = incidents.starved(tables)
    if not rows:
        return rows
    standing = standings(tables, participation_of(tables))
    by_learner = participation.report(tables)["by_learner"]
    for row in rows:
        row["cause"] = next(iter(by_learner[row["learner"]]["left_out"]), row["cause"])
        row["settings"] = advice_for(tables, standing, row["learner"], row["cause"])
        row["remedy"] = changes_text(row["settings"])
    return rows


_OF_PARTS = ("by_learner", "by_fragment", "behind", "effective_period", "edges_s", "reached")


def _learners(tables: Tables, parts: Mapping[str, Mapping[str, Any]]) -> list[dict[str, Any]]:
    """Return one row for each learner from the reports with rows by learner."""
    rows = zip(
        *(parts[name]["by_learner"] for name in ("ledger", "participation", "goodput")),
        step_times(tables),
        processes_started(tables),
        strict=True,
    )
    return [
        {
            "learner": tokens["learner"],
            "steps": times["count"],
            "step_s": times["median"],
            "processes": processes,
            "tokens": tokens["processed"],
            "merged_share": tokens["merged_share"],
            "participation": part["participation"],
            "participation_of_possible": part["of_possible"],
            "goodput": time["goodput"],
            "alive": part["alive"],
            "contributed": part["contributed"],
        }
        for tokens, part, time, times, processes in rows
    ]


def imported(source: xr.DataTree) -> dict[str, Any]:
    """Report a run that `workbench.import_logs` made: what was imported, and what the logs can tell.

    ``untold`` has the reasons for missing tables. ``goodput`` is None if it cannot be told.
    """
    tables = tables_of(source)
    unsupported = source.wb.unsupported
    masks = participation_of(tables)
    stale = measure_contributions(tables)
    shares = None if "goodput" in unsupported else time_shares(tables)
    times = tables.merged_ns
    steps = tables["steps"]
    incarnations = presences(tables)
    step_counts = source.attrs["imported"].get("steps_by_replica")  # a row may stand for several steps

    def replica(learner: int, name: str) -> dict[str, Any]:
        is_learner = steps["learner"] == learner
        synced = stale["learner"] == learner
        return {
            "learner": learner,
            "name": name,
            "steps": step_counts[learner] if step_counts else int(is_learner.sum()),
            "tokens": int(steps["tokens"][is_learner].sum()),
            "syncs": int(synced.sum()),
            "participation": or_none(masks.per_learner[learner]),
            "participation_of_possible": or_none(masks.per_learner_of_possible[learner]),
            "lives": len(incarnations[learner].incarnations),
            "steps_per_sync": spread(stale["steps"][synced])["median"],
            "goodput": None
            if shares is None
            else float(shares.useful_ns[learner] / max(shares.allocated_ns[learner], 1)),
        }

    return {
        "imported": dict(source.attrs["imported"]),
        "clocks": source.wb.clocks,
        "untold": unsupported,
        "syncs": len(times),
        "participation": or_none(masks.share),
        "participation_of_possible": or_none(masks.of_possible),
        "staleness": {name: spread(stale[name]) for name in ("versions", "steps")},
        "goodput": None if shares is None else shares.goodput,
        "between_syncs_s": spread(np.diff(times) * NS),
        "learners": [replica(*numbered) for numbered in enumerate(source.attrs["imported"]["replicas"])],
    }


REPORTS: dict[str, Callable[..., Mapping[str, Any]]] = {
    "overview": overview,
    **{name: metric.report for name, metric in METRIC_REPORTS.items()},
}
ROWS = {name: metric.rows for name, metric in METRIC_REPORTS.items()}
NEEDS = {name: metric.needs or metric.rows for name, metric in METRIC_REPORTS.items()}
__all__ = ["NEEDS", "REPORTS", "ROWS"]
