"""The usual curves of a training run, and their mean over seeds."""

from collections.abc import Sequence
from typing import NamedTuple

import numpy as np

from workbench.analysis.metrics.loss_curves import read_loss_and_costs
from workbench.analysis.tables import NS, Tables
from workbench.protocol.records import Kind
from workbench.utils.array_type import Array

STEP_COLUMNS = {"train_loss": "loss", "learning_rate": "learning_rate", "grad_norm": "grad_norm"}
X_AXES = ("tokens_processed", "time_s", "merges", "rounds")
POINTS_MAX = 500
THROUGHPUT_BINS = 60


class MetricCurve(NamedTuple):
    """Values (point,) at increasing positions (point,)."""

    x: Array
    y: Array


EMPTY = MetricCurve(np.zeros(0), np.zeros(0))


def curve_of(tables: Tables, metric: str, x: str) -> MetricCurve:
    """Return ``val_loss``, ``throughput`` or one of `STEP_COLUMNS` over one of `X_AXES`; empty if not recorded."""
    if metric == "val_loss":
        evals = read_loss_and_costs(tables)
        return _mean_at_equal_x(evals[x], evals["loss"])
    if metric == "throughput":
        return _throughput(tables, x)
    return _step_curve(tables, STEP_COLUMNS[metric], x)


def _step_curve(tables: Tables, column: str, x: str) -> MetricCurve:
    """Average a column of /steps over consecutive steps of all learners, skipping steps without a finite value."""
    steps = tables["steps"]
    if column not in steps or not np.isfinite(steps[column]).any():
        return EMPTY
    order = np.argsort(steps["end_ns"], kind="stable")
    values = steps[column][order].astype(float)
    end_ns = steps["end_ns"][order]
    learners = max(tables.learners, 1)
    window = learners * -(-len(values) // (learners * POINTS_MAX))
    bins = np.minimum(np.arange(len(values)) // window, max(len(values) // window - 1, 0))  # no short last window
    finite = np.isfinite(values)
    with np.errstate(invalid="ignore"):  # a window without a finite value is a gap in the curve
        means = np.bincount(bins, np.where(finite, values, 0)) / np.bincount(bins, finite)
    positions = np.bincount(bins, _position(tables, end_ns, x)) / np.bincount(bins)
    return _mean_at_equal_x(positions, means)


def _throughput(tables: Tables, x: str) -> MetricCurve:
    """Return the tokens per second of all learners; a step's tokens are spread evenly over its duration."""
    steps = tables["steps"]
    counted = (steps["tokens"] > 0) & (steps["start_ns"] >= 0)
    start_ns, end_ns, tokens, learner = (steps[name][counted] for name in ("start_ns", "end_ns", "tokens", "learner"))
    if not counted.any() or end_ns.max() <= start_ns.min():
        return EMPTY
    origin_ns = start_ns.min()
    duration_ns = np.maximum(end_ns - start_ns, 1)
    # Steps in progress at the end of a run are not recorded, which would look like a drop.
    last_ns = np.array([end_ns[learner == index].max() for index in np.unique(learner)])
    stop_ns = last_ns[last_ns >= end_ns.max() - 2 * np.median(duration_ns)].min()
    edges_ns = np.linspace(0, max(stop_ns - origin_ns, 1), min(THROUGHPUT_BINS, len(tokens)) + 1)
    remaining = [tokens @ np.clip((end_ns - origin_ns - edge) / duration_ns, 0, 1) for edge in edges_ns]
    centres_ns = origin_ns + (edges_ns[:-1] + edges_ns[1:]) / 2
    return _mean_at_equal_x(_position(tables, centres_ns, x), -np.diff(remaining) / (np.diff(edges_ns) * NS))


def _position(tables: Tables, time_ns: Array, x: str) -> Array:
    """Convert times [ns] to positions on an x axis."""
    if x == "time_s":
        return tables.since_began(time_ns)
    if x == "merges":
        return np.searchsorted(np.sort(tables.merged_ns), time_ns, "right")
    if x == "rounds":
        events = tables.events
        opened = tables.events_of(Kind.ROUND_OPENED)
        _, first = np.unique(events["round"][opened], return_index=True)
        return np.searchsorted(np.sort(events["time_ns"][opened[first]]), time_ns, "right")
    steps = tables["steps"]
    order = np.argsort(steps["end_ns"], kind="stable")
    totals = np.r_[0, np.cumsum(np.maximum(steps["tokens"][order], 0))]
    return totals[np.searchsorted(steps["end_ns"][order], time_ns, "right")]


def _mean_at_equal_x(x: Array, y: Array) -> MetricCurve:
    positions, bins = np.unique(np.asarray(x, float), return_inverse=True)
    return MetricCurve(positions, np.bincount(bins, y) / np.bincount(bins))


def over_seeds(curves: Sequence[MetricCurve]) -> tuple[Array, Array, Array, Array]:
    """Return x, mean, minimum and maximum (point,) of non-empty curves, over the range that all of them cover.

    Beyond that range the mean would jump wherever a run ends.
    """
    x = np.unique(np.concatenate([curve.x for curve in curves]))
    x = x[(x >= max(curve.x[0] for curve in curves)) & (x <= min(curve.x[-1] for curve in curves))]
    if len(x) > 2 * POINTS_MAX:
        x = x[np.linspace(0, len(x) - 1, 2 * POINTS_MAX).astype(int)]
    values = np.stack([np.interp(x, curve.x, curve.y) for curve in curves])
    return x, values.mean(0), values.min(0), values.max(0)
