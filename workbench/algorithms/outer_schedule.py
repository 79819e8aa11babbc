"""The outer learning rate as a function of the run's rounds.

``schedule(count, *, options)`` gets the number of rounds before this one, of all fragments, and returns the learning
rate. A function that takes only options returns such a schedule instead, as those of optax do.

A rate outside 0 to 100 skips the round, as any failing part does. The cluster simulator takes no schedule.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import numpy as np

from workbench.algorithms.context import PartContext
from workbench.algorithms.custom_parts import OUTER, RuleFailed, run_part
from workbench.config.calling import ARGUMENTS, call
from workbench.config.keys import SETTINGS, span
from workbench.config.outer_schedule import FOLDER, KEY
from workbench.config.registry import read_part, returns_another, where


def scheduled_rate(schedule: str, count: int, ctx: PartContext) -> float:
    """Return the learning rate after ``count`` rounds; `RuleFailed` unless it is a legal one."""
    part = read_part(schedule)
    with run_part(FOLDER, part) as function:
        if returns_another(function):
            result, state = call(function(**part.options), ARGUMENTS[FOLDER], (count,), ctx)
        else:
            result, state = call(function, ARGUMENTS[FOLDER], (count,), ctx, options=part.options)
        rate = np.asarray(result)
    if state is not None:
        raise RuleFailed(f"{where(FOLDER, part)}: a schedule has no state; let a work policy set outer_learning_rate")
    if rate.shape or rate.dtype.kind not in "iuf" or not SETTINGS[KEY].low <= rate <= SETTINGS[KEY].high:
        raise RuleFailed(
            f"{where(FOLDER, part)}: it returned {result!s:.40} after {count:,} rounds; "
            f"expected a learning rate from {span(KEY)}"
        )
    return float(rate)


def fragment_schedule_note(settings: Mapping[str, Any]) -> str:
    """Return a note if ``outer`` is an optimiser of optax with a schedule, which counts one fragment's merges."""
    fragments = settings["fragments"]
    if fragments == 1 or not _has_schedule(settings["outer"]):
        return ""
    return (
        f"the schedule inside outer counts the merges of one fragment, so it ends at 1/{fragments} of rounds; size it "
        f"by rounds // {fragments}, or give a built-in optimiser a schedule as outer_learning_rate"
    )


def _has_schedule(outer: str) -> bool:
    part = read_part(outer)
    if not part.digest:
        return False
    try:
        with run_part(OUTER, part) as function:
            return returns_another(function) and _counts_for_schedule(function(**part.options))
    except RuleFailed:  # it needs the tensors of a real merge
        return False


def _counts_for_schedule(optimizer: Any) -> bool:
    import jax
    import optax

    def is_schedule_state(node: Any) -> bool:
        return isinstance(node, optax.ScaleByScheduleState) or bool(getattr(node, "hyperparams_states", None))

    opt_state = jax.eval_shape(optimizer.init, {"kernel": np.zeros((8, 8), np.float32)})
    return any(map(is_schedule_state, jax.tree.leaves(opt_state, is_leaf=is_schedule_state)))
