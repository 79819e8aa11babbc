"""Task scores in comparisons: whether they compare, whether they beat chance, and their table for single runs."""

from collections.abc import Iterable, Iterator, Sequence
from typing import TypedDict

import numpy as np
import xarray as xr

from workbench.analysis.compare.side_tables import SideTables, read_texts
from workbench.analysis.run_sets.task_scores import (
    AT_CHANCE,
    SETUP,
    TASK,
    NamedScore,
    RunScores,
    is_task_score,
    name_variable,
)
from workbench.reporting.caveat import Caveat
from workbench.tape.task_score_file import TaskSetup
from workbench.utils.formatting import listed

RESCORE = "score all runs with one workbench evaluate --tasks"


class ComparedScore(TypedDict):
    """A run's score in a comparison.

    value, stderr, chance, at_chance, setup: as in `workbench.evaluate_tasks`; None for NaN
    difference: the value minus the first run's; None for the first run, if it has none, or with another setup
    is_comparable: whether its setup is that of the first run that has the score
    """

    value: float
    stderr: float | None
    chance: float | None
    at_chance: bool
    setup: str
    difference: float | None
    is_comparable: bool


class ComparedMetric(TypedDict):
    """A score of several runs. ``better`` is ``higher``, ``lower`` or None, and a run without the score has None."""

    better: str | None
    runs: list[ComparedScore | None]


def compare_scores(runs: Sequence[RunScores]) -> dict[str, ComparedMetric]:
    """Return each score that any of the runs has, by its name."""
    metrics = {}
    for name in sorted({name for run in runs for name in run}):
        first_scored = next(run[name] for run in runs if name in run)
        references = [None, *[runs[0].get(name)] * (len(runs) - 1)]
        scores = [
            _compare_score(run[name], reference, first_scored.setup) if name in run else None
            for run, reference in zip(runs, references, strict=True)
        ]
        metrics[name] = ComparedMetric(better=first_scored.score.better, runs=scores)
    return metrics


def _compare_score(named: NamedScore, reference: NamedScore | None, setup: TaskSetup) -> ComparedScore:
    is_comparable = named.setup == setup
    difference = None
    if reference is not None and is_comparable:
        difference = named.score.value - reference.score.value
    return ComparedScore(
        value=named.score.value,
        stderr=named.score.stderr,
        chance=named.score.chance,
        at_chance=named.score.at_chance,
        setup=named.setup.describe(),
        difference=difference,
        is_comparable=is_comparable,
    )


def describe_mixed_setups(tables: Iterable[xr.Dataset], variable: str) -> str | None:
    """Return the setups of the runs that have a task score, if there are several; None for any other variable."""
    setups: set[str] = set()
    for table in tables:
        if not is_task_score(table, variable):
            return None
        setup_variable = name_variable(table[variable].attrs[TASK], SETUP)
        if setup_variable in table:
            setups |= read_texts(table[[setup_variable]].where(table[variable].notnull(), ""), setup_variable)
    if len(setups) < 2:
        return None
    return " against ".join(sorted(setups))


def check_task_scores(sides: SideTables, variable: str) -> Iterator[Caveat]:
    """Yield the caveats of two or more sides' task scores: different setups, and scores no better than chance."""
    first_table = next(iter(sides.values()))
    if not is_task_score(first_table, variable):
        return
    task = first_table[variable].attrs[TASK]
    needed = (name_variable(task, SETUP), variable + AT_CHANCE)
    if missing := [name for name in needed if name not in first_table]:
        yield Caveat("missing_data", f"the Dataset lacks {listed(missing)}, by which {variable} is checked")
    if setups := describe_mixed_setups(sides.values(), variable):
        yield Caveat.from_clauses(
            "task_setups", f"the runs were scored on {task} in different ways ({setups})", RESCORE
        )
    if variable + AT_CHANCE in first_table:
        yield from _check_chance(sides, variable)


def _check_chance(sides: SideTables, variable: str) -> Iterator[Caveat]:
    names = []
    for name, table in sides.items():
        is_scored = table[variable].notnull()
        at_chance = int(np.sum(is_scored & (table[variable + AT_CHANCE] == 1)))
        scored = int(is_scored.sum())
        if at_chance:
            names.append(name if at_chance == scored else f"{name} ({at_chance} of {scored} runs)")
    if names:
        yield Caveat("at_chance", f"{variable} is no better than chance for {listed(names)}")
