"""Loss curve of a running run: from its tape, and from its statuses since the tape's end."""

from __future__ import annotations

import math
from collections import deque
from typing import Any, NamedTuple

import numpy as np
import xarray as xr

from workbench.analysis.metrics.validation import merged_s, merges_behind
from workbench.analysis.presence import Presence, presences
from workbench.analysis.statistics import ConfidenceInterval, trend
from workbench.analysis.tables import Array, Tables, tables_of
from workbench.views.status import losses

POINTS_MAX = 400
"""Most points of a part of the tape: all but its last `RECENT_S` seconds, and those."""
RECENT_S = 300.0
SAMPLE_EVERY_S, TAPE_SAMPLES_MAX = 0.5, 20_000
"""Least interval between two samples of the losses on a tape [s], which is that of statuses, and most samples."""
SAMPLES_MAX = 3000
"""Most statuses that are kept; they come twice a second, and a tape is some seconds behind."""
TREND_S, TREND_POINTS = 60.0, 400


class LossPoint(NamedTuple):
    """Loss at one moment, or within a short time.

    time_s: since the run began [s]
    loss: mean over the learners of the loss of their last step, or a validation loss [nat per byte]; NaN: unknown
    least, most: over the learners; equal where the loss is unknown, so that a band has no width there
    """

    time_s: float
    loss: float
    least: float = math.nan
    most: float = math.nan


class LossHistory:
    """Loss curve of a run."""

    def __init__(self) -> None:
        self._recorded: list[LossPoint] = []
        self._samples: deque[LossPoint] = deque(maxlen=SAMPLES_MAX)
        self.evaluations: list[LossPoint] = []

    @property
    def points(self) -> list[LossPoint]:
        """Training loss: of the tape, then of each status since its end."""
        until_s = self._recorded[-1].time_s if self._recorded else -math.inf
        return self._recorded + [point for point in self._samples if point.time_s > until_s]

    def on_status(self, status: dict[str, Any]) -> None:
        current = losses(status["learners"])
        if current:
            self._samples.append(
                LossPoint(status["elapsed_s"], sum(current) / len(current), min(current), max(current))
            )
        elif self._samples:
            self._samples.append(_unknown(status["elapsed_s"], self._samples[-1]))

    def read(self, training: list[LossPoint], evaluations: list[LossPoint]) -> None:
        """Take what the tape holds by now, as `recorded` returns it."""
        until_s = evaluations[-1].time_s + 1e-3 if evaluations else -math.inf
        self._recorded = training
        self.evaluations = evaluations + [point for point in self.evaluations if point.time_s > until_s]

    def trend(self) -> ConfidenceInterval:
        """Return the slope of the training loss in the last `TREND_S` seconds [1/s]."""
        newest = self.points[-TREND_POINTS:]
        recent = [point for point in newest if point.time_s >= newest[-1].time_s - TREND_S]
        return trend([point.time_s for point in recent], [point.loss for point in recent])


def recorded(tape: xr.DataTree) -> tuple[list[LossPoint], list[LossPoint]]:
    """Return a tape's losses: of training, the last `RECENT_S` seconds in more detail, and of evaluations.

    An evaluation stands at the newest merge in its weights, however late it was measured.
    """
    tables = tables_of(tape)
    ended = tables["steps"]["end_ns"] * 1e-9
    low, high = float(ended.min(initial=math.inf)), float(ended.max(initial=0.0))
    middle = max(low, high - RECENT_S)
    at_s = merged_s(tables, merges_behind(tables)) + tables.span_ns[0] / 1e9
    evaluated = zip(at_s.tolist(), tables["evals"]["loss"].tolist(), strict=True)
    return [*_within(tables, low, middle), *_within(tables, middle, high)], [LossPoint(*row) for row in evaluated]


def _within(tables: Tables, low: float, high: float) -> list[LossPoint]:
    """Return the curve between two times [s]; if it has more than `POINTS_MAX` samples, a point spans several."""
    num_samples = min(math.ceil((high - low) / SAMPLE_EVERY_S), TAPE_SAMPLES_MAX) if high > low else 0
    times = np.linspace(high, low, num_samples, endpoint=False)[::-1]
    last_losses = np.array([_last_losses(tables, m, presence, times) for m, presence in enumerate(presences(tables))])
    each, points = -(-num_samples // POINTS_MAX), list[LossPoint]()
    for begin in range(0, num_samples, each or 1):
        part, time_s = last_losses[:, begin : begin + each], float(times[begin])
        if len(known := part[np.isfinite(part)]):
            points.append(LossPoint(time_s, float(known.mean()), float(known.min()), float(known.max())))
        elif points:
            points.append(_unknown(time_s, points[-1]))
    return points


def _unknown(time_s: float, before: LossPoint) -> LossPoint:
    return LossPoint(time_s, math.nan, before.least, before.least)


def _last_losses(tables: Tables, learner: int, presence: Presence, times: Array) -> Array:
    """Return the loss of a learner's last step at each time (time,); NaN while it was disconnected."""
    steps, learner_rows = tables["steps"], tables.steps_of(learner, "end_ns")
    learner_rows = learner_rows[np.isfinite(steps["loss"][learner_rows])]
    last = np.searchsorted(steps["end_ns"][learner_rows] * 1e-9, times, "right") - 1
    spans = presence.connected * 1e-9
    inside = ((times[:, None] >= spans[:, 0]) & (times[:, None] <= spans[:, 1])).any(1)
    return np.where(inside & (last >= 0), np.r_[steps["loss"][learner_rows], np.nan][last], np.nan)
