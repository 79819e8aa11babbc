"""A sweep's results as a table of text, for the terminal and for pages."""

import math
from collections.abc import Iterator

import numpy as np
import xarray as xr

from workbench.analysis.run_sets.logged import logged_variables
from workbench.analysis.run_sets.sweep_files import FINISHED, TUNED
from workbench.analysis.statistics import mean_interval
from workbench.sweeps.arms import PAPER
from workbench.sweeps.published import PAPER_HEAD
from workbench.sweeps.verdict_inputs import list_settings
from workbench.utils.formatting import mean_text

LOSS_HEAD = "validation loss"
"""Prefix of the variables that hold tuned values."""
COLUMNS = {
    "tokens": ("tokens", ",.0f"),
    "merged_share": ("merged", ".1%"),
    "goodput": ("goodput", ".3f"),
    "participation_of_possible": ("participation", ".1%"),
    "staleness_all": ("staleness", ".2f"),
    "time": ("time [s]", ".1f"),
}
"""Head and format of the means beside the validation loss, by variable."""


def summary_rows(sweep: xr.Dataset, by: str = "") -> tuple[list[str], list[list[str]]]:
    """Return the heads, and a row for each combination: means over its finished seeds, and how the others failed.

    ``by`` is the variable that decides the sweep. If it is a logged value, it follows the validation loss.
    """
    columns = _choose_columns(sweep, by)
    has_paper = PAPER in sweep.coords
    has_failures = bool((sweep["failure"] != "").any())

    heads = [*list_settings(sweep["val_loss"]), LOSS_HEAD]
    heads += [head for head, _number_format in columns.values()]
    if has_paper:
        heads.append(PAPER_HEAD)
    if has_failures:
        heads.append("failed")

    rows = []
    for labels, runs in split_combinations(sweep):
        row = [*labels, _format_loss(runs["val_loss"])]
        for variable, (_head, number_format) in columns.items():
            row.append(_format_mean(runs[variable], number_format))
        if has_paper:
            row.append(str(runs[PAPER].item()))
        if has_failures:
            row.append(_describe_failures(runs))
        rows.append(row)
    return heads, rows


def split_combinations(sweep: xr.Dataset) -> Iterator[tuple[list[str], xr.Dataset]]:
    """Yield each combination of the swept settings: their labels as text, and its runs along ``seed``."""
    keys = list_settings(sweep["val_loss"])
    shape = tuple(sweep.sizes[key] for key in keys)
    for indices in np.ndindex(shape):
        runs = sweep.isel(dict(zip(keys, indices, strict=True)))
        yield [str(runs[key].item()) for key in keys], runs


def _choose_columns(sweep: xr.Dataset, by: str) -> dict[str, tuple[str, str]]:
    """Return the head and the number format of each mean beside the loss, if the variable ``by`` decides the sweep."""
    if by in logged_variables(sweep).values():
        columns = {by: (by, ".4g"), "tokens": COLUMNS["tokens"]}  # a terminal has no room for all
    else:
        columns = {variable: column for variable, column in COLUMNS.items() if variable in sweep}

    for variable in map(str, sweep.data_vars):
        if variable.startswith(TUNED):
            columns[variable] = (variable, "g")
    return columns


def list_finite(column: xr.DataArray) -> list[float]:
    """Return the numbers of a variable, (seed,), without those of runs that failed or have not ended."""
    return [value for value in column.values.tolist() if math.isfinite(value)]


def _format_loss(losses: xr.DataArray) -> str:
    """Return the mean of the finite losses, (seed,), ± half the width of its 95 % interval; a dash without any."""
    mean, _low, high = mean_interval(list_finite(losses))
    if math.isnan(mean):
        return "-"
    return mean_text(mean, high - mean)


def _format_mean(column: xr.DataArray, number_format: str) -> str:
    """Return the mean of the finite numbers of a variable, (seed,); a dash without any."""
    values = list_finite(column)
    if not values:
        return "-"
    return format(float(np.mean(values)), number_format)


def _read_failure_event(stored_failure: str) -> str:
    """Return what happened to a run, from the "EVENT: CAUSE" or "EVENT" that its result stores.

    >>> _read_failure_event("diverged at merge 3: the loss is NaN"), _read_failure_event("diverged at merge 3")
    ('diverged at merge 3', 'diverged at merge 3')
    """
    event, _, _cause = stored_failure.partition(":")
    return event


def _describe_failures(runs: xr.Dataset) -> str:
    """Return how the runs of one combination failed, as in "2 of 5 diverged"; empty if none did."""
    outcomes = runs["outcome"].values.tolist()
    if len(outcomes) == 1:  # a single run has room for when it failed
        return _read_failure_event(str(runs["failure"].item()))
    failures = sorted(set(outcomes) - {"", FINISHED})  # a run that has not ended has no outcome
    return ", ".join(f"{outcomes.count(outcome)} of {len(outcomes)} {outcome}" for outcome in failures)
