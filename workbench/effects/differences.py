"""Differences between the two arms of each pair, as a Dataset."""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import Any

import numpy as np
import xarray as xr

from workbench.analysis.interpolation import loss_at
from workbench.analysis.tables import Array, variable
from workbench.effects.design import Design
from workbench.effects.logged import logged_differences
from workbench.effects.store import ARMS, FINISHED, ArmCurve, ArmPoint, Pair
from workbench.protocol.divergence import DIVERGED

OF_PAIRS = ("pair",)
CURVES = ("pair", "merge")
OF_ARMS = ("pair", "arm")
ARM_CURVES = ("pair", "arm", "merge")
VARIABLES: dict[str, tuple[tuple[str, ...], str]] = {
    "loss_difference": (CURVES, "validation loss, changed minus unchanged [{unit}]"),
    "loss_difference_at_equal_tokens": (CURVES, "the same at the tokens that both arms had by then [{unit}]"),
    "loss_difference_at_equal_time": (CURVES, "the same at the time at which the faster arm got there [{unit}]"),
    "final_loss_difference": (OF_PAIRS, "last validation loss, changed minus unchanged [{unit}]"),
    "mean_loss_difference": (OF_PAIRS, "mean of loss_difference over the merges that both arms reached [{unit}]"),
    "difference_in_tokens": (
        OF_PAIRS,
        "last tokens over which the better arm's loss fell by as much, with its sign [tokens]",
    ),
    "difference_in_seconds": (OF_PAIRS, "the same in time; the learning rate schedule shapes both [s]"),
    "loss": (ARM_CURVES, "validation loss [{unit}]"),
    "tokens_processed": (ARM_CURVES, "tokens processed since the fork [tokens]"),
    "time_s": (ARM_CURVES, "time since the fork [s]"),
    "staleness": (ARM_CURVES, "mean staleness of the contributions merged since the fork [versions]"),
    "staleness_all": (ARM_CURVES, "the same of merged and dropped contributions [versions]"),
    "participation": (ARM_CURVES, "contributions over merges x learners, since the fork"),
    "last_merge": (OF_ARMS, "merges at the end of the arm"),
    "duration_s": (OF_ARMS, "time from the fork to the arm's last merge [s]"),
    "outcome": (OF_ARMS, "finished, diverged or stalled"),
}
"""Dimensions and meaning of each variable."""


class _Arm:
    """An arm's points as functions of merges, which may be fractions."""

    def __init__(self, curve: ArmCurve) -> None:
        self.outcome = curve.outcome
        points = curve.points or [ArmPoint()]
        fields = ArmPoint.__struct_fields__
        self.columns = {name: np.array([getattr(point, name) for point in points], float) for name in fields}
        self.merges = self.columns["merges"]
        is_evaluated = np.isfinite(self.columns["loss"])
        self._evaluated_at = self.merges[is_evaluated]
        self._losses = self.columns["loss"][is_evaluated]

    @property
    def final_loss(self) -> float:
        """Last loss; infinite if the arm diverged, which no mean skips as it would NaN."""
        if self.outcome == DIVERGED:
            return math.inf
        return float(self._losses[-1]) if self.outcome == FINISHED else math.nan

    def at(self, name: str, merges: Any) -> Array:
        return np.asarray(np.interp(merges, self.merges, self.columns[name], left=np.nan, right=np.nan))

    def staleness_all_at(self, merges: Array) -> Array:
        versions = self.at("staleness", merges) + self.at("dropped_staleness", merges)
        return np.asarray(versions / (self.at("contributions", merges) + self.at("dropped", merges)))

    def loss_at(self, merges: Array) -> Array:
        losses = loss_at(merges, self._evaluated_at, self._losses, logarithmic=False)
        if self.outcome == DIVERGED:
            losses[merges >= self.merges[-1]] = np.inf
        return losses

    def loss_within(self, name: str, budgets: Array, merges: Array) -> Array:
        """Return the loss after the last merge that fits budgets of tokens or time (point,), at ``merges`` at most."""
        spent = self.columns[name]
        reached = np.interp(budgets, spent, self.merges, right=np.inf)
        return self.loss_at(np.minimum(reached, merges))

    def spent_since(self, loss: float, name: str) -> float:
        """Return the tokens or time since the arm last had this loss; NaN if that was before the fork."""
        losses = self.loss_at(self.merges)
        if not len(above := np.flatnonzero(losses >= loss)):
            return math.nan
        around = slice(above[-1], above[-1] + 2)
        return float(self.columns[name][-1] - np.interp(-loss, -losses[around], self.columns[name][around]))


def differences(design: Design, pairs: Mapping[int, Pair], unit: str) -> xr.Dataset:
    """Return the `VARIABLES` of an effect; ``unit`` is that of the loss."""
    # A past that was simulated again may reach the fork some merges later than the recording did.
    forks = [arm.points[0].merges for pair in pairs.values() for arm in pair.values() if arm.points]
    merges = np.array([merge for merge in design.merges if merge > max(forks, default=0)], np.int64)
    with np.errstate(invalid="ignore", divide="ignore"):
        rows = [_of_pair(pairs[number], merges) for number in sorted(pairs)]
    sizes = {"pair": len(rows), "arm": len(ARMS), "merge": len(merges)}
    variables = {}
    for name, (dims, meaning) in VARIABLES.items():
        values = np.array([row[name] for row in rows]).reshape([sizes[dim] for dim in dims])
        variables[name] = variable(dims, values, meaning.format(unit=unit))
    coords = {
        "pair": np.array(sorted(pairs), np.int64),
        "arm": list(ARMS),
        "merge": variable("merge", merges, "merges since the start of the run"),
        "change": design.subject,
        "happened": design.happened,
        "fork_merge": design.fork_merge,
        "horizon": design.last_merge - design.fork_merge,
        "to_the_end": design.to_the_end,
        "while_it_lasted": design.while_it_lasted,
        "ends_at": design.ends_at,
    }
    return xr.Dataset(variables, coords).assign(logged_differences([pairs[number] for number in sorted(pairs)], merges))


def _of_pair(pair: Pair, merges: Array) -> dict[str, Any]:
    changed, unchanged = arms = [_Arm(pair[name]) for name in ARMS]
    row: dict[str, Any] = {
        "loss": [arm.loss_at(merges) for arm in arms],
        "tokens_processed": [arm.at("tokens", merges) for arm in arms],
        "time_s": [arm.at("time_s", merges) for arm in arms],
        "staleness": [arm.at("staleness", merges) / arm.at("contributions", merges) for arm in arms],
        "staleness_all": [arm.staleness_all_at(merges) for arm in arms],
        "participation": [arm.at("contributions", merges) / arm.at("possible", merges) for arm in arms],
        "last_merge": [arm.merges[-1] for arm in arms],
        "duration_s": [arm.columns["time_s"][-1] for arm in arms],
        "outcome": [arm.outcome for arm in arms],
        "loss_difference": changed.loss_at(merges) - unchanged.loss_at(merges),
        "final_loss_difference": changed.final_loss - unchanged.final_loss,
    }
    reached = row["loss_difference"][~np.isnan(row["loss_difference"])]
    has_mean = reached.size and math.isfinite(row["final_loss_difference"])
    row["mean_loss_difference"] = reached.mean() if has_mean else row["final_loss_difference"]
    for name, equal, unit in (("tokens", "tokens", "tokens"), ("time_s", "time", "seconds")):
        budgets = np.fmin(changed.at(name, merges), unchanged.at(name, merges))
        losses = [arm.loss_within(name, budgets, merges) for arm in arms]
        row[f"loss_difference_at_equal_{equal}"] = losses[0] - losses[1]
        row[f"difference_in_{unit}"] = _along_the_curve(changed, unchanged, name)
    return row


def _along_the_curve(changed: _Arm, unchanged: _Arm, name: str) -> float:
    """Return the tokens or time in which the better arm got from the other's final loss to its own, with a sign."""
    difference = changed.final_loss - unchanged.final_loss
    if not difference or not math.isfinite(difference):
        return difference
    if difference > 0:
        return unchanged.spent_since(changed.final_loss, name)
    return -changed.spent_since(unchanged.final_loss, name)
