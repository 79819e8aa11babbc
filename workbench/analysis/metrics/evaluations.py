"""The evaluations of one run: which weights they are of, what they gave, and which are missing."""

import math
from typing import TypedDict

import numpy as np
import xarray as xr

from workbench.algorithms.logged.entries import VALIDATION_PREFIX, LogChecker, get_entries, read_value
from workbench.analysis.metrics.exchanges import declined_rounds, has_payloads
from workbench.analysis.metrics.merge_costs import count_merges_in_weights, find_merge_times_s
from workbench.analysis.tables import Tables, TableSource, has_kept_weights, read_validation_set, tables_of
from workbench.protocol.records import Kind
from workbench.tape.causality.rollbacks import is_undone
from workbench.utils.array_type import Array


class EvaluationColumns(TypedDict):
    """Evaluations as columns (eval,). They hold for every run with the same weights and validation set.

    loss: validation loss [nat]
    tokens_merged, merges: in the evaluated weights
    behind: position of these weights, which is the number of rows of /merges up to them
    """

    loss: Array
    tokens_merged: Array
    merges: Array
    behind: Array


class ApproximationMark(TypedDict, total=False):
    """Entry for a Dataset's attributes or a report that says why some losses are approximate; empty if none is."""

    approximation: str


def read_evaluations(tables: Tables) -> EvaluationColumns:
    """Return the evaluations of a run, without those of weights that a rollback has discarded."""
    evals = tables["evals"]
    positions = locate_evaluations(tables)
    # An evaluation's record counts work of weight 0 as merged, although it never entered the weights.
    tokens_merged = evals["tokens"] - _sum_weightless_tokens(tables)[positions]
    is_kept = has_kept_weights(evals, tables)
    return EvaluationColumns(
        loss=evals["loss"][is_kept],
        tokens_merged=tokens_merged[is_kept],
        merges=evals["merges"][is_kept],
        behind=positions[is_kept],
    )


def locate_evaluations(tables: Tables) -> Array:
    """Return the position of each evaluation's weights, (eval,): the number of rows of /merges up to them.

    It is 0 for the initial weights. After a rollback it exceeds the number of merges in the weights, because discarded
    merges keep their rows.
    """
    evals = tables["evals"]
    merge_events = tables["merges"]["event"]
    has_syncer_restarted = tables["merges"]["epoch"].any()
    if not has_syncer_restarted:
        return np.clip(evals["merges"], 0, len(merge_events))

    # Several rows may have the evaluation's number of merges. It saw the last one that existed by then.
    merge_counts = count_merges_in_weights(tables)
    positions = np.zeros(len(evals["event"]), np.int64)
    for index, (merge_count, event) in enumerate(zip(evals["merges"], evals["event"], strict=True)):
        matching_rows = np.flatnonzero((merge_counts == merge_count) & (merge_events <= event))
        if len(matching_rows):
            positions[index] = matching_rows[-1] + 1
    return positions


def _sum_weightless_tokens(tables: Tables) -> Array:
    """Return the running total of the tokens that merges gave weight 0, (merge + 1,); entry n covers n rows of /merges.

    A token is merged once for each fragment, so a merge counts by its fragment's share of the model::

        total[n] = floor(sum_{i < n} tokens[i] size[fragment[i]] / sum(size))

    It is rounded down as the recorded count of merged tokens is. Merges that were rolled back do not count.
    """
    merges = tables["merges"]
    is_discarded = is_undone(merges["event"], tables.rollbacks)
    tokens = np.where(is_discarded, 0, tables.weightless_tokens)
    if not tokens.any():
        return np.zeros(len(tokens) + 1, np.int64)

    sizes = np.array(tables.sizes, float)
    totals = np.cumsum(tokens * sizes[merges["fragment"]]) // sizes.sum()
    return np.asarray(np.r_[0, totals], np.int64)


def find_evaluation_times_s(tables: Tables, positions: Array) -> Array:
    """Return the time at which each evaluation's weights were made, from the start of training, (eval,) [s].

    That is the time of their newest merge. The evaluation itself ends later, but this delay is no cost of the loss.
    An imported evaluation is of a replica, whose weights moved on with every step, so it has the time in its log.

    positions: (eval,), numbers of rows of /merges up to the weights; unused for an import
    """
    evaluation_events = tables.events_of(Kind.EVALUATED)
    is_of_replica = len(evaluation_events) > 0 and tables.events["peer"][int(evaluation_events[0])] >= 0
    if is_of_replica:
        return np.asarray(tables.since_began(tables["evals"]["time_ns"]))
    return find_merge_times_s(tables, positions)


def list_skipped_evaluations(source: TableSource) -> list[int]:
    """Return the numbers of merges at which an evaluation was due that the run does not have.

    A late evaluation counts, if it came before the next was due. An open tape may still get those after its last, so
    they are not listed. Nothing is listed for a run without any evaluation, an import or a simulated cluster.
    """
    tables = tables_of(source)
    evaluated_merges = np.sort(read_evaluations(tables)["merges"])
    if not tables.config.eval_every or not len(evaluated_merges) or not has_payloads(source):
        return []

    due_merges = _list_due_merges(tables)
    evaluations_before = np.searchsorted(evaluated_merges, due_merges)
    evaluations_until_next = np.diff(evaluations_before, append=len(evaluated_merges))
    skipped_merges = due_merges[evaluations_until_next == 0]

    is_closed = isinstance(source, xr.DataTree) and source.attrs.get("closed")
    if not is_closed:
        skipped_merges = skipped_merges[skipped_merges < evaluated_merges[-1]]
    return skipped_merges.tolist()


def _list_due_merges(tables: Tables) -> Array:
    """Return the numbers of merges at which an evaluation was due, ascending.

    One is due at the start, after every ``eval_every`` rounds, and at the end. The schedule counts the rounds that
    merged and those that a trigger declined, unless they were rolled back.
    """
    merge_events = tables["merges"]["event"]
    round_events = np.sort(np.r_[merge_events, declined_rounds(tables)])
    kept_round_events = round_events[~is_undone(round_events, tables.rollbacks)]
    has_merged = np.isin(kept_round_events, merge_events)
    merges_by_round = np.r_[0, np.cumsum(has_merged)]

    regular_merges = merges_by_round[:: tables.config.eval_every]
    return np.unique(np.r_[regular_merges, merges_by_round[-1]])


def read_last_metrics(tables: Tables) -> dict[str, float | None]:
    """Return the scalars that a custom loss or a script gave in the last evaluation, by the names that it gave them.

    One that is not finite is None. A script's ``accuracy`` is left out, since reports have it beside the loss.
    """
    event = _find_last_evaluation(tables)
    if event is None:
        return {}

    detail = tables.details_of(Kind.EVALUATED).get(event, {})
    metrics: dict[str, float | None] = {}
    for entry in LogChecker().accept_entries(get_entries(detail)):
        value = read_value(entry)
        if not isinstance(value, float):
            continue
        name = entry["name"].removeprefix(VALIDATION_PREFIX)
        metrics[name] = value if math.isfinite(value) else None

    if "accuracy" in detail:
        metrics.pop("accuracy", None)
    return metrics


def _find_last_evaluation(tables: Tables) -> int | None:
    """Return the event of the last evaluation of the newest weights that no rollback discarded; None without any."""
    evals = tables["evals"]
    is_kept = has_kept_weights(evals, tables)
    kept_events = evals["event"][is_kept]
    if not len(kept_events):
        return None
    order = np.argsort(evals["merges"][is_kept], kind="stable")
    return int(kept_events[order[-1]])


def read_approximation_mark(source: TableSource) -> ApproximationMark:
    """Return ``{"approximation": cause}`` if some loss is of weights that another environment recomputed, else ``{}``.

    Only evaluations made after the run can be approximate. Of those on the tape's validation set, the last gives the
    cause.
    """
    if not isinstance(source, xr.DataTree):
        return {}
    approximate_rows = [row for row in source.attrs.get("evaluations", ()) if row.get("approximation")]
    if not approximate_rows:
        return {}
    validation_set = read_validation_set(source)
    if validation_set is None:
        return {}

    for row in reversed(approximate_rows):
        if row["yardstick"] == validation_set.digest:
            return ApproximationMark(approximation=row["approximation"])
    return {}
