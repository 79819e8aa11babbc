"""Logged values in an effect: what an arm keeps of them, and their differences between the arms."""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from typing import Any

import numpy as np
import xarray as xr

from workbench.algorithms.logged.scalars import ScalarReader
from workbench.analysis.metrics.logged_series import sorted_names
from workbench.analysis.tables import Array, variable
from workbench.effects.store import ARMS, FINISHED, ArmCurve, ArmMetric, ArmPoint, Pair


class ArmLog:
    """An arm's logged values at each of its evaluations: its metrics, and of all others the mean since the fork."""

    def __init__(self) -> None:
        self._reader = ScalarReader()
        self._sums: dict[str, float] = defaultdict(float)
        self._counts: Counter[str] = Counter()
        self._by_merges: dict[int, dict[str, float]] = {}

    def add(self, detail: Mapping[str, Any]) -> None:
        """Take the detail of a record of training after the fork."""
        for name, value in self._reader.read_detail(detail):
            if not math.isnan(value):
                self._sums[name] += value
                self._counts[name] += 1

    def add_evaluation(self, merges: int, detail: Mapping[str, Any]) -> None:
        means = {name: self._sums[name] / count for name, count in self._counts.items()}
        self._by_merges[merges] = dict(self._reader.read_detail(detail)) | means

    def metrics(self, points: Sequence[ArmPoint]) -> dict[str, ArmMetric]:
        """Return the values by name, at those of the arm's points that have a loss."""
        rows = [self._by_merges[point.merges] for point in points if point.loss is not None]
        metrics = {}
        for name in sorted_names(name for row in rows for name in row):
            values = [row[name] if math.isfinite(row.get(name, math.nan)) else None for row in rows]
            metrics[name] = ArmMetric(values, is_validation=name not in self._counts)
        return metrics


def logged_differences(pairs: Sequence[Pair], merges: Array) -> xr.Dataset:
    """Return the variables along ``metric`` at some merges (merge,); none if no arm has logged anything."""
    metrics = {name: metric for pair in pairs for arm in pair.values() for name, metric in arm.logged.items()}
    if not (names := sorted_names(metrics)):
        return xr.Dataset()
    curves = np.array([[_curves(pair[arm], names, merges) for arm in ARMS] for pair in pairs])
    finals = np.array([[[_final(pair[arm], name) for name in names] for arm in ARMS] for pair in pairs], float)
    variables = {
        "logged": variable(("pair", "arm", "metric", "merge"), curves, "validation metric, or mean since the fork"),
        "final_logged": variable(("pair", "arm", "metric"), finals, "the same at the end of the arm"),
        "logged_difference": variable(
            ("pair", "metric", "merge"), curves[:, 0] - curves[:, 1], "logged value, changed minus unchanged"
        ),
    }
    is_validation = [metrics[name].is_validation for name in names]
    variables["is_validation"] = variable("metric", is_validation, "whether it is a validation metric")
    return xr.Dataset(variables, {"metric": names})


def _curves(arm: ArmCurve, names: Sequence[str], merges: Array) -> Array:
    """Return an arm's values, (metric, merge); NaN after its end."""
    evaluated = [point.merges for point in arm.points if point.loss is not None]
    curves = np.full((len(names), len(merges)), np.nan)
    for curve, name in zip(curves, names, strict=True):
        if name in arm.logged:
            curve[:] = np.interp(merges, evaluated, np.array(arm.logged[name].values, float), np.nan, np.nan)
    return curves


def _final(arm: ArmCurve, name: str) -> float | None:
    return arm.logged[name].values[-1] if arm.outcome == FINISHED and name in arm.logged else None
