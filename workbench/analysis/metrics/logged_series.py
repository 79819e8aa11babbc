"""Each logged scalar of a run as a series, and the one number that stands for it in comparisons."""

import re
from collections import defaultdict
from collections.abc import Iterable
from typing import NamedTuple

import numpy as np

from workbench.algorithms.logged.entries import VALIDATION_PREFIX
from workbench.algorithms.logged.scalars import ScalarReader
from workbench.analysis.metrics.logged import placed_entries
from workbench.analysis.tables import Tables, once
from workbench.utils.array_type import Array


class LoggedSeries(NamedTuple):
    """Values with their time [s] and the tokens processed by then, all (point,) and in order of time.

    is_validation: whether these are metrics of evaluations, which stand at the evaluated weights
    """

    values: Array
    time_s: Array
    tokens_processed: Array
    is_validation: bool

    @property
    def summary(self) -> float:
        """The last value of a validation metric. Others have their mean, since the last is of one batch or fragment."""
        return float(self.values[-1] if self.is_validation else _group_means(self.values, np.array([0]))[0])

    def at(self, rows: Array | slice) -> LoggedSeries:
        return LoggedSeries(self.values[rows], self.time_s[rows], self.tokens_processed[rows], self.is_validation)

    def thinned(self, points_max: int) -> LoggedSeries:
        """Return some evaluations, with the first and the last; or else the means of neighbours.

        Values of one moment, such as those of a merge's contributions, are always averaged.
        """
        if self.is_validation:
            count = len(self.values)
            return self.at(np.linspace(0, count - 1, min(count, points_max)).round().astype(int))
        _, starts = np.unique(self.time_s, return_index=True)
        starts = starts[:: max(1, -(-len(starts) // points_max))]
        return LoggedSeries(
            _group_means(self.values, starts),
            _group_means(self.time_s, starts),
            _group_means(self.tokens_processed, starts),
            is_validation=False,
        )


def _group_means(values: Array, starts: Array) -> Array:
    """Return the mean of the values from each start to the next, (group,). NaN is skipped, as by xarray."""
    is_known = ~np.isnan(values)
    with np.errstate(invalid="ignore", over="ignore"):
        sums = np.add.reduceat(np.where(is_known, values, 0.0), starts)
        return np.asarray(sums / np.add.reduceat(is_known, starts, dtype=float))


@once
def logged_series(tables: Tables) -> dict[str, LoggedSeries]:
    """Return the scalars of a run by name, without those that a return to a checkpoint discarded."""
    entries, coords = placed_entries(tables)
    reader = ScalarReader()
    rows: dict[str, list[int]] = defaultdict(list)
    values: dict[str, list[float]] = defaultdict(list)
    for row, entry in enumerate(entries):
        for name, value in reader.read_entry(entry):
            if not coords["rolled_back"][row]:
                rows[name].append(row)
                values[name].append(value)
    by_name = {}
    for name in sorted_names(rows):
        own = np.array(rows[name])
        is_validation = bool((coords["per"][own] == "eval").all())
        series = LoggedSeries(
            np.array(values[name]), coords["time_s"][own], coords["tokens_processed"][own], is_validation
        )
        by_name[name] = series.at(np.argsort(series.time_s, kind="stable"))
    return by_name


def sorted_names(names: Iterable[str]) -> list[str]:
    """Return distinct names as lists show them: validation metrics, scalars, then the elements of dicts and arrays.

    >>> sorted_names(["drift[10]", "noise", "drift[2]", "validation_code"])
    ['validation_code', 'noise', 'drift[2]', 'drift[10]']
    """

    def rank(name: str) -> tuple[bool, bool, str, str]:
        padded = re.sub(r"\d+", lambda digits: digits[0].zfill(12), name)
        return not name.startswith(VALIDATION_PREFIX), name.endswith("]"), padded, name

    return sorted(set(names), key=rank)
