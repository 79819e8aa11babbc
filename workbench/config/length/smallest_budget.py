"""The refusal of a budget that would end a run before its first merge.

The last rounds of a budget merge whatever work there is. So a learner needs only one step that began with the syncer's
params. A learner that never waits (``lead = none``) makes steps before these have arrived, at least one.
"""

from __future__ import annotations

import math
from statistics import fmean

from workbench.config.schema import RunConfig
from workbench.errors import ConfigError

PARAM_BYTES = 4
START_MESSAGES = 3
"""Message delays between the start of training and the syncer's news of a learner's first useful step."""
JITTER_DEVIATIONS = 3
"""Standard deviations by which a virtual step is allowed to take longer than its mean."""


def _list_slowdowns(config: RunConfig) -> tuple[float, ...]:
    return (*config.virtual.slow, *[1.0] * config.learners)[: config.learners]


def estimate_first_transfer_s(config: RunConfig, param_count: int) -> float:
    """Return the time in which the learners of a virtual run download their first params [s]."""
    virtual = config.virtual
    bandwidths = filter(None, (virtual.bandwidth, virtual.syncer_bandwidth / config.learners))
    return PARAM_BYTES * param_count / min(bandwidths, default=math.inf)


def check_token_budget(config: RunConfig, step_tokens: float, transfer_s: float = 0.0) -> None:
    """Raise `ConfigError` if ``until.tokens`` is too small for a merge.

    ``step_tokens`` are those of a joint step, and ``transfer_s`` is the `estimate_first_transfer_s` of a virtual run.
    """
    lost_steps = 0
    if config.lead is None:
        mean_speed = fmean(1 / slowdown for slowdown in _list_slowdowns(config))
        lost_steps = 1 + math.floor(transfer_s * mean_speed / config.virtual.step_s)
    # A step that is begun is finished. But a budget below one joint step would be exceeded many times over.
    smallest = max(math.floor(lost_steps * step_tokens) + 1, math.ceil(step_tokens))
    if 0 < config.until.tokens < smallest:
        raise ConfigError(
            f"a budget of {config.until.tokens:,} tokens is too small for one merge, since a step of all learners "
            f"has {step_tokens:,.0f}; the smallest that works is until.tokens={smallest}",
            code="out_of_range",
            key="until.tokens",
        )


def check_virtual_time_budget(config: RunConfig, transfer_s: float = 0.0) -> None:
    """Raise `ConfigError` if ``until.seconds`` of virtual time may be over before there is work to merge."""
    virtual = config.virtual
    if not config.until.seconds or virtual.step_model == "trace":  # the settings do not tell a trace's durations
        return

    step_s = virtual.step_s * min(_list_slowdowns(config))
    if virtual.step_model != "fixed":
        step_s *= 1 + JITTER_DEVIATIONS * virtual.jitter
    steps = 2 if config.lead is None else 1
    smallest_s = round(transfer_s + steps * step_s + START_MESSAGES * virtual.delay_s, 6)
    if config.until.seconds < smallest_s:
        raise ConfigError(
            f"a budget of {config.until.seconds:g} s may end the run before a step that can be merged; with "
            f"virtual.step_s = {virtual.step_s:g} the smallest that works is until.seconds={smallest_s}",
            code="out_of_range",
            key="until.seconds",
        )
