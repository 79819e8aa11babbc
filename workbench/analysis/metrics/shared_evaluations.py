"""Evaluations that runs share for as long as their weights are equal, as a what-if and its parent do up to the fork."""

from collections.abc import Sequence
from itertools import combinations

import numpy as np
import xarray as xr

from workbench.analysis.metrics.evaluations import EvaluationColumns, read_evaluations
from workbench.analysis.metrics.loss_curves import read_loss_and_costs
from workbench.analysis.tables import Tables, read_validation_set, tables_of
from workbench.tape.causality.rollbacks import is_undone
from workbench.tape.eval_digests import merges_judged_alike
from workbench.utils.array_type import Array

NOTHING_IN_COMMON = -1
"""Result of `count_common_merges` for runs that cannot even share the evaluation of their initial weights."""


def read_shared_curves(tapes: Sequence[xr.DataTree]) -> list[dict[str, Array]]:
    """Return each run's validation loss against its costs, with the other runs' evaluations of the same weights.

    So two runs that differ only in ``eval_every`` have the same curve. The costs remain each run's own. The columns
    are those of `read_loss_and_costs`.
    """
    tables = [tables_of(tape) for tape in tapes]
    recorded = [read_evaluations(run_tables) for run_tables in tables]
    pooled = list(recorded)
    for first, second in combinations(range(len(tapes)), 2):
        shared_merges = count_common_merges(tapes[first], tapes[second])
        pooled[first] = _borrow_evaluations(tables[first], pooled[first], recorded[second], shared_merges)
        pooled[second] = _borrow_evaluations(tables[second], pooled[second], recorded[first], shared_merges)
    return [
        read_loss_and_costs(run_tables, evaluations) for run_tables, evaluations in zip(tables, pooled, strict=True)
    ]


def _borrow_evaluations(
    tables: Tables, evaluations: EvaluationColumns, offered: EvaluationColumns, shared_merges: int
) -> EvaluationColumns:
    """Return a run's evaluations, completed by another run's of the same weights. Additions are sorted in by merges.

    tables, evaluations: of the run that borrows
    offered: evaluations of the other run
    shared_merges: number of rows of /merges up to which both have equal weights
    """
    offered_positions = offered["behind"]  # rows of /merges up to the evaluated weights
    discarded_rows = np.flatnonzero(is_undone(tables["merges"]["event"], tables.rollbacks))
    is_shared = offered_positions <= shared_merges
    is_missing = ~np.isin(offered_positions, evaluations["behind"])
    is_kept = ~np.isin(offered_positions, discarded_rows + 1)
    is_borrowed = is_shared & is_missing & is_kept
    if not is_borrowed.any():
        return evaluations

    loss = np.r_[evaluations["loss"], offered["loss"][is_borrowed]]
    tokens = np.r_[evaluations["tokens_merged"], offered["tokens_merged"][is_borrowed]]
    merges = np.r_[evaluations["merges"], offered["merges"][is_borrowed]]
    positions = np.r_[evaluations["behind"], offered_positions[is_borrowed]]
    order = np.argsort(merges, kind="stable")
    return EvaluationColumns(
        loss=loss[order], tokens_merged=tokens[order], merges=merges[order], behind=positions[order]
    )


def count_common_merges(run: xr.DataTree, other: xr.DataTree) -> int:
    """Return the number of rows of /merges up to which an evaluation of one run also holds for the other.

    That needs the same validation set, and weights with equal digests. The result is 0 if only the initial weights
    are equal. It is `NOTHING_IN_COMMON`, -1, if these or the validation sets differ or are unknown.
    """
    if not _have_equal_initial_weights(run, other):
        return NOTHING_IN_COMMON
    validation_set = read_validation_set(run)
    if validation_set is None or validation_set != read_validation_set(other):
        return NOTHING_IN_COMMON

    equal_merges = _count_equal_merges(tables_of(run), tables_of(other))
    # An outer optimiser may have other params evaluated than the weights, so these must be equal too.
    return merges_judged_alike(run, other, equal_merges)


def _have_equal_initial_weights(run: xr.DataTree, other: xr.DataTree) -> bool:
    """Return whether two runs began with the same values in the same tensors; False if a digest is missing."""
    digest = run.attrs.get("initial_digest")
    if not digest or digest != other.attrs.get("initial_digest"):
        return False
    return _read_tensor_layout(run) == _read_tensor_layout(other)


def _read_tensor_layout(tape: xr.DataTree) -> dict[str, dict[str, object]]:
    """Return each tensor's entry in the manifest, with a blank ``layer`` because earlier releases did not store it."""
    manifest = tape.attrs.get("manifest", {})
    return {tensor: {**entry, "layer": None} for tensor, entry in manifest.items()}


def _count_equal_merges(tables: Tables, other_tables: Tables) -> int:
    """Return the number of leading rows of /merges with the same digest, fragment and syncer's epoch in two runs."""
    merges = tables["merges"]
    other_merges = other_tables["merges"]
    row_count = min(len(merges["digest"]), len(other_merges["digest"]))
    differs = np.zeros(row_count, bool)
    for column in ("digest", "fragment", "epoch"):
        differs |= merges[column][:row_count] != other_merges[column][:row_count]

    differing_rows = np.flatnonzero(differs)
    if not len(differing_rows):
        return row_count
    return int(differing_rows[0])
