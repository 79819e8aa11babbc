"""Task scores among the variables of many runs.

The score ``TASK.METRIC`` comes with ``TASK.METRIC_stderr`` and ``TASK.METRIC_at_chance``, and with the text
``TASK.setup``. All are by run, so that a verdict's checks survive any selection, and saving.
"""

import logging
import math
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

import numpy as np
import xarray as xr

from workbench.analysis.run_sets.grid import RunLayout
from workbench.errors import NewerRelease, TapeError
from workbench.tape.task_score_file import MetricScore, TaskResult, TaskSetup, read_task_results

logger = logging.getLogger(__name__)

TASK = "task"
"""Attribute of all these variables: the name of their task."""
METRIC = "metric"
"""Attribute of a score itself: lm-eval's name of its metric."""
RESOLUTION = "resolution"
"""Attribute of a score that counts correct answers: the change that one document makes."""
COUNTED_METRICS = ("acc", "exact_match")
"""Beginnings of the names of such metrics."""
STDERR = "_stderr"
AT_CHANCE = "_at_chance"
SETUP = "setup"


class NamedScore(NamedTuple):
    """A score with its task."""

    task: str
    setup: TaskSetup
    score: MetricScore


type RunScores = Mapping[str, NamedScore]
"""The scores of one run, by the names of their variables."""


def name_variable(task: str, part: str) -> str:
    """Return the variable of a task's metric, or of its `SETUP`."""
    return f"{task}.{part}".replace("/", ".")  # NetCDF and Zarr take a slash for a group


def name_scores(results: Iterable[TaskResult]) -> dict[str, NamedScore]:
    """Return the scores of each task's last result."""
    newest = {result.task: result for result in results}
    return {
        name_variable(task, score.metric): NamedScore(task, result.setup, score)
        for task, result in newest.items()
        for score in result.scores
    }


def read_scores(folder: Path | None) -> dict[str, NamedScore]:
    """Return the scores of the weights that a run has now. A damaged file gives a warning, and none."""
    if folder is None:
        return {}
    try:
        results = read_task_results(folder)
    except NewerRelease:
        raise
    except TapeError as error:
        logger.warning("task scores are left out: %s", error)
        return {}
    return name_scores(sorted(results, key=lambda result: result.task))  # a stable sort keeps the newest last


def is_task_score(runs: xr.Dataset, variable: str) -> bool:
    return variable in runs.variables and {TASK, METRIC} <= runs.variables[variable].attrs.keys()


def list_task_variables(runs: xr.Dataset) -> list[str]:
    """Return the scores, and the variables that come with them."""
    return [str(name) for name, column in runs.data_vars.items() if TASK in column.attrs]


def build_task_variables(
    runs: Sequence[RunScores], layout: RunLayout, saved: xr.Dataset | None, is_gone: Sequence[bool]
) -> dict[str, xr.Variable]:
    """Return the variables of some runs' scores; a run without one has NaN.

    Parameters
    ----------
    runs : sequence of RunScores
        The scores in each run's folder.
    layout : RunLayout
    saved : xarray.Dataset or None
        The Dataset from which the runs were opened. Its scores count only where the folder is gone, since any other
        run may have trained further.
    is_gone : sequence of bool
        For each run, whether its folder is gone.
    """
    variables: dict[str, xr.Variable] = {}
    for name in dict.fromkeys(name for run in runs for name in run):
        variables |= _spread_score(name, [run.get(name) for run in runs], layout)
    if saved is not None and any(is_gone):
        _fill_from_saved(variables, saved, xr.Variable(layout.dims, layout.spread(is_gone, False)))
    _warn_of_mixed_setups(variables)
    return variables


def _spread_score(name: str, runs: Sequence[NamedScore | None], layout: RunLayout) -> dict[str, xr.Variable]:
    """Return the variable of one score and those that come with it, given the score of each run."""
    known = [run for run in runs if run is not None]
    task = known[0].task
    metric = known[0].score.metric

    def spread(field: str, about: str) -> xr.Variable:
        values = [None if run is None else getattr(run.score, field) for run in runs]
        column = layout.spread([math.nan if value is None else float(value) for value in values], math.nan)
        return xr.Variable(layout.dims, column, {"units": "1", "long_name": about, TASK: task})

    score = spread("value", f"{metric} on {task}")
    score.attrs[METRIC] = metric
    if better := known[0].score.better:
        score.attrs["better"] = better
    if metric.startswith(COUNTED_METRICS):
        score.attrs[RESOLUTION] = 1 / max(run.setup.documents for run in known)

    setups = layout.spread(["" if run is None else run.setup.describe() for run in runs], "")
    about_setup = "version of the task, its examples and documents, and a digest of its prompts"
    return {
        name: score,
        name + STDERR: spread("stderr", f"standard error of {name} over the documents"),
        name + AT_CHANCE: spread("at_chance", f"1 if {name} is no better than chance"),
        name_variable(task, SETUP): xr.Variable(layout.dims, setups, {"long_name": about_setup, TASK: task}),
    }


def _fill_from_saved(variables: dict[str, xr.Variable], saved: xr.Dataset, is_gone: xr.Variable) -> None:
    for name in list_task_variables(saved):
        column = saved.variables[name]
        if set(column.dims) != set(is_gone.dims):
            continue
        empty = math.nan if column.dtype.kind == "f" else ""
        fresh = variables[name].values if name in variables else empty
        values = np.where(is_gone.values, column.transpose(*is_gone.dims).values, fresh)
        variables[name] = xr.Variable(is_gone.dims, values, column.attrs)


def _warn_of_mixed_setups(variables: Mapping[str, xr.Variable]) -> None:
    for name, column in variables.items():
        task = column.attrs[TASK]
        if name != name_variable(task, SETUP):
            continue
        setups = {text for text in column.values.ravel().tolist() if text and isinstance(text, str)}
        if len(setups) > 1:
            logger.warning("the scores on %s cannot be compared: %s", task, " against ".join(sorted(setups)))
