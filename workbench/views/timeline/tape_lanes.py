"""The steps and contributions of learners in a window of a tape. Times count from the start of training."""

from collections.abc import Sequence

import numpy as np

from workbench.analysis import spans
from workbench.analysis.metrics.contribution_staleness import read_decided_work
from workbench.analysis.metrics.learner_staleness import DecidedWork
from workbench.analysis.tables import NS, Tables
from workbench.utils.array_type import Array
from workbench.views.timeline.builder import ContributionTimes, LearnerSteps
from workbench.views.timeline.model import Window
from workbench.views.timeline.tape_merges import convert_optional_times, find_merge_rows, read_merged_s


def read_steps(tables: Tables, learners: Sequence[int], window: Window) -> list[LearnerSteps]:
    """Return each learner's steps that end in a window, and one more on each side.

    A step whose start was not recorded, and so is negative, has no length.
    """
    rows_by_learner = tables.sliced.extent("steps").covering(
        window, learners, names=["start_ns"], scale=tables.since_began
    )
    steps = []
    for learner, rows in zip(learners, rows_by_learner, strict=True):
        end_ns = rows.columns["end_ns"]
        start_ns = np.where(rows.columns["start_ns"] >= 0, rows.columns["start_ns"], end_ns)
        steps.append(LearnerSteps(learner, start_s=tables.since_began(start_ns), end_s=tables.since_began(end_ns)))
    return steps


def measure_busy_shares(window: Window, steps: LearnerSteps, bins: int) -> Array:
    """Return the share of time in steps, in equal bins of a window, (bin,). Steps that overlap count once."""
    edges_ns = np.linspace(*window, bins + 1) / NS
    busy_spans_ns = spans.union(np.stack([steps.start_s, steps.end_s], 1) / NS)
    busy_ns = spans.covered(busy_spans_ns, edges_ns[:-1], edges_ns[1:])
    return busy_ns / np.diff(edges_ns)


def read_contribution_times(tables: Tables, learners: Sequence[int], window: Window) -> list[ContributionTimes]:
    """Return each learner's contributions in a window. One that a merge gave no weight is dropped at its arrival."""
    first, stop = find_merge_rows(tables, window)
    columns = ["captured_ns", "arrival_ns", "weight"]
    # Merged contributions are looked up by the row of their merge, and dropped ones by the time of their arrival.
    merged_by_learner = tables.sliced.extent("merged").covering(
        (first, stop - 1), learners, columns, scale=lambda rows: rows
    )
    dropped_by_learner = tables.sliced.extent("dropped").covering(window, learners, names=[], scale=tables.since_began)

    times = []
    for merged, dropped in zip(merged_by_learner, dropped_by_learner, strict=True):
        has_weight = merged.columns["weight"] != 0
        weightless_ns = merged.columns["arrival_ns"][~has_weight]
        dropped_ns = np.sort(np.concatenate([dropped.columns["arrival_ns"], weightless_ns]))
        times.append(
            ContributionTimes(
                captured_s=convert_optional_times(tables, merged.columns["captured_ns"][has_weight]),
                merged_s=read_merged_s(tables, merged.columns["merge"][has_weight]),
                dropped_s=tables.since_began(dropped_ns),
            )
        )
    return times


def read_window_work(tables: Tables, window: Window, merge_rows: Array, run_end_s: float) -> DecidedWork:
    """Return what was merged or dropped in a window.

    ``merge_rows`` are its rows of /merges, and one more on each side. Work that is still on its way at ``run_end_s`` is
    dropped after it. It is moved to that time, so that it counts as in the run's summary.
    """
    start_s, end_s = window
    first, stop = _bound_contribution_rows(tables, window, merge_rows)
    work = read_decided_work(tables, np.arange(first, stop))
    work = work._replace(time_s=np.minimum(work.time_s, run_end_s))
    return work.select((work.time_s >= start_s) & (work.time_s <= end_s))


def _bound_contribution_rows(tables: Tables, window: Window, merge_rows: Array) -> tuple[int, int]:
    """Return the first row of /contributions to read for a window, and the row behind the last.

    ``merge_rows`` are the window's rows of /merges, and one more on each side where the run has one. A merge before
    the window bounds the start, and one after it the stop. Without it, the range reaches that end of the table.
    """
    table = tables.sliced["contributions"]
    if not len(merge_rows):
        return 0, table.count
    merged_rows = tables.sliced.extent("merged").rows_between(merge_rows[0], merge_rows[-1])
    if not len(merged_rows):
        return 0, table.count

    start_s, end_s = window
    first_merge_s, last_merge_s = read_merged_s(tables, merge_rows[[0, -1]])
    first = 0
    if first_merge_s < start_s:
        first = int(merged_rows[0])
    if last_merge_s > end_s:
        # Rows are in order of arrival, and more may arrive while that merge is computed.
        last_merge_event = tables.sliced["merges"]["event"][merge_rows[-1]]
        for row in range(merged_rows[-1], table.count):
            if table["event"][row] > last_merge_event:
                return first, row
    return first, table.count
