"""`evaluate`: the validation loss of a recorded run at merges that were not evaluated while it ran."""

import logging
from collections.abc import Iterable, Sequence
from contextlib import closing
from dataclasses import dataclass
from functools import cached_property
from os import PathLike
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
import xarray as xr

from workbench.algorithms.merging import MergeInfo, MergeRow, MergeSettings
from workbench.algorithms.syncer_arithmetic import SyncerArithmetic
from workbench.analysis.coordinates import with_coordinates
from workbench.analysis.interpolation import first_reach
from workbench.analysis.metrics.evaluations import list_skipped_evaluations
from workbench.analysis.metrics.geometry import RECOMPUTED, against_m, by_merge, merge_coords
from workbench.analysis.metrics.geometry import geometry_of as recorded_geometry
from workbench.analysis.metrics.merge_costs import count_merges_in_weights
from workbench.analysis.metrics.validation import efficiency
from workbench.analysis.tables import (
    RunLike,
    config_of,
    on_validation_set,
    opened,
    read_validation_set,
    tables_of,
    variable,
)
from workbench.config import RunConfig
from workbench.datasets import ValidationSet, corpus_of, identify_validation_set
from workbench.errors import ConfigError
from workbench.replay.approximation import ApproximationCheck
from workbench.replay.environment import admit_parts, check_data, check_training, prepare_replay
from workbench.replay.exact import Replay, Replayed, open_with_programs, replay
from workbench.replay.execution import Progress
from workbench.tape import TapeError, open_tape
from workbench.tape.causality.rollbacks import is_undone
from workbench.tape.run_files import EvaluationRow, add_evaluations, folder_of
from workbench.training.programs import open_program
from workbench.training.tensors.initial_weights import initial_weights
from workbench.training.trainer import Program
from workbench.utils.array_type import Array
from workbench.utils.call_scope import call_scope
from workbench.utils.paths import local_path
from workbench.utils.progress import resolve_progress
from workbench.utils.scalars import takes_table_values

logger = logging.getLogger(__name__)


@call_scope()
@takes_table_values
def evaluate(
    run: str | PathLike[str],
    at: Iterable[int] | int | str = (),
    *,
    reach: Sequence[float] = (),
    like: str | PathLike[str] | None = None,
    progress: Progress | None = None,
    trust: Any = False,
) -> xr.Dataset:
    """Measure the validation loss of a recorded run at more merges.

    The weights are recomputed by exact replay. The losses are stored in ``evaluations.json`` in the run's folder, and
    shown wherever the run is read. The tape does not change.

    Parameters
    ----------
    run : path
        Folder of the run.
    at : int, iterable of int, or "all"
        Numbers of merges after which to measure, 0 for the initial weights; negative ones count from the end;
        ``"all"`` is every merge. By default, without ``reach``, those of the run's own evaluations, and those
        that it skipped.
    reach : sequence of float
        Losses [nat]. For each the first merge that reached it is found by bisection.
    like : path, optional
        Another run whose validation set is used, to make both comparable; by default the run's own set.
    progress : callable, optional
        Called as ``progress(done, total, note)`` during the replay.
    trust : bool, function or list of functions
        Allows the run's custom parts to be executed; see `workbench.replay`.

    Returns
    -------
    xarray.Dataset
        All evaluations of the run on that set, as in ``tape.wb.efficiency()``. If the weights were recomputed in
        another environment and differ slightly, the attribute ``approximation`` says so.

    Raises
    ------
    ConfigError
        There are no such merges, the corpus is not that of the run, or ``like`` was measured on another corpus.
    TapeError
        There is no tape of a training run, or its folder cannot be written.
    ReplayDiffers
        The replay differs from the run, in the run's own environment.

    Examples
    --------
    >>> wb.evaluate("runs/first", range(0, 50, 5), reach=[3.0])   # doctest: +SKIP
    """
    progress = resolve_progress(progress)
    folder = local_path(run)
    tape = open_tape(folder)
    check_training(tape, str(folder))
    if trust:  # else only a loss that is not stored yet needs the run's code
        admit_parts(tape, trust)
    done = count_merges_in_weights(tables_of(tape))
    total = int((~is_undone(tables_of(tape)["merges"]["event"], tables_of(tape).rollbacks)).sum())
    wanted = sorted({_numbered(merges, total) for merges in _asked(at, total)})
    if not wanted and not reach:
        recorded = [merges for merges in tape["evals"].dataset["merges"].values.tolist() if merges <= total]
        wanted = sorted({*recorded, *list_skipped_evaluations(tape)})
    config, measured_on = _measured_on(tape, None if like is None else open_tape(Path(like)))
    measure = _MergeEvaluator(folder, tape, config, measured_on, done, progress)
    with closing(measure):
        for merges in wanted:
            measure(merges)
        for loss in reach:
            _close_in(measure, loss, total)
    return with_coordinates(measure.evaluations(), tape)


def _asked(at: Any, total: int) -> Iterable[Any]:
    if isinstance(at, str) and at == "all":
        return range(total + 1)
    return at if np.iterable(at) and not isinstance(at, str) else [at]


def _numbered(merges: Any, total: int) -> int:
    if isinstance(merges, str) or not hasattr(merges, "__int__"):
        raise ConfigError(f"at = {merges!r:.60} is no number of merges; allowed: a number, a list of them, or 'all'")
    if isinstance(merges, bool) or not -total - 1 <= merges <= total or merges != int(merges):
        raise ConfigError(f"at {merges}: the run has {total} merges; allowed: 0 (the initial weights) to {total}")
    return int(merges) % (total + 1)


def _measured_on(tape: xr.DataTree, like: xr.DataTree | None) -> tuple[RunConfig, ValidationSet]:
    """Return configuration and identity of the validation set."""
    config = config_of(tape)
    if like is not None:
        wanted = read_validation_set(like)
        other_config = config_of(like)
        config = config.set(eval_batches=other_config.eval_batches, eval_batch=other_config.eval_batch)
        if wanted is None or identify_validation_set(config, tape.attrs["data_manifest"]) != wanted:
            raise ConfigError(
                f"{like.name} was measured on another validation text or context than {tape.name}; losses of the two "
                "cannot be compared"
            )
    return config, identify_validation_set(config, tape.attrs["data_manifest"])


@dataclass
class _MergeEvaluator:
    """Evaluator of a recorded run at any merge; it saves each result at once."""

    folder: Path
    run: xr.DataTree
    config: RunConfig
    measured_on: ValidationSet
    done: Array
    progress: Progress | None

    def evaluations(self) -> xr.Dataset:
        """Return all evaluations on the validation set."""
        return efficiency(on_validation_set(open_tape(self.folder), self.measured_on))

    @cached_property
    def losses(self) -> dict[int, float]:
        known = self.evaluations()
        return dict(zip(known["merges"].values.tolist(), known["loss"].values.tolist(), strict=True))

    @cached_property
    def _session(self) -> Replayed:
        return replay(self.run, progress=self.progress)

    @cached_property
    def _program(self) -> Program:
        corpus = corpus_of(self.config, self.folder)
        check_data(self.run, corpus)  # the initial weights are measured without a replay, which would check it
        return open_program(self.config, corpus, source=self.folder)

    def close(self) -> None:
        """End the copy of a script that has measured, if there is one."""
        if "_program" in vars(self):
            self._program.close()

    def __call__(self, merges: int) -> None:
        """Measure the weights after a number of merges, unless they were measured before."""
        if merges in self.losses:
            return
        prepare_replay(self.run)
        behind = int(np.flatnonzero(self.done == merges)[-1]) + 1 if merges else 0
        weights = self._session.judged_after(behind - 1) if merges else initial_weights(self.config, self.folder)
        scores = self._program.scores(weights)
        tokens = self._tokens(behind)
        mark = self._session.approximation if merges else ""
        row = EvaluationRow(behind, merges, tokens, scores.loss, self.measured_on.digest, scores.accuracy, mark)
        add_evaluations(self.folder, str(self.run.attrs["run_id"]), [row], self.measured_on._asdict())
        self.losses[merges] = scores.loss

    def _tokens(self, behind: int) -> int:
        """Return the tokens that the merges of the weights list, by fragment size; as in EVALUATED, with weight 0."""
        tables = tables_of(self.run)
        merges = tables["merges"]
        sizes = tables.sizes
        total = 0
        left = int(self.done[behind - 1]) if behind else 0
        for row in range(behind - 1, -1, -1):
            if self.done[row] == left:
                total += sizes[merges["fragment"][row]] * int(merges["tokens"][row])
                left -= 1
        return total // sum(sizes)


def _close_in(measure: _MergeEvaluator, loss: float, total: int) -> None:
    """Halve the bracket of a loss until it is one merge wide."""
    measure(0)
    measure(total)
    while True:
        merges = sorted(measure.losses)
        reached = first_reach(np.array([measure.losses[each] for each in merges]), np.array(merges), loss)
        if not reached.by - reached.after > 1:  # NaN where it was not reached
            return
        measure(int(reached.after + reached.by) // 2)


def to_json(curve: xr.Dataset) -> dict[str, Any]:
    marks = {name: text for name, text in curve.attrs.items() if name == "approximation"}
    return {str(name): column.values.tolist() for name, column in curve.variables.items()} | marks


BLOCK = 1 << 16
"""Elements of a fragment whose differences are in memory at once, as float64."""
CELLS_MAX = 1 << 28
"""Most numbers of the table of pairs, (merge, learner, learner)."""


class MergeGradients(NamedTuple):
    """Outer gradients of one merge: learners, their weights, and all inner products <v_i, v_j>."""

    learners: tuple[int, ...]
    weights: Array
    gram: Array
    ages: Array  # [versions]
    update_cosines: Array  # of each v to the outer step, Theta before less Theta after


@call_scope()
def geometry(run: RunLike, progress: Progress | None = None, trust: Any = False) -> xr.Dataset:
    """Recompute a run and measure the outer gradients of every merge against each other.

    The outer gradient of learner m is v_m = anchor - theta_m, and s = sum w v / sum w is their weighted mean. Two
    random directions in n dimensions have a cosine near 0 (± 1/sqrt(n)), so the mean of M such vectors has only
    1/sqrt(M) of their norm. That shrinkage is the reason for radial-directional averaging (arXiv 2604.21428).

    Parameters
    ----------
    run : path or xarray.DataTree
        A training run. It is replayed exactly, which takes about as long as its arithmetic.
    progress : callable, optional
        Called as ``progress(done, total, note)`` during the replay.
    trust : bool, function or list of functions
        Allows the run's custom parts to be executed; see `workbench.replay`.

    Returns
    -------
    xarray.Dataset
        ``pair_cosine`` (merge, learner, other), 1 on the diagonal; ``mean_cosine`` (merge), the mean over pairs;
        ``cosine_to_mean``, ``cosine_to_update``, ``norm``, ``age``, ``weight`` (merge, learner);
        ``mean_norm_ratio`` (merge): ||s|| / (sum w ||v|| / sum w);
        ``merged_norm`` (merge), as the tape has it; by number of contributors ``mean_cosine_of`` and
        ``mean_norm_ratio_of``.  Attribute ``source`` says that they are recomputed.

    Raises
    ------
    TapeError
        No tape of a training run, or too many learners and merges for one table.
    ConfigError
        The data is not that of the run, or a custom part is not trusted.
    ReplayDiffers
        The replay differs from the run, in the run's own environment.
    """
    progress = resolve_progress(progress)
    tape, config, text, programs = open_with_programs(opened(run), trust=trust, data=None)
    recorded = recorded_geometry(tables_of(tape))
    merges, learners = recorded["norm"].shape
    if merges * learners * learners > CELLS_MAX:
        raise TapeError(f"{merges} merges of {learners} learners have {merges * learners**2} pairs; up to {CELLS_MAX}")
    execution = Replay(config, open_program(config, text, source=folder_of(tape)), programs)
    gradients = _watched(execution, progress)
    attrs = {"source": RECOMPUTED}
    if approximation := ApproximationCheck(tape).check_and_describe(execution.findings):
        logger.warning("the geometry is %s", approximation)
        attrs["approximation"] = approximation
    pairs, columns = _measured(gradients, (merges, learners))
    data = by_merge(columns, _NAMES)
    data["pair_cosine"] = variable(("merge", "learner", "other"), pairs, "cosine between two outer gradients")
    data["merged_norm"] = variable("merge", recorded["merged_norm"], "norm of the merged outer gradient, recorded")
    coords = {**merge_coords(tape, recorded), "other": np.arange(learners)}
    result = against_m(xr.Dataset(data, coords, attrs), ("mean_cosine", "mean_norm_ratio"))
    return with_coordinates(result, tape)


def _watched(execution: Replay, progress: Progress | None) -> list[MergeGradients]:
    watched: Any = InstrumentedArithmetic(execution.syncer.arithmetic)
    execution.syncer.arithmetic = watched
    execution.run(progress=progress)
    return watched.seen


class InstrumentedArithmetic:
    """Syncer's arithmetic that measures every merge."""

    def __init__(self, arithmetic: SyncerArithmetic) -> None:
        self._arithmetic = arithmetic
        self.seen = list[MergeGradients]()

    def merge(self, p: int, new_version: int, rows: Sequence[MergeRow], settings: MergeSettings) -> MergeInfo:
        learners, values, weights, bases, _ = zip(*rows, strict=True)
        theta = self._arithmetic.theta(p)
        by_base = settings.anchor == "base"
        anchors = [
            self._arithmetic.origin(self._arithmetic.anchor(p, base) if by_base else self._arithmetic.params_for(p, m))
            for m, base in zip(learners, bases, strict=True)
        ]
        info = self._arithmetic.merge(p, new_version, rows, settings)
        self._arithmetic.commit(p, new_version)
        inner = gram([*anchors, theta], [*values, self._arithmetic.theta(p)])
        with np.errstate(invalid="ignore", divide="ignore"):
            cosines = np.clip(inner[-1, :-1] / np.sqrt(np.diag(inner)[:-1] * inner[-1, -1]), -1, 1)
        ages = new_version - 1 - np.array(bases)
        self.seen.append(MergeGradients(learners, np.array(weights, float), inner[:-1, :-1], ages, cosines))
        return info

    def __getattr__(self, name: str) -> Any:
        return getattr(self._arithmetic, name)


def gram(anchors: Sequence[np.ndarray] | Array, values: Sequence[np.ndarray] | Array) -> Array:
    """Return the inner products <v_i, v_j> of v = anchor - value, in float64, block by block."""
    products = np.zeros((len(values), len(values)))
    for start in range(0, len(values[0]), BLOCK):
        end = start + BLOCK
        v = np.stack(
            [np.subtract(a[start:end], x[start:end], dtype=np.float64) for a, x in zip(anchors, values, strict=True)]
        )
        products += v @ v.T
    return products


def _measured(seen: Sequence[MergeGradients], shape: tuple[int, int]) -> tuple[Array, dict[str, Array]]:
    merges, learners = shape
    pairs = np.full((merges, learners, learners), np.nan)
    columns = {name: np.full(merges if name.startswith("mean_") else shape, np.nan) for name in _NAMES}
    for row, (who, weights, inner, ages, update_cosines) in enumerate(seen):
        lengths = np.sqrt(np.diag(inner))
        share = weights / weights.sum()
        mine = (row, list(who))
        dots = inner @ share
        mean = float(np.sqrt(max(share @ dots, 0.0)))
        with np.errstate(invalid="ignore", divide="ignore"):
            cosine = np.clip(inner / np.outer(lengths, lengths), -1, 1)
            columns["cosine_to_mean"][mine] = np.clip(dots / (lengths * mean), -1, 1)
            columns["mean_norm_ratio"][row] = mean / (share @ lengths)
        columns["norm"][mine] = lengths
        columns["age"][mine] = ages
        columns["weight"][mine] = share
        columns["cosine_to_update"][mine] = update_cosines
        pairs[row][np.ix_(who, who)] = cosine
        if len(who) > 1:
            columns["mean_cosine"][row] = cosine[~np.eye(len(who), dtype=bool)].mean()
    return pairs, columns


_NAMES = {
    "norm": "norm of the contribution's outer gradient v",
    "cosine_to_mean": "cosine of v to the weighted mean of all",
    "cosine_to_update": "cosine of v to the outer step that its merge made",
    "age": "staleness: merges of the fragment since the base [versions]",
    "weight": "share of the weights of the merge",
    "mean_cosine": "mean cosine over the pairs of the merge",
    "mean_norm_ratio": "norm of the weighted mean over the weighted mean norm",
}
