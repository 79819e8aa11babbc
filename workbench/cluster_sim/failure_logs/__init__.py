"""Reading of failure logs: CSV, JSON or Parquet with a node, a time and an event, or a start and an end; and the list
of jobs from SLURM's ``sacct``.

Names of columns and events are those of public traces. Rows may be unsorted, overlap and lack their ends; such rows are
corrected and counted. One outage of a node is one failure, however many rows tell of it.
"""

import math
from pathlib import Path

import numpy as np

from workbench.cluster_sim.failure_logs.events import failures_of_table
from workbench.cluster_sim.failure_logs.files import read_table
from workbench.cluster_sim.failure_logs.outages import RawFailures, joined_outages
from workbench.cluster_sim.failure_logs.sacct import failures_of_jobs, is_sacct
from workbench.cluster_sim.failure_logs.times import UNITS_S
from workbench.cluster_sim.failures import DAY_S, FailureLog
from workbench.errors import ConfigError
from workbench.importers.notation import Notation
from workbench.utils.paths import local_path


def read_failures(
    path: str | Path,
    *,
    nodes: int | None = None,
    unit: str | None = None,
    days: float | None = None,
    decimal: str | None = None,
    date_order: str | None = None,
) -> FailureLog:
    """Read a failure log.

    Parameters
    ----------
    path : path
        CSV, JSON (a list, or one row per line), Parquet, or the output of ``sacct``.
    nodes : int, optional
        Number of nodes of the cluster; a failure rate needs it, unless the log also lists the nodes that never
        failed, as a list of jobs or of states does.
    unit : str, optional
        Unit of all times and durations that are plain numbers: ns, us, ms, s, min, h or d. A unit in the cell or in the
        header of the durations comes first. Times since 1970 need none.
    days : float, optional
        Time during which the cluster was watched [d]; a failure rate needs it wherever it needs ``nodes``.
    decimal : str, optional
        Decimal mark, ``.`` or ``,``, of numbers such as ``86,400`` whose column does not show it.
    date_order : str, optional
        ``dmy``, ``mdy`` or ``ymd``, for dates such as 02/03/2026 whose file does not show their order.

    Returns
    -------
    FailureLog
        The ``node``, ``start_s`` and ``end_s`` of each failure [s since the first row]. Its method ``cluster`` returns
        a `Cluster` that fails as often, and ``faults`` returns the failures as faults for `workbench.launch`.

    Raises
    ------
    ConfigError
        The log is too large or has no usable rows, or a column, cell or unit has no reading, or two.

    Notes
    -----
    Events can also be the node states that a monitor writes every few minutes. Each outage of a node counts as one
    failure. Repeated states are combined, and so are rows that overlap or adjoin, as those of ``sacctmgr show event``
    do. Rows that are out of order or have no end time are repaired, and the report counts them.

    An empty end or duration means that the failure has no end. Durations can name their unit, as in ``1.5 h``,
    ``1h 30m`` or ``1:30:00``. Numbers can have decimal commas and thousands separators. An unknown event, a
    damaged line, and a row without a node or a time are refused with their line.

    In a list of jobs, only those in the state ``NODE_FAIL`` or ``BOOT_FAIL`` count as failures. In this list a failure
    is visible only if it ended a job. The node counts as repaired when the next job uses it. Without the column
    ``FailedNode``, the node that failed is taken to be the one of that job that comes back last.

    The report shows failures per 1,000 node-days. If the log has at least five repairs, it adds two distributions
    fitted to the repair times, with their goodness of fit.
    """
    file = local_path(path)
    if unit is not None and unit not in UNITS_S:
        raise ConfigError(f"unit = {unit!r} is unknown; allowed: {', '.join(UNITS_S)}")
    table = read_table(file, Notation(decimal, date_order))
    failures = failures_of_jobs(table, unit) if is_sacct(table.rows.columns) else failures_of_table(table, unit)
    return _log(file.name, joined_outages(failures), nodes, days)


def _log(name: str, failures: RawFailures, nodes: int | None, days: float | None) -> FailureLog:
    """Check the caller's numbers against the log, and let its times start at 0."""
    start = failures.start_s
    end = failures.end_s
    seen = failures.seen
    first, last = failures.covers
    span = (last - first) / DAY_S
    if nodes is not None and nodes < seen:
        raise ConfigError(f"nodes = {nodes} are fewer than the {seen} that {name} names; allowed: from {seen}")
    if days is not None and not span <= days < math.inf:
        line = f"days = {days:g}, but the rows of {name} span {span:.4g}; allowed: from {math.ceil(span)}"
        raise ConfigError(line, code="out_of_range", key="days")
    if not (days or span):
        raise ConfigError(
            f"all rows of {name} are of one moment; say what time it covers, as --log-days 30 (in Python, days=30)"
        )
    order = np.argsort(start, kind="stable")
    times = (start - first)[order], (end - first)[order]
    if failures.lists_healthy:
        nodes = nodes or seen
        days = days or span
    return FailureLog(name, nodes, days, *times, failures.counts, failures.node[order], span_days=span)
