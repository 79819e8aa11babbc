"""The effective sync interval: a learner's steps between two folds of one fragment (docs/analyse/metrics.md)."""

import numpy as np
import xarray as xr

from workbench.analysis.tables import Tables, TableSource, dataset, last_before, tables_of
from workbench.protocol.records import FIRST_LEARNER, Kind
from workbench.utils.array_type import Array

USUAL_MULTIPLES = (0.5, 1.5)
"""Effective sync intervals below or above these multiples of the configured one get a warning."""


def effective_period(source: TableSource, period: int | None = None) -> xr.Dataset:
    """Return the steps between two folds of one fragment; ``unusual`` marks those below 0.5 x or above 1.5 x H.

    Parameters
    ----------
    source : tape or tables
        Omit it when you call this as a method of ``tape.wb``.
    period : int, optional
        The sync interval H by which ``unusual`` is judged [steps]; by default that of the run.

    Returns
    -------
    xarray.Dataset
        Along ``fold``: the local ``steps`` since the learner's previous fold of that fragment, and ``unusual``, with
        the ``learner`` and the ``fragment``. docs/reference/tables.md lists all variables.
    """
    tables = tables_of(source)
    if period is None:
        period = tables.config.sync_interval
    return dataset("fold", measure_sync_intervals(tables, period), meanings={})


def measure_sync_intervals(tables: Tables, sync_interval: int) -> dict[str, Array]:
    """Return the steps that learners took between two folds of one fragment.

    The first fold of a fragment by a new process ends no interval. Nor does the first after a return to a checkpoint,
    which takes the step back.

    sync_interval: the configured sync interval H [steps]

    Returns
    -------
    dict of arrays, each (interval,)
        event, learner, fragment: of the fold that ends the interval
        steps: the learner's step at this fold minus that at the previous one
        unusual: whether ``steps`` lies outside `USUAL_MULTIPLES` of H
    """
    events = tables.events
    folds = tables.events_of(Kind.UPDATE_FOLDED)
    process = events["process"][folds]
    fragment = events["fragment"][folds]
    step = events["step"][folds]

    previous_fold = last_before(keys=[process, fragment], order=folds, wanted=[process, fragment], before=folds)
    had_fragment = events["base_version"][folds] >= 0
    rollbacks_before = np.searchsorted([rollback.event for rollback in tables.rollbacks], folds)
    is_same_branch = rollbacks_before == rollbacks_before[previous_fold]
    ends_interval = (previous_fold >= 0) & had_fragment & is_same_branch
    steps = step[ends_interval] - step[previous_fold[ends_interval]]

    steps_min, steps_max = compute_usual_range(sync_interval)
    return {
        "event": folds[ends_interval],
        "learner": process[ends_interval] - FIRST_LEARNER,
        "fragment": fragment[ends_interval],
        "steps": steps,
        "unusual": (steps < steps_min) | (steps > steps_max),
    }


def compute_usual_range(sync_interval: int) -> tuple[float, float]:
    """Return the shortest and the longest effective interval [steps] that get no warning, given the configured one."""
    multiple_min, multiple_max = USUAL_MULTIPLES
    return multiple_min * sync_interval, multiple_max * sync_interval
