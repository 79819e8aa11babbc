"""Groups of runs that differ only in their seeds, with intervals of their final figures."""

from collections.abc import Hashable, Sequence
from typing import NamedTuple, TypedDict

import numpy as np
import xarray as xr

from workbench.algorithms.digest import digest
from workbench.analysis.compare.final_figures import RunStatistics
from workbench.analysis.compare.setting_history import Settings
from workbench.analysis.compare.settings import SEEDS, group_by_settings
from workbench.analysis.statistics import UNKNOWN, in_pairs, mean_difference, mean_interval
from workbench.analysis.tables import or_none

LEVEL = 0.95
"""Coverage of the intervals."""


class MeanWithInterval(TypedDict):
    """A mean over seeds and the limits of its t-interval. The limits are None with one run."""

    mean: float | None
    low: float | None
    high: float | None


class GroupFigure(MeanWithInterval):
    """One final figure of a group. All its numbers are None if a run lacks the figure.

    difference: this group minus the first; None for the first group, or if the two do not compare in this figure
    """

    difference: MeanWithInterval | None


class ComparedGroup(TypedDict):
    """A group of runs that differ only in their seeds.

    runs, n: the numbers of its runs, and their count
    level: coverage of each interval
    method: of its differences to the first group: ``paired t``, ``Welch t`` or ``none``
    figures: by name
    """

    runs: list[int]
    n: int
    level: float
    method: str
    figures: dict[str, GroupFigure]


class RunGrouping(NamedTuple):
    """The numbers of some runs, sorted into independent samples.

    groups: runs with equal settings and different seeds
    repeats: runs with the settings and the seed of an earlier one, but other results; each is a group of its own
    original_by_copy: a copy has the settings of an earlier run and its merges, bit for bit; it is in no group
    """

    groups: list[list[int]]
    repeats: list[int]
    original_by_copy: dict[int, int]


def group_runs(tapes: Sequence[xr.DataTree], settings: Sequence[Settings | None]) -> RunGrouping:
    """Sort runs into groups of equal settings in which each seed and each result counts once."""
    groups = []
    repeats = []
    original_by_copy = {}
    for runs in group_by_settings(settings):
        run_by_seeds: dict[Hashable, int] = {}
        first_run_by_result: dict[int | None, int] = {}
        for run in runs:
            result = _digest_merges(tapes[run])
            seeds = _get_seeds(settings[run])
            if result is not None and result in first_run_by_result:
                original_by_copy[run] = first_run_by_result[result]
            elif seeds in run_by_seeds:
                repeats.append(run)
                groups.append([run])
            else:
                run_by_seeds[seeds] = run
            first_run_by_result.setdefault(result, run)
        groups.append(list(run_by_seeds.values()))
    return RunGrouping(groups=sorted(groups), repeats=sorted(repeats), original_by_copy=original_by_copy)


def _digest_merges(tape: xr.DataTree) -> int | None:
    """Return one digest of the results of all merges of a run; None if it has made none."""
    merge_digests = np.ascontiguousarray(tape["merges"].dataset["digest"].values)
    if not len(merge_digests):
        return None
    return digest(merge_digests)


def _get_seeds(settings: Settings | None) -> Hashable:
    """Return a run's seed together with that of its what-if; None if its settings are unknown."""
    if settings is None:
        return None
    return tuple(settings.get(key) for key in SEEDS)


def summarize_group(
    group: list[int], first_group: list[int], figures: Sequence[RunStatistics], settings: Sequence[Settings | None]
) -> ComparedGroup:
    """Estimate the mean of every final figure in a group, and its difference to that of the first group.

    A mean has the interval ± t_{n-1} s / sqrt(n). A difference has a paired t-interval if both groups have the same
    seeds, and else Welch's. Seeds are taken as independent samples of a normal figure. Unlike the judge's, these
    intervals are of the runs' own ends, and are not corrected for their number.

    Parameters
    ----------
    group, first_group : list of int
        Numbers of runs.
    figures, settings : sequence
        Those of all runs, by number.
    """
    seeds = [_get_seeds(run) for run in settings]
    is_first = group == first_group
    are_paired = not is_first and in_pairs([seeds[run] for run in group], [seeds[run] for run in first_group])

    def read_values(runs: list[int], name: str) -> list[float]:
        """Return a figure of some runs, in the order of their pairs; no values unless every run has one."""
        if are_paired:
            runs = sorted(runs, key=lambda run: str(seeds[run]))
        values = [value for run in runs if (value := figures[run][name]) is not None]
        return values if len(values) == len(runs) else []

    summary = ComparedGroup(runs=group, n=len(group), level=LEVEL, method=UNKNOWN.method, figures={})
    for name in figures[0]:
        values = read_values(group, name)
        first_values = read_values(first_group, name)
        mean, low, high = mean_interval(values, LEVEL)
        figure = GroupFigure(mean=or_none(mean), low=or_none(low), high=or_none(high), difference=None)
        if values and first_values and not is_first:
            difference = mean_difference(values, first_values, paired=are_paired, level=LEVEL)
            figure["difference"] = MeanWithInterval(
                mean=or_none(difference.middle), low=or_none(difference.low), high=or_none(difference.high)
            )
            summary["method"] = difference.method  # the same for every figure
        summary["figures"][name] = figure
    return summary
