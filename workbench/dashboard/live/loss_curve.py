"""Steps and losses of a running run, in memory that does not grow with its age. Times are on the run's clock."""

from __future__ import annotations

import math
from array import array

import numpy as np

from workbench.analysis.tables import Array

STEPS_KEPT = 2400
"""Least number of steps that are kept of each learner; at most twice as many are."""
START, END, LOSS = range(3)
"""Columns of a learner's steps: two times [s], and its training loss."""
OVERVIEW_BINS = 400
VALIDATIONS_KEPT = 400


class StepLog:
    """The newest steps of each learner.

    complete_from_s: no step that ended after this time has been dropped
    """

    def __init__(self) -> None:
        self._rows: dict[int, array[float]] = {}
        self.complete_from_s = 0.0

    def add(self, learner: int, start_s: float, end_s: float, loss: float) -> None:
        if learner not in self._rows:
            self._rows[learner] = array("d")
        rows = self._rows[learner]
        rows.extend((start_s, end_s, loss))
        if len(rows) >= 2 * 3 * STEPS_KEPT:
            del rows[: 3 * STEPS_KEPT]
            self.complete_from_s = max(self.complete_from_s, rows[START])

    def of(self, learner: int, since_s: float, until_s: float = math.inf) -> Array:
        """Return a learner's steps that ended between two times, as (step, column)."""
        steps = np.array(self._rows.get(learner, ()), float).reshape(-1, 3)
        return steps[(steps[:, END] > since_s) & (steps[:, END] <= until_s)]

    def losses(self, since_s: float, until_s: float = math.inf) -> tuple[Array, Array]:
        """Return the ends [s] and the finite losses of all steps between two times, in order of time."""
        steps = np.concatenate([np.empty((0, 3)), *(self.of(learner, since_s, until_s) for learner in self._rows)])
        steps = steps[np.isfinite(steps[:, LOSS])]
        steps = steps[np.argsort(steps[:, END], kind="stable")]
        return steps[:, END], steps[:, LOSS]


def binned_means(times_s: Array, values: Array, width_s: float) -> tuple[Array, Array]:
    """Return the mean time and the mean value in each bin that has a point.

    Bins lie at multiples of ``width_s``, so a line keeps its shape while its window moves.

    >>> [means.tolist() for means in binned_means(np.array([0.0, 0.5, 2.5]), np.array([4.0, 2.0, 1.0]), 1.0)]
    [[0.25, 2.5], [3.0, 1.0]]
    """
    _, bins, counts = np.unique(times_s // width_s, return_inverse=True, return_counts=True)
    return np.bincount(bins, times_s) / counts, np.bincount(bins, values) / counts


class LossOverview:
    """Mean training loss of the whole run in at most `OVERVIEW_BINS` bins, which double in width as it goes on."""

    def __init__(self) -> None:
        self._width_s = 0.25
        self._bins: dict[int, list[float]] = {}

    def add(self, time_s: float, loss: float) -> None:
        if math.isfinite(loss):
            self._add(int(time_s // self._width_s), time_s, loss, 1.0)
        while len(self._bins) > OVERVIEW_BINS:
            narrow = self._bins
            self._bins = {}
            self._width_s = 2 * self._width_s
            for index, sums in narrow.items():
                self._add(index // 2, *sums)

    def _add(self, index: int, time_sum_s: float, loss_sum: float, count: float) -> None:
        sums = self._bins.setdefault(index, [0.0, 0.0, 0.0])
        sums[0] += time_sum_s
        sums[1] += loss_sum
        sums[2] += count

    def line(self) -> tuple[Array, Array]:
        """Return the mean time [s] and the mean loss of each bin."""
        sums = np.array([self._bins[index] for index in sorted(self._bins)], float).reshape(-1, 3)
        return sums[:, 0] / sums[:, 2], sums[:, 1] / sums[:, 2]


class ValidationLog:
    """Validation losses as (time [s], loss); beyond `VALIDATIONS_KEPT` the older half loses every second one."""

    def __init__(self) -> None:
        self.points: list[tuple[float, float]] = []

    def add(self, time_s: float, loss: float) -> None:
        self.points.append((time_s, loss))
        if len(self.points) > VALIDATIONS_KEPT:
            del self.points[1 : VALIDATIONS_KEPT // 2 : 2]
