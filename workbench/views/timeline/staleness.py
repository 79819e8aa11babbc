"""The staleness track of a timeline: the marks of each learner's merged and dropped contributions."""

from collections.abc import Sequence

import numpy as np

from workbench.analysis.metrics.learner_staleness import DecidedWork, find_absence_s
from workbench.utils.array_type import Array
from workbench.views.lines import find_stretches
from workbench.views.timeline.builder import choose_bin_width_s, find_bin_starts
from workbench.views.timeline.model import LearnerLane, StalenessMarks, round_for_json

MARKS_MIN = 4
"""Marks that a learner may have of each outcome (merged or dropped), however many learners there are."""


def add_staleness(
    lanes: Sequence[LearnerLane], work: DecidedWork, merges_s: Array, fragments: int, marks_max: int
) -> None:
    """Give each lane the staleness of its learner.

    Parameters
    ----------
    lanes : sequence of LearnerLane
    work : DecidedWork
        Contributions of the window.
    merges_s : array
        (merge,): times of all merges of the window [s].
    fragments : int
        Number of fragments.
    marks_max : int
        Most marks of merged work in all lanes together, and likewise of dropped work. Beyond its share of them, a
        lane's marks stand for stretches of time.
    """
    if not lanes:
        return
    work = work.select(np.lexsort((work.time_s, work.learner)))
    lane_marks_max = max(marks_max // len(lanes), MARKS_MIN)
    merged = _make_marks(work.select(work.is_merged), lane_marks_max)
    dropped = _make_marks(work.select(~work.is_merged), lane_marks_max)
    rows_by_learner = _find_rows(work.learner)
    for lane in lanes:
        learner = lane["learner"]
        lane_work = work.select(rows_by_learner.get(learner, slice(0)))
        lane["staleness"] = {
            "merged": merged.get(learner, {"t": [], "y": []}),
            "dropped": dropped.get(learner, {"t": [], "y": []}),
            "absent_since": find_absence_s(lane_work, merges_s, fragments),
        }


def _find_rows(learners: Array) -> dict[int, slice]:
    """Return the rows of each learner in a sorted column, (row,)."""
    return {int(learner): slice(start, stop) for start, stop, learner in zip(*find_stretches(learners), strict=True)}


def _make_marks(work: DecidedWork, marks_max: int) -> dict[int, StalenessMarks]:
    """Return by learner a mark for each contribution, or if they are too many, their means in equal stretches of time.

    The work is sorted by learner, and then by time. All learners are computed at once, since a live page does this
    every second.
    """
    starts_mark = np.ones(len(work.time_s), bool)
    thinned_learners = set()
    for learner, rows in _find_rows(work.learner).items():
        time_s = work.time_s[rows]
        if len(time_s) > marks_max:
            thinned_learners.add(learner)
            stretch_s = choose_bin_width_s(float(time_s[-1] - time_s[0]), marks_max - 1)
            starts_mark[rows] = find_bin_starts(time_s, stretch_s)

    mark = starts_mark.cumsum() - 1  # for each contribution, the number of its mark
    is_known = np.isfinite(work.staleness)
    counts = np.bincount(mark, weights=is_known)
    with np.errstate(invalid="ignore"):  # a mark whose contributions all have an unknown staleness is a gap
        means = round_for_json(np.bincount(mark, np.where(is_known, work.staleness, 0.0)) / counts, decimals=3)
    times_s = round_for_json(np.bincount(mark, weights=work.time_s) / np.bincount(mark), decimals=3)

    marks: dict[int, StalenessMarks] = {}
    for learner, rows in _find_rows(work.learner[starts_mark]).items():
        marks[learner] = {"t": times_s[rows], "y": means[rows]}
        if learner in thinned_learners:
            marks[learner]["count"] = counts[rows].astype(int).tolist()
    return marks
