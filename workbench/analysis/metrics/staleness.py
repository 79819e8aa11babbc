"""Staleness as labelled Datasets, and the report of ``workbench inspect RUN staleness`` (docs/analyse/metrics.md).

The numbers come from `contribution_staleness`, `versions_behind` and `sync_intervals`.
"""

import math
from collections.abc import Mapping
from typing import Any, TypedDict

import numpy as np
import xarray as xr

from workbench.analysis.metrics.contribution_staleness import (
    METRICS,
    measure_contributions,
    read_all_decided_work,
    summarize_learners,
)
from workbench.analysis.metrics.learner_staleness import LEARNER_MEANINGS, LearnerStaleness, average_finite_values
from workbench.analysis.metrics.participation import participation_of
from workbench.analysis.metrics.sync_intervals import compute_usual_range, measure_sync_intervals
from workbench.analysis.metrics.versions_behind import measure_versions_behind
from workbench.analysis.statistics import SummaryStatistics, grouped_spread, spread
from workbench.analysis.tables import Tables, TableSource, dataset, tables_of, variable
from workbench.tape.slices.merged_work import has_entered_merge
from workbench.utils.array_type import Array

STATISTICS = ("median", "p95", "max")


def staleness(source: TableSource) -> xr.Dataset:
    """Return the staleness of every contribution, and related measures; NaN where they are undefined.

    Returns
    -------
    xarray.Dataset
        Along ``contribution``: ``staleness_all`` [versions], whether it was ``merged`` or not; ``staleness`` and
        ``versions``, which are the same but NaN unless it was merged; local ``steps``; the base age in global steps
        (``rounds``) and in ``seconds``; the merge ``lag`` [s].
    """
    columns = measure_contributions(tables_of(source))
    meanings = {
        "staleness": "staleness if merged [versions]",
        "staleness_all": "staleness, merged or not [versions]",
        **METRICS,
    }
    contributions = dataset("contribution", {"staleness": columns["versions"], **columns}, meanings)
    return contributions.set_coords(("round", "fragment", "learner", "merge", "fate", "merged"))


def staleness_by_learner(source: TableSource) -> xr.Dataset:
    """Return the mean staleness of each learner's work, merged and dropped, and whether its work still arrives.

    Returns
    -------
    xarray.Dataset
        Along ``learner``: ``staleness_all``, ``staleness_merged`` and ``staleness_dropped`` [versions], NaN without
        such work; the numbers of contributions ``merged`` and ``dropped``; and ``absent_since_s``, the time since
        which nothing has arrived from it [s]. Such a learner has no ``staleness_all``, since its later work is
        missing, and its other means describe only the time before.
    """
    rows = summarize_learners(tables_of(source))
    columns: dict[str, Array] = {  # as a float, None becomes NaN
        "staleness_all": np.array([row["staleness_all"] for row in rows], float),
        "staleness_merged": np.array([row["staleness_merged"] for row in rows], float),
        "staleness_dropped": np.array([row["staleness_dropped"] for row in rows], float),
        "merged": np.array([row["merged"] for row in rows], int),
        "dropped": np.array([row["dropped"] for row in rows], int),
        "absent_since_s": np.array([row["absent_since_s"] for row in rows], float),
    }
    is_absent = np.isfinite(columns["absent_since_s"])
    columns["staleness_all"][is_absent] = np.nan
    learners = dataset("learner", columns, LEARNER_MEANINGS)
    return learners.assign_coords(learner=np.arange(len(rows)))


def staleness_by_learner_and_fragment(source: TableSource) -> xr.Dataset:
    """Return the staleness of merged contributions for every learner and fragment.

    Returns
    -------
    xarray.Dataset
        The ``median``, ``p95`` and ``max`` (statistic, learner, fragment) of the staleness (``versions``), and of the
        other variables of `staleness`; ``count`` (measure, learner, fragment) of values.
    """
    tables = tables_of(source)
    contributions = tables["contributions"]
    learner = contributions["learner"][tables.merged_rows].astype(np.int64)
    fragment = contributions["fragment"][tables.merged_rows].astype(np.int64)
    return _summarize_grid(
        tables,
        cells=learner * tables.fragments + fragment,
        sizes={"learner": tables.learners, "fragment": tables.fragments},
        coords={"learner": np.arange(tables.learners), "fragment": np.arange(tables.fragments)},
    )


def staleness_over_time(source: TableSource, bins: int = 20) -> xr.Dataset:
    """Return the staleness of merged contributions in time bins of equal length.

    Parameters
    ----------
    source : tape or tables
        Omit it when you call this as a method of ``tape.wb``.
    bins : int
        Number of bins. A contribution falls into the bin of its merge.

    Returns
    -------
    xarray.Dataset
        The ``median``, ``p95`` and ``max`` (statistic, bin) of the staleness (``versions``), and of the other
        variables of `staleness`; ``count`` (measure, bin) of values; ``start_s`` and ``end_s`` (bin), from the start
        of training.
    """
    tables = tables_of(source)
    merge_rows = tables["contributions"]["merge"][tables.merged_rows]
    time_bins = tables.bin_of(bins, tables.merged_ns[merge_rows])
    return _summarize_grid(tables, cells=time_bins, sizes={"bin": bins}, coords=tables.bin_coords(bins))


def _summarize_grid(tables: Tables, cells: Array, sizes: Mapping[str, int], coords: Mapping[str, Any]) -> xr.Dataset:
    """Return the median, p95, maximum and count of each of `METRICS` over the merged work in each cell of a grid.

    cells: (merged contribution,), the cell of each as an index into the flattened grid
    sizes: length of each dimension of the grid, the outermost first
    coords: coordinates along these dimensions
    """
    columns = measure_contributions(tables)
    shape = tuple(sizes.values())
    variables = {}
    counts = []
    for metric, meaning in METRICS.items():
        merged_values = columns[metric][tables.merged_rows]
        spreads = grouped_spread(merged_values, cells, math.prod(shape))
        statistics = np.stack([spreads[statistic].reshape(shape) for statistic in STATISTICS])
        variables[metric] = variable(("statistic", *sizes), statistics, meaning)
        counts.append(spreads["count"].reshape(shape))

    variables["count"] = variable(("measure", *sizes), np.stack(counts), "merged contributions with a value")
    return xr.Dataset(variables, coords={"measure": list(METRICS), "statistic": list(STATISTICS), **coords})


class DroppedStaleness(SummaryStatistics):
    """Staleness of the dropped contributions [versions]."""

    mean: float | None


class LearnerVersionsBehind(SummaryStatistics):
    """Versions by which a learner was behind after the merges at which it was connected."""

    learner: int


class LearnerSyncIntervals(SummaryStatistics):
    """A learner's steps between two folds of a fragment.

    below, above: numbers of intervals on either side of the usual range
    unusual: whether the median lies outside that range
    """

    learner: int
    below: int
    above: int
    unusual: bool


class MetricSpreads(TypedDict):
    """Spread of each of `METRICS` over some merged contributions."""

    versions: SummaryStatistics
    steps: SummaryStatistics
    rounds: SummaryStatistics
    seconds: SummaryStatistics
    lag: SummaryStatistics


class LearnerSpreads(MetricSpreads):
    """Spreads over the merged contributions of one learner."""

    learner: int


class FragmentSpreads(MetricSpreads):
    """Spreads over the merged contributions to one fragment."""

    fragment: int


class StalenessSummary(TypedDict):
    """The staleness of a run as plain data; the keys are those of ``--json``.

    contributions, stale: numbers of merged contributions, and of those among them with a staleness above 0
    mean: mean staleness of merged work [versions]
    varies: whether any merged work was stale, or the run's anchor allows that
    behind_all: the spread of a report's ``behind`` over all learners
    sync_interval: the configured one [steps]
    """

    contributions: int
    stale: int
    mean: float | None
    dropped: DroppedStaleness
    learners: list[LearnerStaleness]
    varies: bool
    all: MetricSpreads
    behind_all: SummaryStatistics
    sync_interval: int


class StalenessReport(StalenessSummary):
    """The summary with its breakdowns. ``effective_period`` has the measured sync intervals [steps]."""

    by_learner: list[LearnerSpreads]
    by_fragment: list[FragmentSpreads]
    behind: list[LearnerVersionsBehind]
    effective_period: list[LearnerSyncIntervals]


def report(source: TableSource) -> StalenessReport:
    """Report the staleness of merged and dropped work, the versions behind, and the effective sync intervals."""
    tables = tables_of(source)
    columns = measure_contributions(tables)
    work = read_all_decided_work(tables)
    is_merged = has_entered_merge(tables["contributions"])
    is_stale = columns["versions"][is_merged] > 0
    stale_count = int(is_stale.sum())

    # A dead learner falls behind without limit, which says nothing about the work that arrives.
    _merge_events, versions_behind = measure_versions_behind(tables)
    behind_while_connected = np.where(participation_of(tables).reachable, versions_behind, np.nan)  # (merge, learner)

    by_learner: list[LearnerSpreads] = []
    behind_by_learner: list[LearnerVersionsBehind] = []
    for learner in range(tables.learners):
        is_from_learner = columns["learner"] == learner
        by_learner.append({"learner": learner, **_summarize_metrics(columns, is_merged & is_from_learner)})
        behind_by_learner.append({"learner": learner, **spread(behind_while_connected[:, learner])})

    by_fragment: list[FragmentSpreads] = []
    for fragment in range(tables.fragments):
        is_to_fragment = columns["fragment"] == fragment
        by_fragment.append({"fragment": fragment, **_summarize_metrics(columns, is_merged & is_to_fragment)})

    return StalenessReport(
        contributions=int(is_merged.sum()),
        stale=stale_count,
        mean=average_finite_values(work.merged_staleness),
        dropped={**spread(work.dropped_staleness), "mean": average_finite_values(work.dropped_staleness)},
        learners=[row.copy() for row in summarize_learners(tables)],  # the originals are cached
        varies=tables.config.anchor != "current" or stale_count > 0,
        all=_summarize_metrics(columns, is_merged),
        by_learner=by_learner,
        by_fragment=by_fragment,
        behind=behind_by_learner,
        behind_all=spread(behind_while_connected),
        sync_interval=tables.config.sync_interval,
        effective_period=_summarize_sync_intervals(tables),
    )


def _summarize_metrics(columns: Mapping[str, Array], is_selected: Array) -> MetricSpreads:
    """Return the spread of each metric of `measure_contributions` over the contributions in a mask (contribution,)."""
    return MetricSpreads(
        versions=spread(columns["versions"][is_selected]),
        steps=spread(columns["steps"][is_selected]),
        rounds=spread(columns["rounds"][is_selected]),
        seconds=spread(columns["seconds"][is_selected]),
        lag=spread(columns["lag"][is_selected]),
    )


def _summarize_sync_intervals(tables: Tables) -> list[LearnerSyncIntervals]:
    """Return the spread of each learner's steps between two folds, held against the configured sync interval."""
    intervals = measure_sync_intervals(tables, tables.config.sync_interval)
    steps_min, steps_max = compute_usual_range(tables.config.sync_interval)
    rows = []
    for learner in range(tables.learners):
        steps = intervals["steps"][intervals["learner"] == learner]
        steps_spread = spread(steps)
        median = steps_spread["median"]
        row: LearnerSyncIntervals = {
            "learner": learner,
            **steps_spread,
            "below": int(np.count_nonzero(steps < steps_min)),
            "above": int(np.count_nonzero(steps > steps_max)),
            "unusual": median is not None and not steps_min <= median <= steps_max,
        }
        rows.append(row)
    return rows
