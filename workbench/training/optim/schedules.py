"""Learning rate of the inner optimiser over the global step."""

import math
from functools import partial
from typing import Protocol

from workbench.algorithms.logged.collector import separate_call
from workbench.config import InnerConfig
from workbench.config.inner_optimizers import has_own_learning_rate
from workbench.config.registry import function_of, read_part, returns_another
from workbench.errors import ConfigError
from workbench.training.optim.optimizer_traits import DEFAULT_TRAITS, OptimizerTraits


def learning_rate_factor(inner: InnerConfig, horizon: float, g: int) -> float:
    """Return the share of the peak learning rate at global step ``g`` under a built-in schedule.

    ``constant`` is 1. The others rise as ``g / warmup`` and end at ``final_fraction`` at the ``horizon``. ``cosine``
    falls from the end of the warmup on (arXiv 1608.03983). ``wsd``, warmup-stable-decay, falls linearly over the last
    ``decay_fraction`` of the horizon (arXiv 2405.18392).
    """
    if inner.lr_schedule == "constant":
        return 1.0
    if g < inner.warmup_steps:
        return g / inner.warmup_steps
    if inner.lr_schedule == "wsd":
        start = max(inner.warmup_steps, horizon - round(inner.decay_fraction * horizon))
        return 1.0 - (1.0 - inner.min_lr_ratio) * min(1.0, max(0, g - start) / max(1, horizon - start))
    progress = min(1.0, (g - inner.warmup_steps) / max(1, horizon - inner.warmup_steps))
    return inner.min_lr_ratio + (1.0 - inner.min_lr_ratio) * 0.5 * (1.0 + math.cos(math.pi * progress))


def uses_learning_rate(inner: InnerConfig, traits: OptimizerTraits) -> bool:
    """Return whether the optimiser takes the run's learning rate, and has none of its own."""
    return not (has_own_learning_rate(inner.optimizer) or traits.scales_updates)


class LearningRateSchedule(Protocol):
    """The learning rate at a global step. A budget gives ``decay_steps`` anew for each step, in place of a horizon."""

    def __call__(self, g: int, decay_steps: float = 0.0) -> float: ...


def schedule_of(inner: InnerConfig, horizon: int, traits: OptimizerTraits = DEFAULT_TRAITS) -> LearningRateSchedule:
    """Return a run's schedule, over ``horizon`` global steps; it is 1 for an optimiser that holds its own."""
    if not uses_learning_rate(inner, traits):
        return lambda g, decay_steps=0.0: 1.0
    part = read_part(inner.lr_schedule)
    if not part.digest:
        return lambda g, decay_steps=0.0: inner.learning_rate * learning_rate_factor(inner, decay_steps or horizon, g)
    function = function_of("schedules", part)
    schedule = function(**part.options) if returns_another(function) else partial(function, **part.options)

    def learning_rate(g: int, decay_steps: float = 0.0) -> float:
        with separate_call():
            rate = float(schedule(g))
        if not 0 <= rate < math.inf:
            raise ConfigError(f"{part.name} gives the learning rate {rate} at step {g}; expected 0 or more")
        return rate

    return learning_rate
