"""Staleness of one learner's work, merged and dropped. Tapes, timelines and the live page all summarise it here."""

from collections.abc import Sequence
from typing import NamedTuple, TypedDict

import numpy as np

from workbench.utils.array_type import Array


class DecidedWork(NamedTuple):
    """Contributions that were merged or dropped, as columns (contribution,).

    time_s: of the merge or the drop, from the start of training
    staleness: [versions]; NaN if the base is unknown
    is_merged: whether it entered a merge; work of weight 0 counts as dropped
    """

    learner: Array
    time_s: Array
    staleness: Array
    is_merged: Array

    @property
    def merged_staleness(self) -> Array:
        return self.staleness[self.is_merged]

    @property
    def dropped_staleness(self) -> Array:
        return self.staleness[~self.is_merged]

    def select(self, rows: Array | slice) -> DecidedWork:
        """Return some of the contributions, given their indices, a mask or a slice."""
        return DecidedWork(
            learner=self.learner[rows],
            time_s=self.time_s[rows],
            staleness=self.staleness[rows],
            is_merged=self.is_merged[rows],
        )


class LearnerStaleness(TypedDict):
    """The `LEARNER_MEANINGS` of a learner; a mean of no contribution is None."""

    learner: int
    staleness_all: float | None
    staleness_merged: float | None
    staleness_dropped: float | None
    merged: int
    dropped: int
    absent_since_s: float | None


LEARNER_MEANINGS = {
    "staleness_all": "mean staleness, merged or dropped [versions]",
    "staleness_merged": "mean staleness of merged contributions [versions]",
    "staleness_dropped": "mean staleness of dropped contributions [versions]",
    "merged": "contributions merged",
    "dropped": "contributions dropped",
    "absent_since_s": "time since which none of its work has arrived; NaN if work still arrives [s]",
}
OVERDUE_TURNS = 2
"""Turns without a contribution after which a learner's work counts as not arriving.

A learner whose work is s versions stale has a turn at least every s + 1 versions.
"""


def average_finite_values(values: Array) -> float | None:
    """Return the mean of the finite values; None without any."""
    finite_values = values[np.isfinite(values)]
    if not len(finite_values):
        return None
    return float(finite_values.sum() / len(finite_values))


def summarize_by_learner(
    work: DecidedWork, learners: Sequence[int], merges_s: Array, fragments: int
) -> list[LearnerStaleness]:
    """Return the mean staleness of each learner in a stretch of a run, and whether its work still arrives.

    Each contribution counts once, whatever its tokens. One of unknown staleness is counted, but enters no mean.

    work: contributions of all learners in that stretch
    merges_s: (merge,), times of all merges in that stretch, from the start of training
    fragments: number of fragments of the model
    """
    work = work.select(np.argsort(work.learner, kind="stable"))
    starts = np.searchsorted(work.learner, learners, side="left").tolist()
    stops = np.searchsorted(work.learner, learners, side="right").tolist()
    return [
        _summarize_learner(work.select(slice(start, stop)), learner, merges_s, fragments)
        for learner, start, stop in zip(learners, starts, stops, strict=True)
    ]


def _summarize_learner(learner_work: DecidedWork, learner: int, merges_s: Array, fragments: int) -> LearnerStaleness:
    merged_staleness = learner_work.merged_staleness
    dropped_staleness = learner_work.dropped_staleness
    return LearnerStaleness(
        learner=learner,
        staleness_all=average_finite_values(learner_work.staleness),
        staleness_merged=average_finite_values(merged_staleness),
        staleness_dropped=average_finite_values(dropped_staleness),
        merged=len(merged_staleness),
        dropped=len(dropped_staleness),
        absent_since_s=find_absence_s(learner_work, merges_s, fragments),
    )


def find_absence_s(learner_work: DecidedWork, merges_s: Array, fragments: int) -> float | None:
    """Return the time since which a learner's work is missing [s]: 0 if none came, and None if it still arrives.

    A mean cannot show this: the work of a learner that was cut off early was all fresh. Let s be the largest staleness
    among its last ``fragments`` contributions, or 0 if that is unknown. We assume that a living learner keeps its
    pace, and contributes at least every s + 1 versions. So it is absent since its last contribution if::

        merges since then / fragments > OVERDUE_TURNS (s + 1)

    learner_work: contributions of this learner alone, the newest last
    merges_s: (merge,), times of all merges, from the start of training
    fragments: number of fragments, and so of the merges in one version of the model
    """
    if not len(learner_work.time_s):
        return 0.0

    recent_staleness = learner_work.staleness[-fragments:]
    versions_per_turn = 1 + np.fmax.reduce(recent_staleness, initial=0.0)
    last_work_s = float(learner_work.time_s.max())
    missed_versions = np.count_nonzero(merges_s > last_work_s) / fragments
    if missed_versions > OVERDUE_TURNS * versions_per_turn:
        return last_work_s
    return None
