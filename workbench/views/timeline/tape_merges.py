"""The merges of a window of a tape. Rows are those of /merges, ascending; times count from the start of training."""

import math

import numpy as np

from workbench.analysis.metrics.contribution_staleness import measure_staleness
from workbench.analysis.metrics.failures import find_skipped_merges
from workbench.analysis.metrics.participation import first_opened_ns
from workbench.analysis.presence import presences
from workbench.analysis.tables import Tables
from workbench.protocol.records import Kind
from workbench.tape.slices.merged_work import find_left_out_rows, has_entered_merge, read_included
from workbench.utils.array_type import Array
from workbench.views.timeline.builder import MergeSeries
from workbench.views.timeline.model import TIME_DECIMALS, MergeTrack, Window, round_for_json


class TapeMerges:
    """Some consecutive rows of /merges, read for a `TrackBuilder`."""

    def __init__(self, tables: Tables, rows: Array) -> None:
        self._tables = tables
        self._rows = rows
        is_included = read_participants(tables, rows)
        self._is_missing = _read_members(tables, rows) & ~is_included
        self.series = MergeSeries(
            time_s=read_merged_s(tables, rows),
            learner_count=is_included.sum(1),
            missing_count=self._is_missing.sum(1),
            staleness=_read_highest_staleness(tables, rows),
        )

    def describe(self, indices: Array) -> MergeTrack:
        """Return the track of the merges at some indices of ``series``, without their reasons."""
        tables = self._tables
        merges = tables.sliced["merges"]
        rows = self._rows[indices]
        track: MergeTrack = {
            "number": rows.tolist(),
            "event": merges["event"][rows].tolist(),
            "t": round_for_json(self.series.time_s[indices], TIME_DECIMALS),
            "opened": round_for_json(read_opened_s(tables, rows)),
            "quorum": round_for_json(convert_optional_times(tables, merges["quorum_ns"][rows])),
            "grace_end": round_for_json(convert_optional_times(tables, merges["grace_ns"][rows])),
            "count": self.series.learner_count[indices].tolist(),
            "staleness": round_for_json(self.series.staleness[indices]),
            "missing": [np.flatnonzero(is_missing).tolist() for is_missing in self._is_missing[indices]],
        }
        left_out = _read_left_out(tables, rows)
        if any(left_out):
            track["left_out"] = left_out
        return track


def find_merge_rows(tables: Tables, window: Window) -> tuple[int, int]:
    """Return the first row of /merges in a window, and the first row after the window."""
    start_s, end_s = window
    merges = tables.events.of_kind(Kind.MERGED)
    first = merges.count_until(start_s, side="left", scale=tables.since_began)
    stop = merges.count_until(end_s, side="right", scale=tables.since_began)
    return first, stop


def read_skipped_s(tables: Tables, window: Window, count_max: int) -> Array:
    """Return the times of at most ``count_max`` of the skipped merges in a window, (skip,)."""
    start_s, end_s = window
    times_s = tables.since_began(tables.events["time_ns"][find_skipped_merges(tables)])
    return sample_evenly(times_s[(times_s >= start_s) & (times_s <= end_s)], count_max)


def group_evenly(merge_count: int, groups_max: int) -> Array:
    """Return the index at which each group of neighbours starts, (group,). Only the last may be smaller."""
    if merge_count <= groups_max:
        return np.arange(merge_count)
    return np.arange(0, merge_count, math.ceil(merge_count / groups_max))


def choose_explained_merges(track: MergeTrack, count_max: int, around_s: float | None) -> set[int]:
    """Return the indices in a track of the merges that get their reasons.

    They are the nearest to ``around_s``. Without it they are spread evenly, first over those that lack a learner.
    """
    if around_s is not None:
        distances_s = np.abs(np.array(track["t"], float) - around_s)
        return set(np.argsort(distances_s)[:count_max].tolist())

    is_complete = np.array([not missing for missing in track["missing"]], bool)
    incomplete = sample_evenly(np.flatnonzero(~is_complete), count_max)
    complete = sample_evenly(np.flatnonzero(is_complete), count_max - len(incomplete))
    return {*incomplete.tolist(), *complete.tolist()}


def sample_evenly(values: Array, count_max: int) -> Array:
    """Return at most ``count_max`` of the values, at equal distances from the first to the last."""
    positions = np.linspace(0, len(values) - 1, min(len(values), count_max))
    return np.asarray(values[positions.round().astype(int)])


def convert_optional_times(tables: Tables, time_ns: Array) -> Array:
    """Return stored times as seconds from the start of training; NaN for negative ones, which were not recorded."""
    return np.where(time_ns >= 0, tables.since_began(time_ns), np.nan)


def read_merged_s(tables: Tables, rows: Array) -> Array:
    """Return the times of some rows of /merges [s from the start of training], (row,).

    Recorded times may fall from one merge to the next. Each is raised to the latest up to it, so that these never do.
    """
    merged_ns = tables.events.of_kind(Kind.MERGED).all_until_ns(rows)
    return np.asarray(tables.since_began(merged_ns))


def read_opened_s(tables: Tables, rows: Array) -> Array:
    """Return when the rounds of some merges were first opened, (row,); the merge's time if that is not recorded."""
    merges = tables.sliced["merges"]
    rounds = merges["round"][rows]
    openings = tables.events.of_rounds(Kind.ROUND_OPENED, rounds)
    opened_ns = first_opened_ns(tables, openings, merges["epoch"][rows], rounds, _read_recorded_ns(tables, rows))
    return np.asarray(tables.since_began(opened_ns))


def read_participants(tables: Tables, rows: Array) -> Array:
    """Return whether each learner is in each of some merges, (row, learner)."""
    is_included = np.zeros((len(rows), tables.learners), bool)
    recorded = read_included(tables.sliced, rows)[:, : tables.learners]
    is_included[:, : recorded.shape[1]] = recorded
    return is_included


def _read_left_out(tables: Tables, rows: Array) -> list[list[int]]:
    """Return for each of some merges the learners to which the merge rule gave a weight of 0."""
    table = tables.sliced["contributions"]
    contributions = find_left_out_rows(tables.sliced, rows)
    learners_by_merge: dict[int, list[int]] = {row: [] for row in rows.tolist()}
    for merge, learner in zip(table["merge"][contributions], table["learner"][contributions], strict=True):
        learners_by_merge[int(merge)].append(int(learner))
    return [sorted(learners_by_merge[row]) for row in rows.tolist()]


def _read_recorded_ns(tables: Tables, rows: Array) -> Array:
    """Return the times in the records of some merges, on the run's clock, (row,)."""
    events = tables.sliced["merges"]["event"][rows]
    return np.asarray(tables.events["time_ns"][events])


def _read_members(tables: Tables, rows: Array) -> Array:
    """Return whether each learner belonged to the run at each of some merges, (row, learner)."""
    merged_ns = _read_recorded_ns(tables, rows)
    is_member = np.zeros((len(rows), tables.learners), bool)
    for learner, presence in enumerate(presences(tables)):
        member_since_ns = 0
        if learner >= tables.config.learners:  # it was added later
            member_since_ns = presence.first_joined_ns
        if member_since_ns >= 0:  # negative if it was added but never joined
            is_member[:, learner] = merged_ns >= member_since_ns
        if presence.removed_ns >= 0:
            is_member[:, learner] &= merged_ns < presence.removed_ns
    return is_member


def _read_highest_staleness(tables: Tables, rows: Array) -> Array:
    """Return the highest staleness in each of some merges [versions], (row,); NaN if no base version is recorded."""
    highest = np.full(len(rows), np.nan)
    if not len(rows):
        return highest

    table = tables.sliced["contributions"]
    candidates = tables.sliced.extent("merged").rows_between(rows[0], rows[-1])
    is_in_merges = np.isin(table["merge"][candidates], rows) & has_entered_merge(table, candidates)
    contributions = candidates[is_in_merges]
    merge_indices = np.searchsorted(rows, table["merge"][contributions])
    np.fmax.at(highest, merge_indices, measure_staleness(tables, contributions))
    return highest
