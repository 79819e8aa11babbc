"""Logged values in an effect: what an arm keeps of them, and their differences between the arms."""

import math
from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from typing import Any

import numpy as np
import xarray as xr

from workbench.algorithms.logged.scalars import ScalarReader
from workbench.analysis.metrics.logged_series import sorted_names
from workbench.analysis.tables import variable
from workbench.effects.store import ARMS, FINISHED, ArmCurve, ArmMetric, ArmPoint, Pair, list_arms
from workbench.utils.array_type import Array


class ArmLog:
    """An arm's logged values at each evaluation: validation metrics as they are, others as means since the fork."""

    def __init__(self) -> None:
        self._reader = ScalarReader()
        self._training_sums: dict[str, float] = defaultdict(float)
        self._training_counts: Counter[str] = Counter()
        self._values_by_merges: dict[int, dict[str, float]] = {}

    def add_training_values(self, detail: Mapping[str, Any]) -> None:
        """Add the values in a record's ``detail`` to the means. Each has the same weight, and NaN is skipped."""
        for name, value in self._reader.read_detail(detail):
            if not math.isnan(value):
                self._training_sums[name] += value
                self._training_counts[name] += 1

    def add_evaluation(self, merges: int, detail: Mapping[str, Any]) -> None:
        """Keep the metrics in the ``detail`` of the evaluation after so many merges, and the means up to then."""
        validation_values = dict(self._reader.read_detail(detail))
        training_means = {name: self._training_sums[name] / count for name, count in self._training_counts.items()}
        self._values_by_merges[merges] = validation_values | training_means

    def collect_metrics(self, points: Sequence[ArmPoint]) -> dict[str, ArmMetric]:
        """Return the values by name, at those of the arm's points that have a loss."""
        evaluations = [self._values_by_merges[point.merges] for point in points if point.loss is not None]
        names = sorted_names(name for evaluation in evaluations for name in evaluation)
        metrics = {}
        for name in names:
            values = [_get_finite_value(evaluation, name) for evaluation in evaluations]
            metrics[name] = ArmMetric(values=values, is_validation=name not in self._training_counts)
        return metrics


def compute_logged_differences(pairs: Sequence[Pair], merges: Array) -> xr.Dataset:
    """Return the variables along ``metric`` at some merges (merge,); none if no arm has logged anything."""
    metrics: dict[str, ArmMetric] = {}
    for arm in list_arms(pairs):
        metrics |= arm.logged
    names = sorted_names(metrics)
    if not names:
        return xr.Dataset()

    curves = np.empty((len(pairs), len(ARMS), len(names), len(merges)))
    final_values = np.empty((len(pairs), len(ARMS), len(names)))
    for pair_index, pair in enumerate(pairs):
        for arm_index, arm_name in enumerate(ARMS):
            arm = pair[arm_name]
            curves[pair_index, arm_index] = [_interpolate_metric(arm, name, merges) for name in names]
            final_values[pair_index, arm_index] = [_get_final_value(arm, name) for name in names]

    changed_curves, unchanged_curves = curves.swapaxes(0, 1)
    difference = changed_curves - unchanged_curves
    is_validation = [metrics[name].is_validation for name in names]
    variables = {
        "logged": variable(("pair", "arm", "metric", "merge"), curves, "validation metric, or mean since the fork"),
        "final_logged": variable(("pair", "arm", "metric"), final_values, "the same at the end of the arm"),
        "logged_difference": variable(("pair", "metric", "merge"), difference, "logged value, changed minus unchanged"),
        "is_validation": variable("metric", is_validation, "whether it is a validation metric"),
    }
    return xr.Dataset(variables, coords={"metric": names})


def _get_finite_value(values: Mapping[str, float], name: str) -> float | None:
    if name in values and math.isfinite(values[name]):
        return values[name]
    return None


def _interpolate_metric(arm: ArmCurve, name: str, merges: Array) -> Array:
    """Return a logged value at some merges (merge,), linearly between evaluations; NaN where the arm has none."""
    if name not in arm.logged:
        return np.full(len(merges), np.nan)
    values = np.array(arm.logged[name].values, float)
    return np.asarray(np.interp(merges, arm.evaluated_merges, values, left=np.nan, right=np.nan))


def _get_final_value(arm: ArmCurve, name: str) -> float:
    """Return a logged value at the arm's last evaluation; NaN if it has none there, or did not finish."""
    if arm.outcome != FINISHED or name not in arm.logged:
        return math.nan
    final_value = arm.logged[name].values[-1]
    if final_value is None:
        return math.nan
    return final_value
