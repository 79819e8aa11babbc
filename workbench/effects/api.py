"""`effect`: what a fault or a change cost, with an interval."""

from __future__ import annotations

import logging
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
import xarray as xr

from workbench.analysis.statistics import widened_level
from workbench.config.footprint import Work
from workbench.effects.arms import EffectJob
from workbench.effects.calibration import calibrated
from workbench.effects.comparison import PairedComparison, comparison_of, incidents_of, planner_of
from workbench.effects.equivalents import CALIBRATION_PAIRS
from workbench.effects.on_ray import train_on_ray
from workbench.effects.result import Effect
from workbench.effects.store import LEVEL, Pair
from workbench.effects.workers import PairTask, train_here, workload_of
from workbench.errors import ConfigError
from workbench.faults.kinds import Fault
from workbench.faults.scenario import FaultPlanLike
from workbench.replay.environment import check_room_for, process_setup_of
from workbench.replay.what_if.api import question_of
from workbench.replay.what_if.plan import AFTER_THE_END, Planner, WhatIfQuestion
from workbench.utils.call_scope import call_scope
from workbench.utils.formatting import plural
from workbench.utils.limits import SEEDS_MAX
from workbench.utils.progress import QUIET_S, ProgressCallback, reporting

logger = logging.getLogger(__name__)

EACH = "each"


@call_scope()
def effect(
    run: str | Path | xr.DataTree,
    changes: Mapping[str, Any] | None = None,
    /,
    *,
    pairs: int = 5,
    horizon: int | None = None,
    while_it_lasted: bool = False,
    from_round: int | None = None,
    without: Sequence[int | str] | int = (),
    moved: Mapping[int, float] | None = None,
    added: FaultPlanLike | Sequence[Fault] = (),
    on: str = "",
    progress: ProgressCallback | None = None,
    trust: Any = False,
    **values: Any,
) -> Effect:
    """Measure what a fault or a change of settings costs in loss, with a confidence interval.

    From the fork, each pair trains a changed and an unchanged arm in virtual time. Both have the same fresh data and
    random draws, which no other pair has. Pairs are kept in the run's folder, and serve until an input changes.
    Questions at one fork share their unchanged arms, which halves the training and changes no result.

    To express a difference as an equivalent in training, the run is calibrated once by arms that are planned a fifth
    shorter. This happens only if it adds at most half to the merges of the question.

    Parameters
    ----------
    run : path or xarray.DataTree
        Run folder or open tape. Of a live run, the tape so far is used.
    changes, **values, from_round, moved, added, trust
        As for `workbench.what_if`. Settings without ``from_round`` fork at the start of the run.
    without : str, or sequence of int or str
        Faults and live changes to leave out, as for `workbench.what_if`. ``"each"`` leaves out one at a time, and gives
        the result the dimension ``change``; its intervals are widened so that all hold together at 95 %.
    pairs : int
        Number of pairs. With 0 nothing is trained, and all stored pairs are returned.
    horizon : int, optional
        Merges after the fork; by default up to the end of the tape.
    while_it_lasted : bool
        Whether to stop at the end of the fault, or at the next intervention if that comes first, and to answer with the
        mean over all evaluations until then. The arms cover at least two sync intervals. By default the answer is the
        lasting cost, at the last evaluation.
    on : str
        ``"ray"`` trains on a Ray cluster; by default this machine trains as many arms at once as fit.
    progress : callable, optional
        Called with (pairs done, pairs in all) whenever a pair has been stored. A calibration adds two pairs.

    Returns
    -------
    Effect
        An `xarray.Dataset` with ``loss_difference`` (pair, merge), changed minus unchanged. Its method
        ``on(name)`` gives the effect on a logged value.

    Raises
    ------
    TapeError
        There is no tape, or it is an import.
    ConfigError
        The change is impossible, no merge follows its fork, or the run has no validation set.
    ReplayDiffers
        The run's past does not come out as recorded, and no other hardware explains that. The message names the step.
    KeyboardInterrupt
        On Ctrl-C. Finished pairs are kept.

    Notes
    -----
    An arm is evaluated every ``eval_every`` merges, but this interval is adjusted so that there are about 8 to 48
    evaluations. With shuffled data, the default for ``data.path``, each pair reads every learner's remaining batches in
    a different order. Random sampling, a custom loader, dropout and a training script get a different seed, and
    ``learner.batches`` uses a different order.

    Arms use the kind of device that the run had, and a script's copies the same number; busy devices can mean a wait.
    For a model of up to two million parameters, workers on a CPU are kept for five minutes, so that the next call from
    a notebook starts at once. ``pairs=0`` works while another process is adding pairs, but a run with custom code or a
    script needs ``trust=True`` even then.

    A timeline draws the summary and the band in ``finding.json``, which has the pairs and the level of the latest call.
    If an effect was measured with several horizons, the longest one with at least five pairs is shown. Effects are
    still drawn after a resume that continues from the last merge. After a return to a checkpoint, those that were
    measured before it are no longer drawn.

    Examples
    --------
    >>> wb.effect("runs/first", without="kill").sentence  # doctest: +SKIP
    >>> wb.effect("runs/first", grace="none", from_round=180)["loss_difference"].mean("pair")  # doctest: +SKIP
    """
    _check_arguments(pairs, horizon, while_it_lasted, on)
    planner = planner_of(run, trust)
    tape = planner.tape
    question = replace(question_of(tape, {**(changes or {}), **values}, from_round, without, moved, added), paired=True)
    is_each = EACH in question.without
    if is_each:
        rows = _each_row(planner, question, horizon, while_it_lasted)
    else:
        rows = [comparison_of(planner, question, horizon, while_it_lasted)]
    with reporting("pairs", progress, QUIET_S) as report:
        _train_missing(rows, pairs, on, report)
        asked = pairs * len(rows)

        def calibrate(shorter: PairedComparison) -> None:
            _train_missing([shorter], CALIBRATION_PAIRS, on, lambda done, total: report(asked + done, asked + total))

        rows = calibrated(planner, rows, pairs, calibrate)
    if pairs:
        for row in rows:
            row.store_finding(pairs)
    return _result(rows, pairs, is_each)


def _check_arguments(pairs: int, horizon: int | None, while_it_lasted: bool, on: str) -> None:
    if not isinstance(while_it_lasted, bool):
        raise ConfigError(f"while_it_lasted = {while_it_lasted!r:.60}; allowed: True or False", key="while_it_lasted")
    if not isinstance(pairs, int | np.integer) or not 0 <= pairs <= SEEDS_MAX:
        raise ConfigError(
            f"pairs = {pairs!r:.60}; allowed: 1 to {SEEDS_MAX}, or 0 to read the stored ones",
            code="out_of_range",
            key="pairs",
        )
    if horizon is not None and (not isinstance(horizon, int | np.integer) or horizon < 1):
        raise ConfigError(
            f"horizon = {horizon!r:.60} leaves nothing to compare; allowed: merges, from 1", key="horizon"
        )
    if on not in ("", "ray"):
        raise ConfigError(
            f"on = {on!r:.60} is not a place to train; allowed: 'ray', or nothing for this machine", key="on"
        )


def _each_row(
    planner: Planner, question: WhatIfQuestion, horizon: int | None, while_it_lasted: bool
) -> list[PairedComparison]:
    if question != WhatIfQuestion(without=(EACH,), paired=True):
        raise ConfigError(f"without = {EACH!r} leaves out one thing at a time; give no other change", code="conflict")
    rows: list[PairedComparison] = []
    for _, name, _ in sorted(incidents_of(planner.outline)):
        try:
            rows.append(comparison_of(planner, replace(question, without=(name,)), horizon, while_it_lasted))
        except ConfigError as error:
            if error.code != AFTER_THE_END:
                raise
            logger.warning("%s", error)
    if not rows:
        raise ConfigError("the tape has no fault and no live change before its last merge", code=AFTER_THE_END)
    return [row._replace(level=widened_level(LEVEL, len(rows))) for row in rows]


def _train_missing(rows: list[PairedComparison], pairs: int, on: str, report: ProgressCallback) -> None:
    missing = {row.job.ticket: row.missing(pairs, on) for row in rows}
    if not any(missing.values()):
        return
    parent = rows[0].plan.parent
    run = Path(rows[0].job.run)
    workload = workload_of(rows[0].plan)
    row_of = {row.job.ticket: row for row in rows}

    def list_tasks(batch: list[PairedComparison]) -> list[PairTask]:
        return [(row.job, number) for row in batch for number in missing[row.job.ticket]]

    def done() -> int:
        return sum(number < pairs for row in rows for number in row.pairs)

    def keep(job: EffectJob, number: int, pair: Pair) -> None:
        row_of[job.ticket].keep(number, pair)
        report(done(), pairs * len(rows))

    try:
        if on:
            checkpoints = {row.plan.checkpoint.number for row in rows if row.plan.checkpoint}
            train_on_ray(workload, run, checkpoints, list_tasks(rows), keep)
        else:
            check_room_for(parent.tape, Work.EFFECT)
            for batch in _split_by_sharing([row for row in rows if missing[row.job.ticket]]):
                sharing = [row.share_arms(missing[row.job.ticket]) for row in batch]
                row_of.update({row.job.ticket: row for row in sharing})
                train_here(workload, process_setup_of(parent.tape), list_tasks(sharing), keep)
    except KeyboardInterrupt:
        design = rows[0].job.design
        # By default the horizon of a live run grows, and other horizons have other pairs.
        again = "again" if parent.is_closed else f"with horizon = {design.last_merge - design.fork_merge}"
        finished = "all pairs finished" if rows[0].plan.question.calibrates else plural(done(), "finished pair")
        raise KeyboardInterrupt(f"interrupted with {finished}; ask {again} to go on") from None


def _split_by_sharing(rows: list[PairedComparison]) -> list[list[PairedComparison]]:
    """Return the first row of each fork, and then the others, which can share the arms of those."""
    first: list[PairedComparison] = []
    later: list[PairedComparison] = []
    for row in rows:
        shares_fork = any(other.plan.fork_ns == row.plan.fork_ns for other in first)
        (later if shares_fork else first).append(row)
    return [batch for batch in (first, later) if batch]


def _result(rows: list[PairedComparison], pairs: int, is_each: bool) -> Effect:
    effects = [row.effect(pairs) for row in rows]
    if not is_each:
        return effects[0]
    dataset = xr.concat(effects, "change", "all", "all", compat="equals", join="outer", fill_value={"outcome": ""})
    attrs = {name: text for effect in effects for name, text in effect.attrs.items()}
    return Effect(dataset.data_vars, dataset.coords, attrs)
