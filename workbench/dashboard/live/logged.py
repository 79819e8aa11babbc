"""Logged values of a running run, in memory that does not grow with its age."""

from __future__ import annotations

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
        for name, value in self._reader.read_detail(record.detail):
            points = self.points.setdefault(name, array("d"))
            points.extend((time_s, value))
            kept = 2 * min(VALUES_KEPT_OF_NAME, VALUES_KEPT // len(self.points))
            if len(points) > 2 * kept:
                del points[:-kept]

    def series(self, name: str, origin_s: float) -> LoggedSeries:
        """Return the values of a name, with times from ``origin_s`` on and without tokens."""
        time_s, values = np.array(self.points[name]).reshape(-1, 2).T
        time_s = np.maximum(time_s - origin_s, 0.0)  # the initial weights are evaluated before training begins
        series = LoggedSeries(values, time_s, np.full(len(values), np.nan), is_validation=False)
        return series.at(np.argsort(time_s, kind="stable"))
