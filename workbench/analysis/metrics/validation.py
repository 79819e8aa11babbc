"""Validation loss over merges, tokens and time; the cost of reaching a loss, also compared over seeds."""

from __future__ import annotations

import logging
import math
from collections.abc import Mapping, Sequence
from itertools import combinations
from os import PathLike, fspath
from typing import Any, NamedTuple

import numpy as np
import xarray as xr

from workbench.algorithms.logged.entries import VALIDATION_PREFIX, LogChecker, get_entries, read_value
from workbench.analysis.interpolation import Reach, first_reach
from workbench.analysis.metrics.exchanges import bytes_at_merges, declined_rounds, has_payloads
from workbench.analysis.reach_costs import TokenCurve, read_costs
from workbench.analysis.statistics import UNKNOWN, in_pairs
from workbench.analysis.tables import (
    Array,
    RunLike,
    Tables,
    TableSource,
    accuracies,
    config_of,
    dataset,
    has_kept_weights,
    opened,
    or_none,
    tables_of,
    total_before,
    unit_of,
    yardstick,
)
from workbench.errors import ConfigError
from workbench.protocol.records import Kind
from workbench.tape.causality.rollbacks import is_undone
from workbench.tape.eval_digests import merges_judged_alike

logger = logging.getLogger(__name__)

AXES = ("tokens_processed", "tokens_merged", "time_s", "merges", "rounds", "bytes_sent")
"""Costs that a loss may be plotted against."""
MEANINGS = {
    "loss": "validation loss [nat]",
    "tokens_processed": "tokens processed before the newest merge in the evaluated weights",
    "tokens_merged": "tokens merged",
    "time_s": "from the start of training to the newest merge in the evaluated weights [s]",
    "merges": "merges in the evaluated weights",
    "rounds": "rounds opened until the newest of the merges",
    "bytes_sent": "what learners sent until the newest of the merges; to their peers under an emulated topology [B]",
}


def processed_at_merges(tables: Tables) -> Array:
    """Return the tokens in the steps recorded before each merge, for all learners together, (merge,)."""
    steps = tables["steps"]
    return total_before(tables["merges"]["event"], steps["event"], steps["tokens"])


def merges_done(tables: Tables) -> Array:
    """Return the number of merges in the weights after each row of /merges, (merge,).

    That is the number of the row from 1, unless a resume returned to a checkpoint: dropped merges keep their rows.
    """
    merges = tables["merges"]
    done = np.arange(1, len(merges["event"]) + 1)
    for rollback in tables.rollbacks:
        first = int(np.searchsorted(merges["event"], rollback.event))
        done[first:] = rollback.merges + np.arange(1, len(done) - first + 1)
    return done


def merges_behind(tables: Tables) -> Array:
    """Return the number of rows of /merges up to the weights of each evaluation, (eval,); 0 for the initial weights."""
    evals = tables["evals"]
    merges = tables["merges"]
    if not merges["epoch"].any():
        return np.clip(evals["merges"], 0, len(merges["event"]))
    done = merges_done(tables)
    pairs = zip(evals["merges"].tolist(), evals["event"].tolist(), strict=True)
    rows = [np.flatnonzero((done == count) & (merges["event"] <= event)) for count, event in pairs]
    return np.array([row[-1] + 1 if len(row) else 0 for row in rows], np.int64)


def merged_s(tables: Tables, behind: Array) -> Array:
    """Return the time of the newest merge in the weights, from the start of training [s]; 0 without merges.

    The evaluation itself ends later. That delay is no cost of the loss.
    """
    return np.asarray(np.r_[0.0, np.maximum(tables.since_began(tables.merged_ns), 0.0)][behind])


def evaluated_s(tables: Tables, behind: Array) -> Array:
    """Return the time of each evaluation's weights (eval,) [s]: `merged_s`, but for an import the time in its log.

    An imported evaluation names a replica, whose weights moved on with every step.
    """
    if (tables.events["peer"][tables.events_of(Kind.EVALUATED)[:1]] >= 0).any():
        return np.asarray(tables.since_began(tables["evals"]["time_ns"]))
    return merged_s(tables, behind)


def _sum_weightless_tokens(tables: Tables) -> Array:
    """Return the tokens of weight 0 before the first row of /merges and up to each, (merge + 1,).

    Fragments count by their share of the model, and merges that were rolled back do not count.
    """
    merges = tables["merges"]
    tokens = np.where(is_undone(merges["event"], tables.rollbacks), 0, tables.weightless_tokens)
    if not tokens.any():
        return np.zeros(len(tokens) + 1, np.int64)
    sizes = np.array(tables.sizes, float)
    totals = np.cumsum(tokens * sizes[merges["fragment"]]) // sizes.sum()  # rounded down, as the record's count is
    return np.asarray(np.r_[0, totals], np.int64)


def measured(tables: Tables) -> dict[str, Array]:
    """Return the evaluations of a run, which hold for all runs with the same weights.

    ``behind`` counts the rows of /merges up to the evaluated weights. Weights that were rolled back are left out.
    """
    evals = tables["evals"]
    behind = merges_behind(tables)
    tokens = evals["tokens"] - _sum_weightless_tokens(tables)[behind]  # an evaluation's record counts them as merged
    columns = {"loss": evals["loss"], "tokens_merged": tokens, "merges": evals["merges"], "behind": behind}
    is_kept = has_kept_weights(evals, tables)
    return {name: values[is_kept] for name, values in columns.items()}


def costs_at_merges(tables: Tables) -> dict[str, Array]:
    """Return the tokens processed, rounds opened and bytes sent up to each row of /merges, (merge,)."""
    opened = tables.events_of(Kind.ROUND_OPENED)
    merges = tables["merges"]["event"]
    _, first = np.unique(tables.events["round"][opened], return_index=True)
    return {
        "tokens_processed": processed_at_merges(tables),
        "rounds": total_before(merges, opened[first], np.ones(len(first), int)),
        "bytes_sent": bytes_at_merges(tables),
    }


def efficiency_of(tables: Tables, evaluations: dict[str, Array] | None = None) -> dict[str, Array]:
    """Return the validation loss [nat] against each of `AXES`: the run's own evaluations, or others that hold for it.

    `MEANINGS` says up to when costs count.
    """
    evaluations = evaluations or measured(tables)
    costs = costs_at_merges(tables)
    evaluations = evaluations | {name: np.r_[0, cost][evaluations["behind"]] for name, cost in costs.items()}
    evaluations["time_s"] = evaluated_s(tables, evaluations["behind"])
    return {name: evaluations[name] for name in ("loss", *AXES)}


def axis_at(tables: Tables, axis: str, time_s: Array) -> Array:
    """Return where times [s from the start of training] lie on one of `AXES`, interpolated between merges."""
    curve = efficiency_of(tables)
    done = merges_done(tables)
    if axis == "tokens_merged":  # only evaluations record it
        order = np.argsort(curve["merges"], kind="stable")
        at_merges = np.interp(done, np.r_[0, curve["merges"][order]], np.r_[0, curve[axis][order]])
    else:
        at_merges = {"merges": done, **costs_at_merges(tables)}[axis]
    merges_s = np.maximum.accumulate(merged_s(tables, np.arange(len(done) + 1)))
    return np.asarray(np.interp(time_s, merges_s, np.maximum.accumulate(np.r_[0, at_merges])))


def efficiencies_of(tapes: Sequence[xr.DataTree]) -> list[dict[str, Array]]:
    """Return the columns of `efficiency_of` for each run, with the evaluations that they share.

    So two runs that differ only in ``eval_every`` have the same curve. The costs remain each run's own.
    """
    tables = [tables_of(tape) for tape in tapes]
    own = [measured(each) for each in tables]
    pooled = list(own)
    for first, other in combinations(range(len(tapes)), 2):
        same = common_merges(tapes[first], tapes[other])
        for to, theirs in ((first, own[other]), (other, own[first])):
            discarded = 1 + np.flatnonzero(is_undone(tables[to]["merges"]["event"], tables[to].rollbacks))
            more = (theirs["behind"] <= same) & ~np.isin(theirs["behind"], np.r_[pooled[to]["behind"], discarded])
            if more.any():
                joined = {name: np.r_[values, theirs[name][more]] for name, values in pooled[to].items()}
                order = np.argsort(joined["merges"], kind="stable")
                pooled[to] = {name: values[order] for name, values in joined.items()}
    return [efficiency_of(each, evaluations) for each, evaluations in zip(tables, pooled, strict=True)]


def _tensors(tape: xr.DataTree) -> dict[str, Any]:
    """Return the manifest without the layers, which earlier releases did not store."""
    return {name: {**entry, "layer": None} for name, entry in tape.attrs.get("manifest", {}).items()}


def common_merges(run: xr.DataTree, other: xr.DataTree) -> int:
    """Return the number of merges up to which two runs have equal weights; 0 for the initial weights only.

    -1 means that not even these are equal, or that the validation sets differ.
    """
    start = run.attrs.get("initial_digest")
    measured_on = yardstick(run)
    if not start or start != other.attrs.get("initial_digest") or _tensors(run) != _tensors(other):
        return -1
    if measured_on is None or measured_on != yardstick(other):
        return -1
    mine, theirs = (tables_of(tape)["merges"] for tape in (run, other))
    length = min(len(mine["digest"]), len(theirs["digest"]))
    same = np.ones(length, bool)
    for name in ("digest", "fragment", "epoch"):
        same &= mine[name][:length] == theirs[name][:length]
    shared = length if same.all() else int(np.argmin(same))
    return merges_judged_alike(run, other, shared)


def curve_of(tables: Tables) -> dict[str, Array]:
    """Return the validation loss against merges, tokens and time, in order of evaluation.

    ``tokens`` are merged ones; see `MEANINGS` for the others.
    """
    columns = efficiency_of(tables)
    evals = tables["evals"]
    right = accuracies(evals, tables)[has_kept_weights(evals, tables)]
    return {
        "loss": columns["loss"],
        "merges": columns["merges"],
        "tokens": columns["tokens_merged"],
        **({"accuracy": right} if np.isfinite(right).any() else {}),
        "tokens_processed": columns["tokens_processed"],
        "time_s": columns["time_s"],
    }


REACHED = ("merges", "tokens", "tokens_processed", "time_s")


def reached(curve: Mapping[str, Array], losses: Sequence[float]) -> list[dict[str, Any]]:
    """Return the cost of first reaching each loss [nat] on a curve of `curve_of`.

    Each of `REACHED` is interpolated; ``brackets`` holds the costs at the evaluations before and after. None for a loss
    that was not reached.
    """
    rows = []
    for target in losses:
        reaches = {name: first_reach(curve["loss"], curve[name], target) for name in REACHED}
        costs = {name: or_none(reach) for name, reach in reaches.items()}
        rows.append({"loss": float(target), **costs, "brackets": {name: bracket(r) for name, r in reaches.items()}})
    return rows


def bracket(reach: Reach) -> list[float] | None:
    """Return both ends of the bracket, None for a loss that was not reached."""
    return None if math.isnan(reach) else [reach.after, reach.by]


def validation_curve(source: TableSource) -> xr.Dataset:
    """Return the validation loss against merges, tokens merged and processed, and time.

    A run is not evaluated if ``eval_every`` is 0, or its script has no ``evaluate``. The first ``eval_every`` merges
    get five evaluations, because the loss falls fastest there. Real processes make another one at once, as long as the
    loss falls by more than a tenth between two evaluations.

    While the evaluator is busy, up to 8 requests wait, with up to 256 MiB of copied weights. A request that has waited
    15 s gives way to a newer one, so an evaluator that is always too slow skips some. ``inspect`` lists the regular and
    final evaluations that were skipped (``validation.skipped`` with ``--json``), and ``workbench evaluate RUN``
    computes them afterwards.

    After a return to a checkpoint, evaluations start again from there. Curves, final losses and comparisons leave out
    the evaluations of the discarded weights, but ``tape["evals"]`` and the timeline keep them.
    """
    tables = tables_of(source)
    meanings = MEANINGS | {
        "accuracy": "validation accuracy [%]",
        "tokens": "tokens merged",
        "tokens_processed": "tokens processed before the newest of the merges",
        "ended_s": "end of the evaluation; NaN for one that was made after the run [s]",
    }
    evals = tables["evals"]
    is_recorded = tables.events["kind"][evals["event"]] == Kind.EVALUATED
    ended_s = np.where(is_recorded, tables.since_began(evals["time_ns"]), np.nan)[has_kept_weights(evals, tables)]
    return dataset("eval", curve_of(tables) | {"ended_s": ended_s}, meanings).assign_attrs(approximation_mark(source))


def approximation_mark(source: TableSource) -> dict[str, str]:
    """Return ``approximation`` with its cause if some loss is of weights that another environment recomputed."""
    if not isinstance(source, xr.DataTree):
        return {}
    marked = [row for row in source.attrs.get("evaluations", ()) if row.get("approximation")]
    measured_on = yardstick(source) if marked else None
    causes = [row["approximation"] for row in marked if measured_on and row["yardstick"] == measured_on.digest]
    return {"approximation": causes[-1]} if causes else {}


def skipped_evaluations(source: TableSource) -> list[int]:
    """Return the merges at which ``eval_every`` or the end asked for an evaluation that the run does not have.

    One that came late counts, if it came before the next was due. An open tape may still get those after its last.
    """
    tables = tables_of(source)
    every = tables.config.eval_every
    evaluated = np.sort(measured(tables)["merges"])
    if not every or not len(evaluated) or not has_payloads(source):
        return []
    merges = tables["merges"]["event"]
    rounds = np.sort(np.r_[merges, declined_rounds(tables)])  # the schedule counts both
    merges_by_round = np.r_[0, np.cumsum(np.isin(rounds[~is_undone(rounds, tables.rollbacks)], merges))]
    due = np.unique(np.r_[merges_by_round[::every], merges_by_round[-1]])
    skipped = due[np.diff(np.r_[np.searchsorted(evaluated, due), len(evaluated)]) == 0]
    is_closed = isinstance(source, xr.DataTree) and source.attrs.get("closed")
    return [merge for merge in skipped.tolist() if is_closed or merge < evaluated[-1]]


def efficiency(source: TableSource) -> xr.Dataset:
    """Return the validation loss against tokens processed, tokens merged, time, merges, rounds and bytes, by
    evaluation.
    """
    return dataset("eval", efficiency_of(tables_of(source)), MEANINGS).assign_attrs(approximation_mark(source))


def tokens_to(source: TableSource, loss: float, of: str = "tokens_processed") -> Reach:
    """Return the cost at which a run first reached a validation loss.

    The loss is known at evaluations only: it was reached after one and by the next.

    Parameters
    ----------
    source : tape or tables
        Omit it when you call this as a method of ``tape.wb``.
    loss : float
        Validation loss to reach [nats].
    of : str
        ``tokens_processed``, ``tokens_merged``, ``time_s`` [s], ``merges``, ``rounds`` or ``bytes_sent``.

    Returns
    -------
    Reach
        A number with its bracket, ``after`` and ``by``; between them the logarithm of the loss is interpolated.  NaN if
        the loss was not reached.

    Raises
    ------
    ConfigError
        For another ``of``.
    """
    check_axis(of)
    columns = efficiency_of(tables_of(source))
    return first_reach(columns["loss"], columns[of], loss)


def check_axis(of: str) -> None:
    if of not in AXES:
        raise ConfigError(f"{of!r} is not an axis for losses; allowed: {', '.join(AXES)}")


LADDER = (6.0, 5.0, 4.0, 3.5, 3.0, 2.75, 2.5, 2.25, *(tenth / 10 for tenth in range(20, 0, -1)))
"""Default losses to reach [nat], the same for every run, closer together at low losses."""
TENTHS = tuple(tenth / 10 for tenth in range(100, 0, -1))
"""Losses to reach if a run passed none of the ladder."""
ASKED_MAX = 10


def report(source: TableSource, *, losses: Sequence[float] = ()) -> dict[str, Any]:
    """Report the validation loss: its curve, and the cost of reaching some ``losses`` [nat].

    By default these are the lowest `ASKED_MAX` of `LADDER` that the run passed. ``first`` is the loss of the untrained
    model (None without that), ``accuracy`` that of the last weights [%], None of a model that tells no classes.
    ``time_s`` counts to the newest merge in the evaluated weights. ``yardstick`` is the validation set
    (`workbench.datasets.ValidationSet`), None if it is not known. ``skipped`` is of `skipped_evaluations`, and
    ``metrics`` of `read_last_metrics`.
    """
    tables = tables_of(source)
    measured_on = yardstick(source)
    curve = curve_of(tables)
    val_losses = curve["loss"].tolist()
    asked = list(losses) or _passed(LADDER, val_losses) or _passed(TENTHS, val_losses)
    return {
        "evaluations": len(val_losses),
        "skipped": skipped_evaluations(source),
        **approximation_mark(source),
        "unit": unit_of(source),
        "accuracy": curve["accuracy"].tolist()[-1] if "accuracy" in curve else None,
        "metrics": read_last_metrics(tables),
        "first": val_losses[0] if val_losses and curve["merges"][0] == 0 else None,
        "last": val_losses[-1] if val_losses else None,
        "best": min(val_losses, default=None),
        "curve": {name: values.tolist() for name, values in curve.items()},
        "reached": reached(curve, asked),
        "yardstick": None if measured_on is None else measured_on._asdict(),
    }


def read_last_metrics(tables: Tables) -> dict[str, float | None]:
    """Return the scalars that a custom loss or a script gave in the last evaluation, by their own names.

    One that is not finite is None. A script's ``accuracy`` is left out, since `accuracies` has it.
    """
    evals = tables["evals"]
    order = np.argsort(evals["merges"], kind="stable")
    events = evals["event"][order[has_kept_weights(evals, tables)[order]]]
    if not len(events):
        return {}

    detail = tables.details_of(Kind.EVALUATED).get(int(events[-1]), {})
    metrics = {}
    for entry in LogChecker().accept_entries(get_entries(detail)):
        value = read_value(entry)
        if isinstance(value, float):
            metrics[entry["name"].removeprefix(VALIDATION_PREFIX)] = value if math.isfinite(value) else None
    if "accuracy" in detail:
        metrics.pop("accuracy", None)
    return metrics


def _passed(ladder: Sequence[float], losses: Sequence[float]) -> list[float]:
    """Return the lowest of the ladder's losses between the first of a run and its best."""
    return [loss for loss in ladder if losses and min(losses) <= loss < losses[0]][-ASKED_MAX:]


class EfficiencyRatio(NamedTuple):
    """Ratio of the costs at which runs A and runs B reached a loss [nat].

    ``ratio`` is the geometric mean of A over that of B, with its interval of coverage ``level``; NaN if unknown.
    ``method`` is ``paired t`` (both groups have the same seeds), ``Welch t`` or ``none``, on logarithms. ``a`` and
    ``b`` hold the cost of each run with its bracket (``a[0].after``, ``a[0].by``). With any ``unreached_runs`` there is
    no ratio.

    ``least`` and ``most`` bound the ratio by the brackets: every run of A at the start of its bracket and every run of
    B at the end, and the reverse. More frequent evaluations narrow them.
    """

    ratio: float
    low: float
    high: float
    loss: float
    of: str
    method: str
    level: float
    a: tuple[Reach, ...]
    b: tuple[Reach, ...]
    unreached_runs: tuple[str, ...] = ()
    least: float = math.nan
    most: float = math.nan

    @property
    def unreached(self) -> tuple[int, int]:
        """Number of runs in each group that did not reach the loss. If there are any, the ratio is NaN."""
        return sum(map(math.isnan, self.a)), sum(map(math.isnan, self.b))

    def to_json(self) -> dict[str, Any]:
        """Return everything as plain data."""
        return {
            **self._asdict(),
            "n_a": len(self.a),
            "n_b": len(self.b),
            "unreached": list(self.unreached),
            "brackets_a": [[reach.after, reach.by] for reach in self.a],
            "brackets_b": [[reach.after, reach.by] for reach in self.b],
        }


def efficiency_ratio(
    runs_a: RunLike | Sequence[RunLike],
    runs_b: RunLike | Sequence[RunLike],
    loss: float,
    of: str = "tokens_processed",
    level: float = 0.95,
) -> EfficiencyRatio:
    """Compare the costs at which runs A and runs B reached a validation loss, over seeds.

    The result is the ratio of the geometric means, with a t-interval on the logarithms. Runs are paired if both groups
    have the same seeds, once each, and otherwise the interval is Welch's. There is no interval if a group has only one
    run. Runs share their evaluations for as long as their weights are the same.

    Parameters
    ----------
    runs_a, runs_b : run or sequence of runs
        Run folders or open tapes that differ in their seeds.
    loss : float
        Validation loss to reach [nats].
    of : str
        See `tokens_to`.
    level : float
        Coverage, between 0 and 1.

    Raises
    ------
    ConfigError
        One of the groups is empty, or ``of`` or ``level`` is invalid.

    Notes
    -----
    If any run never reaches the loss, the ratio is NaN. In the result, ``a`` and ``b`` are numbers as from
    ``tokens_to``, and ``least`` and ``most`` are the ratios that the brackets allow.

    The ratio is read from the curves as in `workbench.verdict`, and its interval includes the error of that. If a
    bracket spans more than 40 % of its cost, the ratio is NaN, and a warning says what to set.

    Examples
    --------
    >>> wb.efficiency_ratio(["runs/a-0", "runs/a-1"], ["runs/b-0", "runs/b-1"], loss=2.0)   # doctest: +SKIP
    """
    check_axis(of)
    if not 0 < level < 1:
        raise ConfigError(f"level = {level}; allowed: between 0 and 1, for example 0.95")
    given = [[runs] if isinstance(runs, str | PathLike | xr.DataTree) else runs for runs in (runs_a, runs_b)]
    sides = [[(_name(run), opened(run)) for run in runs] for runs in given]
    if not all(sides):
        raise ConfigError(f"{len(sides[0])} runs against {len(sides[1])}; each group needs at least one run")
    seeds = [[config_of(tape).seed for _, tape in side] for side in sides]
    paired = in_pairs(*seeds)
    if paired:
        sides = [sorted(side, key=lambda run: config_of(run[1]).seed) for side in sides]
    names, tapes = zip(*sides[0], *sides[1], strict=True)
    curves = [TokenCurve.of(columns, of) for columns in efficiencies_of(tapes)]
    reached = [first_reach(curve.loss, curve.tokens, loss) for curve in curves]
    a = tuple(reached[: len(sides[0])])
    b = tuple(reached[len(sides[0]) :])
    if any(map(math.isnan, reached)) or min(reached) <= 0:
        never = tuple(name for name, took in zip(names, reached, strict=True) if math.isnan(took))
        return EfficiencyRatio(math.nan, math.nan, math.nan, loss, of, "none", level, a, b, never)
    by_seed = [[curve] for curve in curves]
    costs = read_costs([by_seed[: len(a)], by_seed[len(a) :]], [loss], paired=paired)
    if costs.is_coarse.item() or not costs.is_reached_after(0).item():
        ratio = UNKNOWN
        advice = f"set a lower eval_every, or run workbench evaluate RUN --reach {loss:g}"
        logger.warning("no ratio, since the evaluations around this loss lie too far apart; %s", advice)
    else:
        ratio = costs.ratio(level)
    least = _possible(a, b)
    back = _possible(b, a)
    most = 1 / back if back else math.inf
    return EfficiencyRatio(ratio.middle, ratio.low, ratio.high, loss, of, ratio.method, level, a, b, (), least, most)


def _possible(a: Sequence[Reach], b: Sequence[Reach]) -> float:
    """Return the smallest ratio of geometric means that the brackets allow."""
    begins = [reach.after for reach in a]
    ends = [reach.by for reach in b]
    if min(begins) <= 0:
        return 0.0
    return math.exp(sum(map(math.log, begins)) / len(a) - sum(map(math.log, ends)) / len(b))


def _name(run: RunLike) -> str:
    return str(run.name) if isinstance(run, xr.DataTree) else fspath(run)
