"""Progress of a sweep, read from the folders of its runs."""

import itertools
import time
from collections.abc import Callable, Mapping

from workbench.config.length import RunLength
from workbench.config.length.limits import extrapolate_merges
from workbench.host.cores import usable_cores
from workbench.sweeps.training import RunSpec, read_run_progress, result_of
from workbench.utils.formatting import about, percent


class SweepProgress:
    """Progress in merges, with the remaining time.

    Under a budget nobody knows the merges in advance, so their total is extrapolated from the share that is spent.
    """

    EVERY_S = 1.0

    def __init__(self, lengths: Mapping[RunSpec, RunLength], report: Callable[[int, int | None, str], None]) -> None:
        self.lengths = dict(lengths)
        self.report = report
        self.began = self.last = time.monotonic()
        self.over: set[RunSpec] = set()
        self.merges: dict[RunSpec, int] = {}
        self.shares: dict[RunSpec, float] = {}

    def __call__(self) -> None:
        """Report the progress, at most once a second."""
        now = time.monotonic()
        if now - self.last < self.EVERY_S:
            return
        self.last = now
        self._read_runs()

        runs = f"{len(self.over)} of {len(self.lengths)} runs"
        total: int | None
        if all(length.rounds and not length.has_budget for length in self.lengths.values()):
            rounds = {order: length.rounds or 0 for order, length in self.lengths.items()}
            done = sum(rounds[order] if order in self.over else merges for order, merges in self.merges.items())
            total = sum(rounds.values())
            share = done / total
        else:
            done = sum(self.merges.values())
            share = sum(self.shares.values()) / len(self.lengths)
            total = extrapolate_merges(done, share) if share else None
            runs += f", {percent(share)} done"

        if share:
            left_s = (now - self.began) * (1 - share) / share
            runs += f", about {about(left_s)} left"
        self.report(done, total, runs)

    def _read_runs(self) -> None:
        """Note how far the runs have come that may be under way."""
        unfinished = (order for order in self.lengths if order not in self.over)
        for order in list(itertools.islice(unfinished, 2 * usable_cores())):
            is_over = result_of(order) is not None  # first, so that the merges are then its last
            self.merges[order], self.shares[order] = read_run_progress(order)
            if is_over:
                self.over.add(order)
                self.shares[order] = 1.0
