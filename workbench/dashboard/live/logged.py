"""Logged values of a running run, in memory that does not grow with its age."""

from array import array

import numpy as np

from workbench.algorithms.logged.scalars import ScalarReader
from workbench.analysis.metrics.logged_series import LoggedSeries
from workbench.protocol.records import Record

VALUES_KEPT = 1_000_000
"""Newest values that are kept of all names together, and at most twice as many."""
VALUES_KEPT_OF_NAME = 20_000


class RecentValues:
    """The newest values of each name; ``points`` has time on the run's clock [s] and value in turn."""

    def __init__(self) -> None:
        self._reader = ScalarReader()
        self.points: dict[str, array[float]] = {}

    def add(self, record: Record, time_s: float) -> None:
        """Keep the values that a record has logged, at a time on the run's clock."""
        for name, value in self._reader.read_detail(record.detail):
            points = self.points.setdefault(name, array("d"))
            points.extend((time_s, value))

            values_kept = min(VALUES_KEPT_OF_NAME, VALUES_KEPT // len(self.points))
            entries_kept = 2 * values_kept  # each value has its time
            if len(points) > 2 * entries_kept:  # deleting moves all the others, so it is done seldom
                del points[:-entries_kept]

    def read_series(self, name: str, origin_s: float) -> LoggedSeries:
        """Return the values of a name in order of time, which counts from ``origin_s``. Their tokens are NaN."""
        time_s, values = np.array(self.points[name]).reshape(-1, 2).T
        time_s = np.maximum(time_s - origin_s, 0.0)  # the initial weights are evaluated before training begins
        tokens = np.full(len(values), np.nan)
        series = LoggedSeries(values, time_s, tokens, is_validation=False)
        return series.at(np.argsort(time_s, kind="stable"))
