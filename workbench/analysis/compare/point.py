"""The point at which the last losses of several sides are compared: their ends, or the end of the shortest run.

The ends are compared in these cases:

- The configurations processed the same tokens, within 2 %. If only their length differs, the tokens must be equal.
- All runs finished the same budget of ``until.tokens``, ``until.seconds`` or ``until.epochs``.
- Each finished its own budget after the same time, as under the ``total_steps`` of a sweep.
- They are a run and its what-ifs, trained to the same length, or the arms of an effect. Tokens that a fault costs are
  then part of its effect. An effect that changes ``rounds`` ends both arms with the shorter one.
- They finished, and differ in their faults where they differ in tokens. This is the question of a what-if.
- Neither the Dataset nor the runs' folders have their curves. A caveat then names unequal tokens.

A loss between two evaluations is interpolated by a monotone cubic. The interval is then widened by the change of the
loss up to the nearer evaluation. If the two lie more than 40 % of the tokens apart, the loss is assumed to leave the
earlier one at least as steeply as it reached it.
"""

from collections.abc import Sequence
from copy import replace
from statistics import fmean
from typing import NamedTuple

import numpy as np

from workbench.analysis.compare.injected_faults import is_fault_key
from workbench.analysis.compare.settings import WITHIN, list_changed_keys
from workbench.analysis.compare.sides import Side, SideRun
from workbench.analysis.interpolation import loss_at
from workbench.analysis.run_sets.sweep_files import FINISHED
from workbench.config.length import BUDGET_KEYS

TOKENS = "tokens_processed"
LENGTHS = {"rounds", "until.loss", "until.sequences", *BUDGET_KEYS}
"""Settings that end a run."""

type RunsBySide = Sequence[Sequence[SideRun]]
"""The runs of each side; every side has at least one."""


class CommonPoint(NamedTuple):
    """A place on an axis of the loss, such as 10,000 on ``tokens_processed``."""

    axis: str
    place: float


def find_common_point(sides: Sequence[Side], axis: str) -> CommonPoint | None:
    """Return the end of the shortest run on an axis, at which all are cut; None if they are compared at their ends.

    The ends are compared if that is fair, if some curve is unknown, or if fewer than two sides have values.
    """
    runs_by_side = [side.counted for side in sides if side.counted]
    if len(runs_by_side) < 2:
        return None
    runs = [run for side in runs_by_side for run in side]
    if not all(run.has_curve(axis) for run in runs):
        return None
    places_by_run = [run.record.curve[axis] for run in runs]
    if not all(np.isfinite(places).all() for places in places_by_run):
        return None
    if are_ends_comparable(runs_by_side):
        return None
    shortest_end = min(places[-1] for places in places_by_run)
    return CommonPoint(axis=axis, place=float(shortest_end))


def are_ends_comparable(sides: RunsBySide) -> bool:
    """Return whether the sides were given the same: tokens, a budget, or as what-ifs the merges of their parent."""
    runs = [run for side in sides for run in side]
    varied_keys = find_varied_keys(sides)
    if varied_keys and varied_keys <= LENGTHS:  # however little longer, the longer run would win in every seed
        return _end_together(sides, TOKENS, tolerance=0.0)
    if _end_together(sides, TOKENS):
        return True
    have_time_budget = all(run.settings.get("until.seconds") for run in runs)
    if have_time_budget and _end_together(sides, "time_s"):
        return True

    are_what_ifs = are_of_one_parent(sides)
    if any(run.record.outcome != FINISHED for run in runs):
        # A parent may have trained on since its what-if was made.
        merge_counts = {run.record.figures.get("merges") for run in runs}
        return are_what_ifs and (_end_together(sides, "time_s") or len(merge_counts) == 1)

    if _do_faults_explain_lengths(sides):
        return True
    have_spent_budgets = all(_has_spent_budget(run) for run in runs)
    if varied_keys & LENGTHS:
        return have_spent_budgets and _end_together(sides, "time_s")
    return are_what_ifs or have_spent_budgets


def _average_end(runs: Sequence[SideRun], axis: str) -> float:
    """Return the mean place of the runs' last evaluations on an axis."""
    return fmean(run.record.curve[axis][-1] for run in runs)


def _end_together(sides: RunsBySide, axis: str, tolerance: float = WITHIN) -> bool:
    """Return whether each side's mean end on an axis falls short of the latest by at most the share ``tolerance``."""
    ends = [_average_end(side, axis) for side in sides]
    return min(ends) >= (1 - tolerance) * max(ends)


def find_varied_keys(sides: RunsBySide) -> set[str]:
    """Return the settings in which the training of some sides differs, going by the first run of each."""
    settings = [side[0].record.settings for side in sides]
    return set(list_changed_keys(settings)) - {"eval_every"}


def differ_only_in_faults(first: Sequence[SideRun], second: Sequence[SideRun]) -> bool:
    """Return whether two sides differ in their faults, and in no other setting."""
    varied_keys = find_varied_keys([first, second])
    varied_keys.discard("clock")  # the what-if of a real run is virtual
    return bool(varied_keys) and all(is_fault_key(key) for key in varied_keys)


def _do_faults_explain_lengths(sides: RunsBySide) -> bool:
    """Return whether the sides have equal tokens, apart from those that differ from a longer side only in faults."""
    longest_first = sorted(sides, key=lambda side: -_average_end(side, TOKENS))
    representatives: list[Sequence[SideRun]] = []
    for side in longest_first:
        if not any(differ_only_in_faults(side, longer) for longer in representatives):
            representatives.append(side)
    return _end_together(representatives, TOKENS)


def are_of_one_parent(sides: RunsBySide) -> bool:
    """Return whether there is one run such that each side holds either that run or a what-if of it."""
    original_sides = [side for side in sides if not side[0].header.get("parent")]
    if len(original_sides) > 1:
        return False

    origin_ids_by_side = []
    for side in sides:
        origins = [run.header.get("parent") or run.header for run in side]
        if origins[0].get("generation", 1) > 1:
            continue  # the what-if of a what-if does not record the original run, so it fits any
        origin_ids_by_side.append({origin.get("run_id") for origin in origins})
    if not origin_ids_by_side:
        return True
    return bool(set.intersection(*origin_ids_by_side))


def _has_spent_budget(run: SideRun) -> bool:
    """Return whether a finished run has a budget, and did not run out of ``rounds`` before its end."""
    has_budget = any(run.settings.get(key) for key in BUDGET_KEYS)
    merges = run.record.figures.get("merges") or 0
    return has_budget and merges != run.settings.get("rounds")


def cut_run(run: SideRun, point: CommonPoint) -> SideRun:
    """Return a copy of a run whose curve ends at a point, and whose value is its loss there.

    The loss is interpolated by a monotone cubic, and the other columns, such as the time, linearly.
    """
    places = np.asarray(run.record.curve[point.axis], float)
    is_before = places < point.place
    curve = {}
    for name, column in run.record.curve.items():
        values = np.asarray(column, float)
        if name == "loss":
            last_value = loss_at(np.array([point.place]), places, values, logarithmic=False).item()
        else:
            last_value = np.interp(point.place, places, values)
        curve[name] = [*values[is_before], last_value]
    return replace(run, value=float(curve["loss"][-1]), record=run.record._replace(curve=curve))
