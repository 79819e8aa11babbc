"""Steps and losses of a running run, in memory that does not grow with its age. Times are on the run's clock."""

import math
from array import array
from collections import defaultdict
from dataclasses import dataclass

import numpy as np

from workbench.utils.array_type import Array
from workbench.views.timeline.builder import LearnerSteps, find_bin_starts
from workbench.views.timeline.model import Window

STEPS_KEPT = 2400
"""Least number of steps that are kept of each learner; at most twice as many are."""
COLUMNS = 3
START, END, LOSS = range(COLUMNS)
"""Columns of a learner's steps: two times [s], and its training loss."""
OVERVIEW_BINS = 400
VALIDATIONS_KEPT = 400


class StepLog:
    """The newest steps of each learner.

    complete_from_s: every step that ended after this time is kept
    """

    def __init__(self) -> None:
        self._tables: dict[int, array[float]] = {}  # by learner, row after row
        self.complete_from_s = 0.0

    def add(self, learner: int, start_s: float, end_s: float, loss: float) -> None:
        """Keep a step. At twice `STEPS_KEPT`, forget the older half of its learner's steps."""
        if learner not in self._tables:
            self._tables[learner] = array("d")
        table = self._tables[learner]
        table.extend((start_s, end_s, loss))

        entries_kept = COLUMNS * STEPS_KEPT
        if len(table) >= 2 * entries_kept:
            del table[:entries_kept]
            self.complete_from_s = max(self.complete_from_s, table[START])

    def read_steps(self, learner: int, window: Window) -> LearnerSteps:
        """Return the steps of a learner that overlap a window."""
        start_s, end_s = window
        steps = self._read_table(learner)
        overlaps = (steps[:, END] > start_s) & (steps[:, START] <= end_s)
        return LearnerSteps(learner, start_s=steps[:, START][overlaps], end_s=steps[:, END][overlaps])

    def read_losses(self, since_s: float, until_s: float = math.inf) -> tuple[Array, Array]:
        """Return end [s] and loss of all steps that ended between two times with a finite loss, in order of time."""
        steps = np.frombuffer(b"".join(self._tables.values()), float).reshape(-1, COLUMNS)
        ends_s = steps[:, END]
        losses = steps[:, LOSS]
        rows = np.flatnonzero((ends_s > since_s) & (ends_s <= until_s) & np.isfinite(losses))
        rows = rows[np.argsort(ends_s[rows], kind="stable")]
        return ends_s[rows], losses[rows]

    def _read_table(self, learner: int) -> Array:
        """Return a copy of a learner's steps, (step, column)."""
        return np.array(self._tables.get(learner, ()), float).reshape(-1, COLUMNS)


def binned_means(times_s: Array, values: Array, width_s: float) -> tuple[Array, Array]:
    """Return the mean time and the mean value in each bin that has a point; the arguments are (point,), by time.

    Bins lie at multiples of ``width_s``, so a line keeps its shape while its window moves.

    >>> [means.tolist() for means in binned_means(np.array([0.0, 0.5, 2.5]), np.array([4.0, 2.0, 1.0]), 1.0)]
    [[0.25, 2.5], [3.0, 1.0]]
    """
    bins = find_bin_starts(times_s, width_s).cumsum() - 1
    counts = np.bincount(bins)
    return np.bincount(bins, times_s) / counts, np.bincount(bins, values) / counts


@dataclass(slots=True)
class _LossBin:
    """Sums over the steps that ended in a stretch of time."""

    time_sum_s: float = 0.0
    loss_sum: float = 0.0
    steps: int = 0

    def add(self, time_sum_s: float, loss_sum: float, steps: int) -> None:
        self.time_sum_s += time_sum_s
        self.loss_sum += loss_sum
        self.steps += steps


class LossOverview:
    """Mean training loss of the whole run in at most `OVERVIEW_BINS` bins, which double in width as it goes on."""

    def __init__(self) -> None:
        self._width_s = 0.25
        self._bins: defaultdict[int, _LossBin] = defaultdict(_LossBin)  # by start, in widths

    def add(self, time_s: float, loss: float) -> None:
        """Count the loss of a step, unless it is not finite."""
        if not math.isfinite(loss):
            return
        self._bins[int(time_s // self._width_s)].add(time_s, loss, steps=1)
        while len(self._bins) > OVERVIEW_BINS:
            self._double_width()

    def _double_width(self) -> None:
        narrow_bins = self._bins
        self._bins = defaultdict(_LossBin)
        self._width_s *= 2
        for index, sums in narrow_bins.items():
            self._bins[index // 2].add(sums.time_sum_s, sums.loss_sum, sums.steps)

    def read_means(self) -> tuple[Array, Array]:
        """Return the mean time [s] and the mean loss of each bin, (bin,)."""
        bins = [self._bins[index] for index in sorted(self._bins)]
        times_s = np.array([sums.time_sum_s / sums.steps for sums in bins], float)
        losses = np.array([sums.loss_sum / sums.steps for sums in bins], float)
        return times_s, losses


class ValidationLog:
    """Validation losses of the whole run. Beyond `VALIDATIONS_KEPT`, the older half loses every second one."""

    def __init__(self) -> None:
        self._points: list[tuple[float, float]] = []

    def add(self, time_s: float, loss: float) -> None:
        self._points.append((time_s, loss))
        if len(self._points) > VALIDATIONS_KEPT:
            del self._points[1 : VALIDATIONS_KEPT // 2 : 2]

    def read_since(self, start_s: float) -> tuple[Array, Array]:
        """Return times [s] and losses from a time on, and the last before it, so that a line reaches that time."""
        times_s, losses = np.array(self._points, float).reshape(-1, 2).T
        first = max(int(np.searchsorted(times_s, start_s)) - 1, 0)
        return times_s[first:], losses[first:]
