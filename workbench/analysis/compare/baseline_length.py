"""The length and the learning rate schedule of a run's data-parallel baseline, from the steps on its tape."""

from __future__ import annotations

import math
from typing import Any

import numpy as np

from workbench.analysis.tables import Tables
from workbench.config.budgets import NO_LIMIT, has_guessed_horizon, horizon_of, joint_sequences
from workbench.config.capabilities import makes_batches, plans_tokens, sets_lr_schedule
from workbench.config.keys import flatten
from workbench.config.length import RunLength
from workbench.config.validate import idle_beside

LAST_STEPS = 4
"""Steps of each learner, on average, among which the furthest place in the schedule is looked for."""
SCALE_TOLERANCE = 0.05
"""Share by which a baseline's steps may differ from those of its run's schedule, which then stays as it is."""


def _measure_batch_tokens(tables: Tables) -> tuple[np.ndarray, np.ndarray]:
    """Return the tokens of each step (step,), and its size in micro-batches of the configured size (step,)."""
    config = tables.config
    steps = tables["steps"]
    tokens = np.asarray(steps["tokens"])
    sizes = np.asarray(steps["accumulation"], float)
    if not plans_tokens(config):
        sizes = np.ones(len(tokens))
    elif makes_batches(config):  # custom batches keep their size, whatever a step asks for
        sizes = sizes * np.asarray(steps["batch"]) / config.inner.batch
    has_tokens = tokens > 0  # a script's loop may end with empty steps
    return tokens[has_tokens], sizes[has_tokens]


def measure_step_tokens(tables: Tables) -> float:
    """Return the mean tokens in one step of all learners together; the run must have made a step."""
    config = tables.config
    tokens, sizes = _measure_batch_tokens(tables)
    joint_size = joint_sequences(config) / config.inner.batch if plans_tokens(config) else config.learners
    if config.data.own:  # learners may have batches of their own sizes, and each counts once in a joint step
        learners = np.asarray(tables["steps"]["learner"])[np.asarray(tables["steps"]["tokens"]) > 0]
        means = [tokens[learners == each].sum() / sizes[learners == each].sum() for each in np.unique(learners)]
        return float(joint_size * np.mean(means))
    return round(float(joint_size * tokens.sum() / sizes.sum()), 6)


def plan_baseline_length(tables: Tables, tokens: float, step_tokens: float) -> dict[str, Any]:
    """Return the settings with which steps of ``step_tokens`` process ``tokens`` under the schedule of a run."""
    config = tables.config
    steps = round(tokens / step_tokens)
    if not sets_lr_schedule(config):
        return {"rounds": steps, "inner.horizon": 0}

    decay_steps, warmup = _fit_schedule(tables, steps, step_tokens)
    schedule = {"inner.horizon": decay_steps, "inner.warmup": warmup}
    settings = flatten(config)
    # A setting without effect stays as it is, or the baseline would get a note about it.
    length = {"rounds": steps} | {key: value for key, value in schedule.items() if not idle_beside(key, settings, "")}
    batch_tokens, sizes = _measure_batch_tokens(tables)
    are_batches_equal = np.allclose(batch_tokens / sizes, batch_tokens[0] / sizes[0])
    has_whole_schedule = abs(decay_steps - steps) <= max(1, SCALE_TOLERANCE * steps)
    # A number of steps gives the tokens of padded batches only on average, and a run of rounds begins one step more.
    needs_budget = RunLength.of(config).has_budget or not are_batches_equal
    if not (needs_budget and has_whole_schedule):
        return length
    chosen_steps = decay_steps if config.inner.horizon else 0
    return length | {"rounds": NO_LIMIT, "until.tokens": round(tokens), "inner.horizon": chosen_steps}


def _fit_schedule(tables: Tables, steps: int, step_tokens: float) -> tuple[int, int]:
    """Return decay steps and warmup with which a baseline of so many ``steps`` gets as far as the run did."""
    config = tables.config
    warmup = config.inner.warmup
    if has_guessed_horizon(config):
        return math.ceil(config.until.tokens / step_tokens), warmup
    if config.inner.horizon:
        return config.inner.horizon, warmup

    reached_steps, decay_steps = _read_schedule_end(tables)
    scale = steps / reached_steps
    if abs(scale - 1) <= SCALE_TOLERANCE:
        scale = 1.0
    return min(max(1, round(scale * decay_steps)), NO_LIMIT), round(scale * warmup)


def _read_schedule_end(tables: Tables) -> tuple[int, float]:
    """Return how many steps of its schedule a run has made, and the length that the schedule had by then."""
    steps = tables["steps"]
    count = LAST_STEPS * tables.config.learners
    events = np.asarray(steps["event"])[-count:]
    details = tables.details.read(events)
    places = []
    for event, global_step in zip(events.tolist(), np.asarray(steps["g"])[-count:].tolist(), strict=True):
        detail = details.get(event, {})
        reached_steps = global_step + detail.get("schedule_offset", 0) + 1
        places.append((reached_steps, detail.get("decay_steps") or horizon_of(tables.config)))
    return max(places)
