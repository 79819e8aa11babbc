"""Merged work in the tables of a tape; `workbench.protocol.merged_work` reads the same from a record.

The tables repeat the records, so ``fate``, ``included`` and ``tokens`` count contributions of weight 0 as merged.
A contribution that the merge rule left out has entered the merge, and only its ``rule_weight`` of 0 tells it apart.
"""

from collections.abc import Mapping
from typing import Any

import numpy as np

from workbench.tape.schema import MERGED
from workbench.tape.slices.columns import NO_ROWS, Ints, SlicedTable
from workbench.tape.slices.tape import SlicedTape
from workbench.utils.array_type import Array


def has_entered_merge(contributions: Mapping[str, Array] | SlicedTable, rows: Any = slice(None)) -> Array:
    """Return which of some rows of /contributions have entered a merge; the weights of an import are NaN."""
    return np.asarray((contributions["fate"][rows] == MERGED) & (contributions["weight"][rows] != 0))


def find_weightless_rows(tape: SlicedTape, merges: Ints) -> Ints:
    """Return the rows of /contributions that have weight 0 in some rows of /merges."""
    if not len(merges):
        return NO_ROWS
    contributions = tape["contributions"]
    rows = tape.extent("merged").rows_between(int(merges.min()), int(merges.max()))
    rows = rows[contributions["weight"][rows] == 0]
    return np.asarray(rows[np.isin(contributions["merge"][rows], merges)])


def read_included(tape: SlicedTape, merges: Ints) -> Array:
    """Return whose contributions have entered some rows of /merges, (row, learner) bool."""
    distinct, places = np.unique(merges, return_inverse=True)
    included = tape["merges"]["included"][distinct] == 1
    rows = find_weightless_rows(tape, distinct)
    merge, learner = (tape["contributions"][name][rows] for name in ("merge", "learner"))
    included[np.searchsorted(distinct, merge), learner] = False
    return np.asarray(included[places])


def read_rule_weights(tape: SlicedTape, rows: Ints) -> Array:
    """Return the weights that the merge rule reported for some rows of /contributions; NaN where it reported none."""
    contributions = tape["contributions"]
    if "rule_weight" not in contributions.sources:  # a NetCDF export that is older than the column
        return np.full(len(rows), np.nan)
    return np.asarray(contributions["rule_weight"][rows])


def has_rule_weights(tape: SlicedTape) -> bool:
    """Return whether the merge rule has reported its weights in any merge."""
    contributions = tape["contributions"]
    if "rule_weight" not in contributions.sources:
        return False
    column = contributions["rule_weight"]
    return any(np.isfinite(column.part(number)).any() for number in range(contributions.slices))


def find_left_out_rows(tape: SlicedTape, merges: Ints) -> Ints:
    """Return the rows of /contributions that reached the rule in some rows of /merges, and that it left out."""
    if not len(merges):
        return NO_ROWS
    contributions = tape["contributions"]
    rows = tape.extent("merged").rows_between(int(merges.min()), int(merges.max()))
    rows = rows[read_rule_weights(tape, rows) == 0]
    is_left_out = np.isin(contributions["merge"][rows], merges) & has_entered_merge(contributions, rows)
    return np.asarray(rows[is_left_out])
