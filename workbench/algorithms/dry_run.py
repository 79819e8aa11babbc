"""Trial calls of topology, trigger, work policy and schedule, so that their errors show before a run begins."""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import replace
from typing import Any

import numpy as np

from workbench.algorithms.assignments import Assignment, LiveSettings, WorkContext, call_policy
from workbench.algorithms.context import TensorContext, trial_context
from workbench.algorithms.custom_parts import RuleFailed
from workbench.algorithms.outer_schedule import fragment_schedule_note, scheduled_rate
from workbench.algorithms.topology import TopologyContext, exchange_of
from workbench.algorithms.trigger import DriftContext, is_triggered, summary_of
from workbench.config.combinations import allows_deadlines, batch_unit
from workbench.config.keys import SETTINGS, live_keys, options_of
from workbench.config.outer_schedule import is_schedule
from workbench.config.validate import idle_notes
from workbench.errors import ConfigError

VERSIONS = 3
DRIFT_SIZE = 64


def try_coordination(settings: Mapping[str, Any]) -> None:
    """Call the parts among some settings, by dotted key; raise `ConfigError` for the first that fails."""
    trials = {"topology": _try_topology, "trigger": _try_trigger, "work": try_work, "outer_rate": _try_schedule}
    for key, trial in trials.items():
        if settings.get(key, SETTINGS[key].default) != SETTINGS[key].default:
            try:
                trial(settings)
            except RuleFailed as error:
                raise ConfigError(str(error), key=key) from error


def part_notes(settings: Mapping[str, Any], clock: str) -> list[str]:
    """Return notes on the parts of a new run that will not act as they seem to; its parts have passed their trials."""
    steered = try_work(settings)
    notes = [f"the work policy's {note}" for note in idle_notes({**settings, **steered}, steered, clock)]
    return [*notes, *filter(None, [fragment_schedule_note(settings)])]


def _try_schedule(settings: Mapping[str, Any]) -> None:
    if is_schedule(schedule := settings["outer_rate"]):
        scheduled_rate(schedule, 0, replace(trial_context(DRIFT_SIZE), elapsed=0.0))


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


def try_work(settings: Mapping[str, Any]) -> dict[str, Any]:
    """Try learners before their first step, and after it; return the settings that the policy begins with."""
    count = settings["learners"]
    live = {key: settings[key] for key in live_keys()}
    for slot in [key for key in live if SETTINGS[key].slot]:
        live |= options_of(slot, live[slot])
    for step_s in (math.nan, 1.0):
        ctx = WorkContext(
            **vars(TensorContext((), (), ())),
            fragment=-1,
            seed=0,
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
            scripted=bool(settings["script.command"]),
            settings=LiveSettings(live),
        )
        try:
            result = call_policy(settings["work"], ctx)
        except RuleFailed as error:
            if isinstance(error.__cause__, AttributeError | KeyError):
                hint = "when learners join, ctx.last_merge is None, and ctx.logged is empty at first"
                raise RuleFailed(f"{error} ({hint})") from error
            raise
    return result.settings
