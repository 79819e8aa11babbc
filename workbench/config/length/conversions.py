"""Conversions between the tokens, steps, merges and seconds of a run."""

import math
from collections.abc import Mapping
from typing import Any

from workbench.config.capabilities import plans_tokens
from workbench.config.layouts import get_batch_size
from workbench.config.length.limits import NO_LIMIT, RunLength
from workbench.config.schema import RunConfig


def joint_sequences(config: RunConfig) -> int:
    """Return the sequences or examples in one step of all learners together."""
    if config.global_batch:
        return config.global_batch
    micro_batch_sequences = sum(get_batch_size(config, learner) for learner in range(config.learners))
    return micro_batch_sequences * config.inner.gradient_accumulation_steps


def joint_micro_batches(config: RunConfig) -> int:
    """Return the micro-batches in one step of all learners together."""
    inner = config.inner
    return config.global_batch // inner.batch_size or config.learners * inner.gradient_accumulation_steps


def step_tokens(config: RunConfig) -> int:
    """Return the tokens of one step of all learners together, if each sequence has ``model.seq_len`` tokens.

    That holds for built-in models with built-in data.
    `workbench.training.batches.token_counts` counts them for any run.
    """
    return joint_sequences(config) * config.model.seq_len


def estimate_steps(config: RunConfig, step_tokens: float | None) -> float | None:
    """Return the joint steps until the first limit of a virtual run in which nothing fails or waits.

    ``step_tokens`` are those of a joint step, or None if they are unknown. The result is None if no limit tells it.
    """
    length = RunLength.of(config)
    limits: list[float] = []
    if length.rounds is not None:
        limits.append(length.rounds * config.sync_interval / merges_per_sync_interval(vars(config)))
    if length.tokens and step_tokens:
        limits.append(math.ceil(length.tokens / step_tokens))
    if length.seconds:
        limits.append(max(1, round(length.seconds / config.virtual.step_s)))
    return min(limits, default=None)


def merges_per_fragment(pace: str, learners: int, quorum: int) -> float:
    """Return how often a fragment is merged while a learner makes H steps.

    Parameters
    ----------
    pace, learners, quorum
        The settings of these names. With the pace ``any_step`` the rate depends on the grace window; the result is
        that of a window which gathers all learners.
    """
    if pace == "arrivals":
        return learners / quorum
    return 1.0


def merges_per_sync_interval(values: Mapping[str, Any]) -> float:
    """Return the merges of all fragments in H steps."""
    return float(values["fragments"] * merges_per_fragment(values["pace"], values["learners"], values["quorum"]))


def planned_merges(config: RunConfig) -> int:
    """Return ``rounds``, or fewer if the nominal tokens of a step say that the run ends earlier.

    Stored runs with a budget derive a learner's ``ctx.elapsed`` from it, and replay only with these very values.
    """
    if config.pace == "any_step":
        return config.rounds
    return nominal_merges(config)


def nominal_merges(config: RunConfig) -> int:
    """Return the merges of a run at the rate of `merges_per_fragment`, from which its steps and its time follow."""
    if not plans_tokens(config):
        return config.rounds

    if config.until.tokens:
        steps = _count_nominal_budget_steps(config)
    elif config.rounds == NO_LIMIT and 0 < config.inner.decay_steps < NO_LIMIT:
        steps = config.inner.decay_steps
    else:
        return config.rounds
    merges = math.ceil(steps * merges_per_sync_interval(vars(config)) / config.sync_interval)
    return min(config.rounds, merges)


def _count_nominal_budget_steps(config: RunConfig) -> int:
    """Return the joint steps of `step_tokens` each that use up ``until.tokens``."""
    return math.ceil(config.until.tokens / step_tokens(config))


def nominal_seconds(config: RunConfig) -> float:
    """Return the time of a run's planned steps, at P merges in each H steps [s of virtual time].

    Stored runs redraw their random faults for this time, so it must stay as it is, although it ignores custom data.
    """
    planned_s = nominal_merges(config) * config.sync_interval / config.fragments * config.virtual.step_s
    return min(planned_s, config.until.seconds or math.inf)


def horizon_of(config: RunConfig) -> int:
    """Return the global steps over which the learning rate falls, unless a budget drives the schedule.

    That is ``inner.decay_steps``, or if it is 0 the `steps_of_rounds`.
    """
    return config.inner.decay_steps or steps_of_rounds(config)


def steps_of_rounds(config: RunConfig) -> int:
    """Return the global steps that a run's ``rounds`` take, at `merges_per_sync_interval` merges in every H steps."""
    return math.ceil(config.rounds * config.sync_interval / merges_per_sync_interval(vars(config)))


def has_guessed_horizon(config: RunConfig) -> bool:
    """Return whether a stored run with custom data has a horizon that was derived from the nominal `step_tokens`."""
    return bool(config.data.custom) and horizon_of(config) == _count_nominal_budget_steps(config)
