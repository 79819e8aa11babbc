"""The wait of a page's question until a live run has made enough merges to answer it."""

import time
from collections.abc import Callable
from pathlib import Path

import numpy as np

from workbench.analysis.metrics.faults import fault_spans
from workbench.analysis.tables import NS, Tables, tables_of
from workbench.effects.design import SYNC_INTERVALS_MIN
from workbench.effects.findings import IncidentId
from workbench.faults.incident_name import CHANGE
from workbench.host.worker_pool import POLL_S
from workbench.tape import being_written, open_tape
from workbench.utils.formatting import plural

CHANGE_HORIZON_MIN = 32
"""A question waits until a live run has made this many merges after a live change."""
FAULT_HORIZON_MIN = 96
"""The same after a fault, which acts on one learner only, so that its cost takes longer to show."""
ONGOING_HORIZON = 64
"""Merges of the first answer about something that has not ended yet. A mean resolves it sooner than one evaluation."""
PATIENCE_S = 60.0
"""Limit of the wait, counted from the question and also from the incident [s]."""
REOPEN_S = 1.5
"""Time between two readings of the tape."""


def await_merges(
    run: Path, incident: IncidentId, report: Callable[[str, float | None], None], while_it_lasted: bool
) -> None:
    """Wait until the tape of a live run, which lags behind its journal, holds enough merges after an incident.

    The wait also ends with the run, and after `PATIENCE_S`.

    Parameters
    ----------
    run : Path
    incident : IncidentId
    report : callable
        Gets what is awaited and the seconds left, several times a second. It raises to cancel.
    while_it_lasted : bool
        Whether that is the question. The shortest arms are then enough, once the incident is over.
    """
    deadline_s = time.monotonic() + PATIENCE_S
    wanted_merges = _count_wanted_merges(incident, while_it_lasted)
    while being_written(run) and time.monotonic() < deadline_s:
        tables = tables_of(open_tape(run))
        latest_merges_ns = tables.merged_ns[-wanted_merges:]
        merges_since = int((latest_merges_ns > incident.time_ns).sum())
        missing_merges = wanted_merges - merges_since

        _tape_start_ns, tape_end_ns = tables.span_ns
        patience_left_s = PATIENCE_S - max(0, tape_end_ns - incident.time_ns) * NS
        if missing_merges == 0 or patience_left_s <= 0:
            return
        has_shortest_span = merges_since >= SYNC_INTERVALS_MIN * tables.config.fragments
        if while_it_lasted and has_shortest_span and _is_over(tables, incident):
            return

        left_s = None
        if len(latest_merges_ns) > 1:
            merge_interval_ns = float(np.diff(latest_merges_ns).mean())
            left_s = min(missing_merges * merge_interval_ns * NS, patience_left_s)
        for _ in range(round(REOPEN_S / POLL_S)):
            report(f"Waiting for {plural(missing_merges, 'more merge')} of the run", left_s)
            time.sleep(POLL_S)


def _count_wanted_merges(incident: IncidentId, while_it_lasted: bool) -> int:
    merges = FAULT_HORIZON_MIN
    if incident.kind == CHANGE:
        merges = CHANGE_HORIZON_MIN
    if while_it_lasted:
        return min(merges, ONGOING_HORIZON)
    return merges


def _is_over(tables: Tables, incident: IncidentId) -> bool:
    """Return whether a later fault has begun, or the incident is a fault that ended before the tape's last merge."""
    for span in fault_spans(tables):
        if span.start_ns > incident.time_ns:
            return True
        is_this_fault = span.start_ns == incident.time_ns
        if is_this_fault and span.start_ns < span.injection_end_ns < tables.merged_ns[-1]:
            return True
    return False
