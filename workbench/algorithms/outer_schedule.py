"""The outer learning rate as a function of the run's rounds.

``schedule(count, *, options)`` gets the number of rounds before this one, of all fragments, and returns the learning
rate. A function that takes only options returns such a schedule instead, as those of optax do.

A rate outside 0 to 100 skips the round, as any failing part does. The cluster simulator takes no schedule.
"""

from collections.abc import Mapping
from typing import Any

import numpy as np

from workbench.algorithms.context import PartContext
from workbench.algorithms.custom_parts import OUTER, RuleFailed, run_part
from workbench.config.calling import ARGUMENTS, call
from workbench.config.keys import SETTINGS, span
from workbench.config.length import BUDGET_KEYS
from workbench.config.outer_schedule import FOLDER
from workbench.config.registry import read_part, returns_another, where


def scheduled_rate(schedule: str, count: int, ctx: PartContext) -> float:
    """Return the outer learning rate that a schedule gives for a round.

    Parameters
    ----------
    schedule : str
        The schedule with its options, as in the setting.
    count : int
        The number of earlier rounds, of all fragments.
    ctx : PartContext
        Passed to a schedule that declares it.

    Raises
    ------
    RuleFailed
        If the schedule fails, returns a state, or returns no number in the setting's range.
    """
    part = read_part(schedule)
    with run_part(FOLDER, part) as function:
        is_factory = returns_another(function)
        if is_factory:
            schedule_function = function(**part.options)
            result, state = call(schedule_function, ARGUMENTS[FOLDER], (count,), ctx)
        else:
            result, state = call(function, ARGUMENTS[FOLDER], (count,), ctx, options=part.options)
        learning_rate = np.asarray(result)

    if state is not None:
        raise RuleFailed(f"{where(FOLDER, part)}: a schedule has no state; let a work policy set outer_learning_rate")

    is_number = learning_rate.ndim == 0 and learning_rate.dtype.kind in "iuf"
    limits = SETTINGS["outer_learning_rate"]
    if not is_number or not limits.low <= learning_rate <= limits.high:
        raise RuleFailed(
            f"{where(FOLDER, part)}: it returned {result!s:.40} after {count:,} rounds; "
            f"expected a learning rate from {span('outer_learning_rate')}"
        )
    return float(learning_rate)


def fragment_schedule_note(settings: Mapping[str, Any]) -> str | None:
    """Return a note for the user if ``outer`` has an optax schedule, which counts only one fragment's merges."""
    fragments = settings["fragments"]
    has_budget = any(settings.get(key) for key in BUDGET_KEYS)
    if (fragments == 1 and not has_budget) or not _has_optax_schedule(settings["outer"]):
        return None
    if has_budget:
        return (
            "the schedule inside outer counts the merges of one fragment, and does not follow the budget; give a "
            "built-in optimiser a schedule of ctx.elapsed as outer_learning_rate"
        )
    return (
        f"the schedule inside outer counts the merges of one fragment, so it ends at 1/{fragments} of rounds; size it "
        f"by rounds // {fragments}, or give a built-in optimiser a schedule as outer_learning_rate"
    )


def _has_optax_schedule(outer: str) -> bool:
    """Return whether the value of the setting ``outer`` is a custom optax optimiser that contains a schedule."""
    part = read_part(outer)
    is_built_in = not part.digest
    if is_built_in:
        return False

    try:
        with run_part(OUTER, part) as function:
            is_factory = returns_another(function)
            if not is_factory:
                return False
            optimizer = function(**part.options)
            return _has_schedule_state(optimizer)
    except RuleFailed:  # it needs the tensors of a real merge
        return False


def _has_schedule_state(optimizer: Any) -> bool:
    """Return whether the state of an optax optimiser has a schedule's step count. The state is only traced."""
    import jax
    import optax

    def is_schedule_state(node: Any) -> bool:
        if isinstance(node, optax.ScaleByScheduleState):
            return True
        return bool(getattr(node, "hyperparams_states", None))  # from optax.inject_hyperparams

    params = {"kernel": np.zeros((8, 8), np.float32)}
    opt_state = jax.eval_shape(optimizer.init, params)
    nodes = jax.tree.leaves(opt_state, is_leaf=is_schedule_state)
    return any(is_schedule_state(node) for node in nodes)
