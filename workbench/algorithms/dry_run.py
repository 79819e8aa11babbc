"""Trial calls of topology, trigger and work policy, so that their errors show before a run begins."""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import Any

import numpy as np

from workbench.algorithms.assignments import Assignment, WorkContext, assignments_of
from workbench.algorithms.context import trial_context
from workbench.algorithms.custom_parts import RuleFailed
from workbench.algorithms.topology import TopologyContext, exchange_of
from workbench.algorithms.trigger import DriftContext, is_triggered, summary_of
from workbench.config.combinations import allows_deadlines, batch_unit
from workbench.config.keys import SETTINGS
from workbench.errors import ConfigError

VERSIONS = 3
DRIFT_SIZE = 64


def try_coordination(settings: Mapping[str, Any]) -> None:
    """Call the three parts of a whole configuration, by dotted key; raise `ConfigError` for the first that fails."""
    for key, trial in (("topology", _try_topology), ("trigger", _try_trigger), ("work", _try_work)):
        if settings.get(key, SETTINGS[key].default) != SETTINGS[key].default:
            try:
                trial(settings)
            except RuleFailed as error:
                raise ConfigError(str(error), key=key) from error


def _try_topology(settings: Mapping[str, Any]) -> None:
    """Try all learners, and what is left of them after failures."""
    learners, quorum = settings["learners"], settings["quorum"]
    for count in sorted({learners, max(learners - 1, quorum), quorum}, reverse=True):
        ones = np.ones(count, int)
        for version in range(1, VERSIONS + 1):
            ctx = TopologyContext(np.arange(count), ones / count, -ones, ones, 0, version, seed=version)
            exchange_of(settings["topology"], ctx)


def _try_trigger(settings: Mapping[str, Any]) -> None:
    tensors, drift = trial_context(DRIFT_SIZE), np.linspace(-1, 1, DRIFT_SIZE, dtype=np.float32)
    for last_update in (None, drift):
        ctx = DriftContext(tensors.names, tensors.shapes, tensors.kinds, 0, 0, last_update=last_update)
        is_triggered(settings["trigger"], [summary_of(settings["trigger"], drift, ctx)] * 2)


def _try_work(settings: Mapping[str, Any]) -> None:
    """Try learners before their first step, and after it."""
    count = settings["learners"]
    for step_s in (math.nan, 1.0):
        ctx = WorkContext(
            learners=tuple(range(count)),
            assignments=(Assignment(settings["inner.batch"], settings["inner.accumulation"]),) * count,
            step_s=(step_s,) * count,
            batch=settings["inner.batch"],
            batch_unit=batch_unit(settings),
            layers=settings["model.layers"],
            gradient_delay=settings["inner.gradient_delay"],
            allows_deadlines=allows_deadlines(settings["period"], settings["merge"]),
            merges=0,
            elapsed=0.0,
            last_merge=None,
            rounds=settings["rounds"],
        )
        assignments_of(settings["work"], ctx)
