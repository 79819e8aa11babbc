"""The table of merges by learners: who was in each merge, why the others were not, and what became of their tokens."""

from collections.abc import Callable
from functools import cached_property, partial
from typing import Any

import numpy as np
import xarray as xr

from workbench.analysis.merge_reasons import EARLY_PULL, explain_absences, find_early_pulls, list_members
from workbench.analysis.merge_round import merge_round
from workbench.analysis.metrics.contribution_staleness import measure_contributions
from workbench.analysis.metrics.ledger import by_learner, ledger_of
from workbench.analysis.tables import last_before, tables_of, variable
from workbench.tape.labelled import with_row_selection
from workbench.tape.lazy_variables import lazy_variable
from workbench.tape.ledger.by_merge import FATES, spread_over_merges
from workbench.tape.row_numbers import number_rows
from workbench.tape.schema import CONTRIBUTIONS, MERGED, OPEN
from workbench.tape.slices.merged_work import read_included
from workbench.utils.array_type import Array

RECORDED = (
    "weight",
    "c_steps",
    "c_tokens",
    "base_version",
    "step",
    "norm",
    "cosine",
    "captured_ns",
    "arrival_ns",
    "rule_weight",
)
"""Columns of /contributions that the table repeats."""
EAGER_CELLS = 4096
"""Size up to which the whole table is computed at once. An absence takes about a millisecond to explain."""

INCLUDED = "included"
PULLED_EARLY = "pulled_early"
LEFT_OUT_BY_RULE = "left_out_by_rule"
NOT_IN_RUN = "not_in_run"
_STANDINGS = {
    INCLUDED: "",
    PULLED_EARLY: f"it was {EARLY_PULL}",
    LEFT_OUT_BY_RULE: "it arrived in time, but the merge rule left it out",
    NOT_IN_RUN: "it had not been added yet, or had been removed",
}
"""The ``reason`` and the ``why`` of a learner that has not missed a merge."""


def merge_learner(tape: xr.DataTree) -> xr.Dataset:
    """Return the table of merges by learners: inclusion, reasons, lateness, staleness, weights and tokens by fate.

    Returns
    -------
    xarray.Dataset
        Along (merge, learner):

        - ``included`` and ``missed``. A learner that is not in the run is neither, and work of weight 0 is both.
        - ``reason``, a word to count or group by, and ``why``, a sentence. For an absence they are those of `why`.
          Otherwise ``reason`` is ``included``, ``pulled_early``, ``left_out_by_rule`` or ``not_in_run``.
        - ``late_s``, by how much it missed the merge, and ``lag_s``, from its capture to the merge [s].
        - ``staleness`` of merged work, and ``staleness_all``, which also has work that was dropped [versions].
        - ``weight`` as recorded, ``weight_share`` with sum 1, and the ``rule_weight`` that the merge rule reported.
        - ``tokens_merged``, ``tokens_overwritten``, ``tokens_not_merged``, ``tokens_blended``, ``tokens_lost``,
          ``tokens_rolled_back``, ``tokens_local`` and their sum ``tokens_total``. They add up to the summary's.
        - ``c_steps``, ``c_tokens``, ``base_version``, ``step``, ``norm``, ``cosine``, ``captured_ns``, ``arrival_ns``
          of its contribution; NaN (floats) or -1 (whole numbers) without one.

        Along ``learner``: ``merged_share``, the share of its own tokens that were merged in the whole run. A selection
        of merges does not change it. For its part of all merged tokens, sum ``tokens_merged`` over ``merge``.
        An imported tape has no variables that its logs cannot support.

    Notes
    -----
    A token counts with its final fate, at one merge of each fragment, and by the fragment's share of the model. That is
    the merge that took it, or whose update replaced it. A lost token counts at the next merge, one that was rolled back
    at the last merge before the resume, and a local one at the last merge of the tape.

    For a long run, reasons and tokens are computed when they are looked at, so select first.

    Examples
    --------
    >>> from importlib.resources import files
    >>> import workbench as wb
    >>> tape = wb.open_tape(files("workbench") / "examples/demo-tape")
    >>> table = tape.wb.merge_learner()
    >>> table["missed"].sum("merge").values.tolist()
    [7, 26, 5, 9]
    >>> table["reason"].sel(merge=60).values.tolist()
    ['included', 'down', 'included', 'included']
    """
    table = make_lazy_table(tape)
    is_small = table.sizes["merge"] * table.sizes["learner"] <= EAGER_CELLS
    for name, column in table.variables.items():
        if is_small or name in ("included", *RECORDED, *table.coords):
            column.load()
    return table


def make_lazy_table(tape: xr.DataTree) -> xr.Dataset:
    """Return `merge_learner` with no variable computed yet."""
    cells = _Cells(tape)
    unsupported = tape.wb.unsupported
    sizes = {"merge": cells.shape[0], "learner": cells.shape[1]}

    def by_cell(dtype: Any, compute: Callable[[Array, Array], Array], meaning: str) -> xr.Variable:
        return lazy_variable(sizes, dtype, compute, variable((), None, meaning)[2])

    def whole(dtype: Any, compute: Callable[[], Array], meaning: str) -> xr.Variable:
        return by_cell(dtype, lambda merges, learners: compute()[np.ix_(merges, learners)], meaning)

    data = {"included": whole(bool, cells.read_listed, "whether the learner's contribution is in the merge")}
    if "why" not in unsupported:
        data |= {
            "missed": by_cell(bool, cells.find_missed, "whether it was in the run, and no work of it was merged"),
            "reason": by_cell(object, partial(cells.explain, "reason"), "why it is in the merge or not, as a word"),
            "why": by_cell(object, partial(cells.explain, "why"), "the same as a sentence; empty if simply included"),
            "late_s": by_cell(float, partial(cells.explain, "late_s"), "time by which it missed the merge [s]"),
        }
    if "staleness" not in unsupported:
        data |= {
            "lag_s": whole(float, partial(cells.measure, "lag"), "time from its capture to the merge [s]"),
            "staleness": whole(float, partial(cells.measure, "versions"), "staleness if merged [versions]"),
            "staleness_all": whole(float, cells.measure_all_staleness, "staleness, merged or dropped [versions]"),
        }
    data["weight_share"] = whole(float, cells.share_weights, "share of the total weight in the merge")
    if "ledger" not in unsupported:
        for fate in (*FATES, "total"):
            data[f"tokens_{fate}"] = whole(float, partial(cells.count_tokens, fate), f"tokens_{fate}")
        attrs = variable((), None, "share of the learner's tokens that were merged in the whole run")[2]
        data["merged_share"] = lazy_variable({"learner": sizes["learner"]}, float, cells.share_merged, attrs)

    stored = tape["contributions"].variables
    for name in RECORDED:
        if name in stored:  # a NetCDF export may be older than a column
            data[name] = whole(stored[name].dtype, partial(cells.read_column, name), name)
            long_name = CONTRIBUTIONS.variable(name).long_name  # older tapes store a wrong one for the cosine
            data[name].attrs = stored[name].attrs | {"long_name": long_name}

    merges = tape["merges"].variables
    coords: dict[str, Any] = {name: ("merge", merges[name].values) for name in ("round", "fragment", "version")}
    coords |= {name: merges[name] for name in ("time_s", "tokens_processed") if name in merges}
    learners = np.arange(sizes["learner"])
    coords |= {"learner": learners, "label": ("learner", [f"L{learner}" for learner in learners])}
    return with_row_selection(xr.Dataset(data, coords).assign_coords(number_rows("merge", sizes["merge"])))


class _Cells:
    """Computes the variables of the table, each (merge, learner), and keeps what several of them need."""

    def __init__(self, tape: xr.DataTree) -> None:
        self._tape = tape
        self._tables = tables_of(tape)
        merges = tape["merges"].sizes
        self.shape = (merges["merge"], max(len(tape.wb.learners), merges["learner"]))
        self._absences: dict[tuple[int, int], dict[str, Any]] = {}

    @cached_property
    def _listed_rows(self) -> Array:
        """Rows of /contributions that a merge lists."""
        return np.flatnonzero(self._tables["contributions"]["merge"] >= 0)

    def _spread(self, values: Array, fill: Any) -> Array:
        """Return values of the `_listed_rows` at their merges and learners."""
        contributions = self._tables["contributions"]
        dense = np.full(self.shape, fill, values.dtype)
        dense[contributions["merge"][self._listed_rows], contributions["learner"][self._listed_rows]] = values
        return dense

    def _widen(self, by_learner: Array) -> Array:
        return np.pad(by_learner, ((0, 0), (0, self.shape[1] - by_learner.shape[1])))

    def read_listed(self) -> Array:
        return self._widen(self._tables["merges"]["included"].astype(bool))

    def read_column(self, name: str) -> Array:
        column = self._tables["contributions"][name]
        return self._spread(column[self._listed_rows], np.nan if column.dtype.kind == "f" else -1)

    def share_weights(self) -> Array:
        weights = self.read_column("weight")
        total = np.nansum(weights, axis=1, keepdims=True)
        return weights / np.where(total == 0, 1.0, total)

    def measure(self, metric: str) -> Array:
        return self._spread(measure_contributions(self._tables)[metric][self._listed_rows], np.nan)

    def measure_all_staleness(self) -> Array:
        """Return the staleness of the work in a merge, or else of the work that was dropped from its round."""
        contributions = self._tables["contributions"]
        merges = self._tables["merges"]
        dropped = np.flatnonzero(~np.isin(contributions["fate"], (MERGED, OPEN)))
        keys = ("epoch", "round", "fragment")
        rows = last_before(
            keys=[merges[key] for key in keys],
            order=np.arange(self.shape[0]),
            wanted=[contributions[key][dropped] for key in keys],
            before=np.full(len(dropped), self.shape[0]),
        )
        dropped, rows = dropped[rows >= 0], rows[rows >= 0]
        staleness = np.full(self.shape, np.nan)
        measured = measure_contributions(self._tables)["staleness_all"]
        staleness[rows, contributions["learner"][dropped]] = measured[dropped]
        return np.where(self.read_listed(), self.measure("staleness_all"), staleness)

    @cached_property
    def _tokens(self) -> dict[str, Array]:
        return spread_over_merges(self._tables.sliced, self.shape[1], self._tables.sizes)

    def count_tokens(self, fate: str) -> Array:
        return np.sum(list(self._tokens.values()), axis=0) if fate == "total" else self._tokens[fate]

    def share_merged(self, learners: Array) -> Array:
        shares = {row["learner"]: row["merged_share"] for row in by_learner(ledger_of(self._tables))}
        return np.array([shares.get(learner) for learner in learners.tolist()], float)  # None becomes NaN

    @cached_property
    def _has_entered(self) -> Array:
        return self._widen(read_included(self._tables.sliced, np.arange(self.shape[0])))

    @cached_property
    def _standings(self) -> Array:
        """The ``reason`` of each cell, unless the learner has missed the merge."""
        standings = np.full(self.shape, NOT_IN_RUN, object)
        standings[self._has_entered] = INCLUDED
        is_early = self._spread(find_early_pulls(self._tape, self._listed_rows), False)
        standings[self._has_entered & is_early] = PULLED_EARLY
        if "rule_weight" in self._tape["contributions"].variables:
            standings[self._has_entered & (self.read_column("rule_weight") == 0)] = LEFT_OUT_BY_RULE
        return standings

    def find_missed(self, merges: Array, learners: Array) -> Array:
        missed = ~self._has_entered[np.ix_(merges, learners)]
        is_listed = self.read_listed()
        for row in np.flatnonzero(missed.any(axis=1)):
            event = int(self._tables["merges"]["event"][merges[row]])
            members = list_members(self._tape, event, among=learners[missed[row]].tolist())
            missed[row] &= np.isin(learners, members) | is_listed[merges[row], learners]
        return missed

    def explain(self, name: str, merges: Array, learners: Array) -> Array:
        """Return ``reason``, ``why`` or ``late_s`` of some learners at some merges."""
        values = self._standings[np.ix_(merges, learners)]
        if name == "why":
            values = np.vectorize(_STANDINGS.get, otypes=[object])(values)
        elif name == "late_s":
            values = np.full(values.shape, np.nan)

        missed = self.find_missed(merges, learners)
        for row in np.flatnonzero(missed.any(axis=1)):
            absences = self._explain_absences(int(merges[row]), learners[missed[row]].tolist())
            values[row, missed[row]] = [absence[name] for absence in absences]
        return values

    def _explain_absences(self, merge: int, learners: list[int]) -> list[dict[str, Any]]:
        if unexplained := [learner for learner in learners if (merge, learner) not in self._absences]:
            for absence in explain_absences(self._tape, merge_round(self._tape, merge), unexplained):
                words = {"reason": absence.reason, "why": absence.explanation, "late_s": absence.by_s}
                self._absences[merge, absence.learner] = words
        return [self._absences[merge, learner] for learner in learners]
