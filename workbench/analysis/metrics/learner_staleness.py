"""Staleness of one learner's work, merged and dropped. Tapes, timelines and the live page all summarise it here."""

from __future__ import annotations

from typing import NamedTuple, TypedDict

import numpy as np

from workbench.analysis.tables import Array


class DecidedWork(NamedTuple):
    """Contributions that were merged or dropped, as columns (contribution,).

    time_s: of the merge or the drop, from the start of training
    staleness: [versions]; NaN if the base is unknown
    """

    learner: Array
    time_s: Array
    staleness: Array
    is_merged: Array

    def select(self, rows: Array) -> DecidedWork:
        return DecidedWork(*(column[rows] for column in self))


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


def mean_staleness(staleness: Array) -> float | None:
    """Return the mean of the known values; None without any."""
    known = staleness[np.isfinite(staleness)]
    return float(known.mean()) if len(known) else None


def summarize_learner(work: DecidedWork, learner: int, merges_s: Array, fragments: int) -> LearnerStaleness:
    """Return the staleness of a learner in a stretch of a run.

    Parameters
    ----------
    work : DecidedWork
        Contributions of that stretch.
    learner : int
    merges_s : array
        (merge,): times of its merges [s].
    fragments : int
        Number of fragments, which is that of the merges in one version of the model.
    """
    own = work.select(work.learner == learner)
    return {
        "learner": learner,
        "staleness_all": mean_staleness(own.staleness),
        "staleness_merged": mean_staleness(own.staleness[own.is_merged]),
        "staleness_dropped": mean_staleness(own.staleness[~own.is_merged]),
        "merged": int(own.is_merged.sum()),
        "dropped": int((~own.is_merged).sum()),
        "absent_since_s": find_absence_s(own, merges_s, fragments),
    }


def find_absence_s(own: DecidedWork, merges_s: Array, fragments: int) -> float | None:
    """Return the time of a learner's last contribution [s] if the next is overdue, 0 without any, and else None.

    A mean cannot show this: the work of a learner that was cut off early was all fresh. See `summarize_learner` for
    the arguments.
    """
    if not len(own.time_s):
        return 0.0
    last_s = float(own.time_s.max())
    turn_versions = 1 + np.nanmax(np.r_[0.0, own.staleness[-fragments:]])
    missed_versions = np.count_nonzero(merges_s > last_s) / fragments
    return last_s if missed_versions > OVERDUE_TURNS * turn_versions else None
