"""Progress of a sweep, read from the folders of its runs."""

from __future__ import annotations

import itertools
import time
from collections.abc import Callable, Mapping
from statistics import fmean

from workbench.config.budgets import has_total
from workbench.host.cores import usable_cores
from workbench.sweeps.training import RunSpec, merges_of, result_of
from workbench.utils.formatting import about


class SweepProgress:
    """Progress in merges, with the remaining time."""

    EVERY_S = 1.0

    def __init__(self, planned: Mapping[RunSpec, int], report: Callable[[int, int | None, str], None]) -> None:
        self.planned = dict(planned)
        self.report = report
        self.began = self.last = time.monotonic()
        self.over: set[RunSpec] = set()
        self.merges: dict[RunSpec, int] = {}

    def __call__(self) -> None:
        """Report the progress, at most once a second."""
        now = time.monotonic()
        if now - self.last < self.EVERY_S:
            return
        self.last = now
        begun = itertools.islice((order for order in self.planned if order not in self.over), 2 * usable_cores())
        under_way = {order: merges_of(order) for order in begun}
        self.over |= {order for order in under_way if result_of(order) is not None}
        runs = f"{len(self.over)} of {len(self.planned)} runs"
        if not all(map(has_total, self.planned.values())):  # only a budget of tokens or seconds ends them
            self.merges |= under_way
            if self.over:
                runs += f", about {about(self._left_by_finished_runs(now))} left"
            self.report(sum(self.merges.values()), None, runs)
            return
        finished = sum(self.planned[order] for order in self.over)
        done = finished + sum(merges for order, merges in under_way.items() if order not in self.over)
        total = sum(self.planned.values())
        left_s = (now - self.began) * (total - done) / done if done else 0.0
        self.report(done, total, f"{runs}, about {about(left_s)} left" if done else runs)

    def _left_by_finished_runs(self, now: float) -> float:
        """Return the remaining time if the other runs have as many merges as the finished ones [s]."""
        merges_per_run = max(1.0, fmean(self.merges[order] for order in self.over))
        under_way = (merges for order, merges in self.merges.items() if order not in self.over)
        runs_done = len(self.over) + sum(min(1.0, merges / merges_per_run) for merges in under_way)
        return (now - self.began) * (len(self.planned) - runs_done) / runs_done
