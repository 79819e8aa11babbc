"""The length and the learning rate schedule of a run's data-parallel baseline, from the steps on its tape."""

import math
from typing import NamedTuple

import numpy as np

from workbench.analysis.compare.setting_history import Settings
from workbench.analysis.tables import Tables
from workbench.config.capabilities import makes_batches, plans_tokens, sets_lr_schedule
from workbench.config.idle_settings import idle_beside
from workbench.config.keys import flatten
from workbench.config.length import NO_LIMIT, RunLength
from workbench.config.length.conversions import has_guessed_horizon, horizon_of, joint_sequences
from workbench.utils.array_type import Array

LAST_STEPS = 4
"""Steps of each learner, on average, among which the furthest place in the schedule is looked for."""
SCALE_TOLERANCE = 0.05
"""Share by which a baseline's steps may differ from those of its run's schedule, which then stays as it is."""


class _StepBatches(NamedTuple):
    """The steps of a run that had any tokens, each (step,).

    learner, tokens: who made the step, and on how many tokens
    micro_batches: its size in micro-batches of the configured size; 1 if the configuration does not plan it
    """

    learner: Array
    tokens: Array
    micro_batches: Array


def _read_step_batches(tables: Tables) -> _StepBatches:
    config = tables.config
    steps = tables["steps"]
    tokens = np.asarray(steps["tokens"])
    accumulation = np.asarray(steps["accumulation"], float)
    if not plans_tokens(config):
        micro_batches: Array = np.ones(len(tokens))
    elif makes_batches(config) or config.inner.batch_sizes:
        micro_batches = accumulation * np.asarray(steps["batch"]) / config.inner.batch_size
    else:  # custom batches keep their size, whatever a step asks for
        micro_batches = accumulation

    has_tokens = tokens > 0  # a script's loop may end with empty steps
    return _StepBatches(
        learner=np.asarray(steps["learner"])[has_tokens],
        tokens=tokens[has_tokens],
        micro_batches=micro_batches[has_tokens],
    )


def measure_step_tokens(tables: Tables) -> float:
    """Return the mean tokens in one step of all learners together; the run must have made a step.

    These are the configured micro-batches of such a step, times the recorded tokens per micro-batch.
    """
    config = tables.config
    batches = _read_step_batches(tables)
    global_micro_batches: float = config.learners
    if plans_tokens(config):
        global_micro_batches = joint_sequences(config) / config.inner.batch_size
    if not config.data.custom:
        step_tokens = global_micro_batches * batches.tokens.sum() / batches.micro_batches.sum()
        return round(float(step_tokens), 6)

    # Learners may have batches of their own sizes, and each counts once in a global step, however fast it was.
    tokens_per_micro_batch = []
    for learner in np.unique(batches.learner):
        rows = batches.learner == learner
        tokens_per_micro_batch.append(batches.tokens[rows].sum() / batches.micro_batches[rows].sum())
    return float(global_micro_batches * np.mean(tokens_per_micro_batch))


def plan_baseline_length(tables: Tables, tokens: float, step_tokens: float) -> Settings:
    """Return the settings that end a baseline after a run's tokens, at the same stage of the learning rate schedule.

    It ends by ``rounds``, each of one step. It ends by ``until.tokens`` instead if it covers its whole schedule, and
    the run had a budget or unequal batches.

    Parameters
    ----------
    tables : Tables
        The run.
    tokens, step_tokens : float
        The tokens that the baseline processes in all, and in one step.
    """
    config = tables.config
    steps = round(tokens / step_tokens)
    if not sets_lr_schedule(config):
        return {"rounds": steps, "inner.decay_steps": 0}

    decay_steps, warmup_steps = _fit_schedule(tables, steps, step_tokens)
    run_settings = flatten(config)
    changes = {"rounds": steps}
    for key, value in (("inner.decay_steps", decay_steps), ("inner.warmup_steps", warmup_steps)):
        # A setting without effect stays as it is, or the baseline would get a note about it.
        if not idle_beside(key, run_settings, ""):
            changes[key] = value

    # A number of steps gives the tokens of padded batches only on average, and a run of rounds begins one step more.
    needs_budget = RunLength.of(config).has_budget or not _has_equal_micro_batches(tables)
    covers_whole_schedule = abs(decay_steps - steps) <= max(1, SCALE_TOLERANCE * steps)
    if needs_budget and covers_whole_schedule:
        changes["rounds"] = NO_LIMIT
        changes["until.tokens"] = round(tokens)
        changes["inner.decay_steps"] = (
            decay_steps if config.inner.decay_steps else 0
        )  # 0 fits the schedule to the budget
    return changes


def _has_equal_micro_batches(tables: Tables) -> bool:
    batches = _read_step_batches(tables)
    tokens_per_micro_batch = batches.tokens / batches.micro_batches
    return np.allclose(tokens_per_micro_batch, tokens_per_micro_batch[0])


def _fit_schedule(tables: Tables, steps: int, step_tokens: float) -> tuple[int, int]:
    """Return the decay steps and warmup steps of a baseline that makes ``steps`` steps of ``step_tokens`` tokens.

    Decay steps that were guessed from a token budget are computed anew, and those that the user set are kept. Any other
    schedule is scaled, so that the baseline gets as far in it as the run did.
    """
    config = tables.config
    warmup_steps = config.inner.warmup_steps
    if has_guessed_horizon(config):
        return math.ceil(config.until.tokens / step_tokens), warmup_steps
    if config.inner.decay_steps:
        return config.inner.decay_steps, warmup_steps

    reached_steps, decay_steps = _read_schedule_end(tables)
    scale = steps / reached_steps
    if abs(scale - 1) <= SCALE_TOLERANCE:
        scale = 1.0
    scaled_decay_steps = max(1, round(scale * decay_steps))
    return min(scaled_decay_steps, NO_LIMIT), round(scale * warmup_steps)


def _read_schedule_end(tables: Tables) -> tuple[int, float]:
    """Return how far a run's furthest learner got in the learning rate schedule, and its length by then [steps].

    A step records ``schedule_offset`` if a schedule by tokens was ahead of the global step or behind it. It records
    ``decay_steps`` if a budget gave the schedule's length.
    """
    row_count = LAST_STEPS * tables.config.learners
    events = np.asarray(tables["steps"]["event"])[-row_count:]
    global_steps = np.asarray(tables["steps"]["g"])[-row_count:]
    details = tables.details.read(events)

    places = []
    for event, global_step in zip(events.tolist(), global_steps.tolist(), strict=True):
        detail = details.get(event, {})
        reached_steps = global_step + detail.get("schedule_offset", 0) + 1
        decay_steps = detail.get("decay_steps") or horizon_of(tables.config)
        places.append((reached_steps, decay_steps))
    return max(places)
