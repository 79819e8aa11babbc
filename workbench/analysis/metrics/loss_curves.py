"""The validation loss of one run against its costs, as plain columns."""

import numpy as np

from workbench.analysis.metrics.evaluations import EvaluationColumns, find_evaluation_times_s, read_evaluations
from workbench.analysis.metrics.merge_costs import count_costs_at_merges, count_merges_in_weights, find_merge_times_s
from workbench.analysis.tables import Tables, accuracies, has_kept_weights
from workbench.errors import ConfigError
from workbench.utils.array_type import Array

AXES = ("tokens_processed", "tokens_merged", "time_s", "merges", "rounds", "bytes_sent", "bytes_total")
"""Costs that a loss may be plotted against."""
MEANINGS = {
    "loss": "validation loss [nat]",
    "tokens_processed": "tokens processed before the newest merge in the evaluated weights",
    "tokens_merged": "tokens merged",
    "time_s": "from the start of training to the newest merge in the evaluated weights [s]",
    "merges": "merges in the evaluated weights",
    "rounds": "rounds opened until the newest of the merges",
    "bytes_sent": "what learners sent until the newest of the merges; to their peers unless it is a star [B]",
    "bytes_total": "the same with what the syncer of a star sent back, by which methods compare [B]",
}


def check_axis(of: str) -> None:
    """Raise `ConfigError` unless ``of`` names a cost that a loss may be plotted against."""
    if of not in AXES:
        raise ConfigError(f"{of!r} is not an axis for losses; allowed: {', '.join(AXES)}")


def read_loss_and_costs(tables: Tables, evaluations: EvaluationColumns | None = None) -> dict[str, Array]:
    """Return the validation ``loss`` [nat] and what the run had spent for it on each of `AXES`, all (eval,).

    Costs count up to the newest merge in the evaluated weights, so they do not depend on the evaluator's speed.
    The exception is an imported evaluation of a replica, which has the time in its log.

    evaluations: of this run's weights, whichever run made them; by default those on its tape
    """
    if evaluations is None:
        evaluations = read_evaluations(tables)
    positions = evaluations["behind"]  # rows of /merges up to the weights; the initial ones have 0, and cost nothing
    costs_by_position = {axis: np.r_[0, costs] for axis, costs in count_costs_at_merges(tables).items()}
    return {
        "loss": evaluations["loss"],
        "tokens_processed": costs_by_position["tokens_processed"][positions],
        "tokens_merged": evaluations["tokens_merged"],
        "time_s": find_evaluation_times_s(tables, positions),
        "merges": evaluations["merges"],
        "rounds": costs_by_position["rounds"][positions],
        "bytes_sent": costs_by_position["bytes_sent"][positions],
        "bytes_total": costs_by_position["bytes_total"][positions],
    }


def read_validation_curve(tables: Tables) -> dict[str, Array]:
    """Return the validation loss [nat] against merges, tokens and time, as columns (eval,) in order of evaluation.

    ``tokens`` are the merged ones. The column ``accuracy`` [%] exists only if some evaluation has one.
    """
    columns = read_loss_and_costs(tables)
    evals = tables["evals"]
    accuracy = accuracies(evals, tables)[has_kept_weights(evals, tables)]
    curve = {
        "loss": columns["loss"],
        "merges": columns["merges"],
        "tokens": columns["tokens_merged"],
        "accuracy": accuracy,
        "tokens_processed": columns["tokens_processed"],
        "time_s": columns["time_s"],
    }
    if not np.isfinite(accuracy).any():
        del curve["accuracy"]
    return curve


def interpolate_cost(tables: Tables, axis: str, time_s: Array) -> Array:
    """Return what a run had spent at some times, (time,), such as those of the faults to mark on a loss curve.

    The cost is taken to be linear in time between merges, and constant after the last. It never falls: after a
    rollback it stays level until the run has caught up.

    axis: one of `AXES` other than ``time_s``
    time_s: (time,), from the start of training
    """
    if axis == "merges":
        costs = count_merges_in_weights(tables)
    elif axis == "tokens_merged":
        costs = _interpolate_merged_tokens(tables)
    else:
        costs = count_costs_at_merges(tables)[axis]

    positions = np.arange(len(costs) + 1)  # the initial weights, and those after each merge
    rising_times_s = np.maximum.accumulate(find_merge_times_s(tables, positions))
    rising_costs = np.maximum.accumulate(np.r_[0, costs])
    return np.asarray(np.interp(time_s, rising_times_s, rising_costs))


def _interpolate_merged_tokens(tables: Tables) -> Array:
    """Estimate the tokens in the weights after each merge, (merge,).

    Only evaluations record this total. It is taken to be linear in the merges between two, and constant after the last.
    """
    evaluations = read_evaluations(tables)
    order = np.argsort(evaluations["merges"], kind="stable")
    evaluated_merges = np.r_[0, evaluations["merges"][order]]
    evaluated_tokens = np.r_[0, evaluations["tokens_merged"][order]]
    return np.asarray(np.interp(count_merges_in_weights(tables), evaluated_merges, evaluated_tokens))
