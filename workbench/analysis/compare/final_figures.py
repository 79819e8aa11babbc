"""The numbers of several runs at their ends, and their differences to the first run."""

from collections.abc import Sequence

import xarray as xr

from workbench.analysis.run_summary import summary_numbers

type RunStatistics = dict[str, float | None]
"""The numbers of ``tape.wb.summary()`` by name; None where a run has no value."""


def read_final_figures(tapes: Sequence[xr.DataTree]) -> list[RunStatistics]:
    """Return the figures of each run, with every name that any of the runs has."""
    summaries = [summary_numbers(tape) for tape in tapes]
    names = dict.fromkeys(name for summary in summaries for name in summary)
    return [{name: summary.get(name) for name in names} for summary in summaries]


def subtract_first_run(figures: Sequence[RunStatistics]) -> dict[str, list[float | None]]:
    """Return for each figure every run's value minus the first run's; None if either has none."""
    differences = {}
    for name, first_value in figures[0].items():
        differences[name] = [_subtract(run[name], first_value) for run in figures]
    return differences


def _subtract(value: float | None, reference: float | None) -> float | None:
    if value is None or reference is None:
        return None
    return value - reference
