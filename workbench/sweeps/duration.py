"""A rough estimate of how long an experiment takes on this machine's CPU, from its arithmetic and a short timing."""

import math
import time
from collections.abc import Iterable, Sequence
from functools import cache

import numpy as np
from threadpoolctl import threadpool_limits

from workbench.config import RunConfig
from workbench.config.capabilities import knows_step_cost
from workbench.config.length.conversions import estimate_steps, merges_per_sync_interval, step_tokens
from workbench.config.sizes import parameters_of
from workbench.errors import ConfigError
from workbench.host.cores import usable_cores
from workbench.training.batches.token_counts import TokenCounter, counting_tokens, has_nominal_tokens
from workbench.utils.formatting import about, plural

START_S = 10.0
"""Imports and compilation in a new process [s]."""
IMPORTS_S = START_S / 2
RUN_S = 0.2
"""Time of a sweep's run beside its steps: its folder, its tape and its result [s]."""
STEP_S = 0.004
"""Time of a learner's step beside its arithmetic: dispatch, protocol and tape [s]."""
EFFICIENCY = 0.45
"""FLOP/s of a training step over those of a large matrix product."""
MATRIX_SIDE = 384
TIMINGS = 5


@cache
def core_flops() -> float:
    """Return the FLOP/s of one core in a float32 matrix product; it takes some milliseconds."""
    matrix = np.ones((MATRIX_SIDE, MATRIX_SIDE), np.float32)
    durations_s = []
    with threadpool_limits(1):
        for _ in range(TIMINGS):
            began_s = time.perf_counter()
            matrix @ matrix
            durations_s.append(time.perf_counter() - began_s)
    return 2 * MATRIX_SIDE**3 / min(durations_s)


def _count_steps(config: RunConfig, counter: TokenCounter | None) -> float | None:
    """Return the joint steps of a run. A budget of answers needs the ``counter``, which tokenizes the corpus."""
    if not config.until.tokens:
        return estimate_steps(config, None)
    if counter is None:
        return estimate_steps(config, step_tokens(config)) if has_nominal_tokens(config) else None
    try:
        return estimate_steps(config, counter.count_step(config))
    except ConfigError:  # the run reports it
        return None


def cpu_seconds(config: RunConfig, flops: float, counter: TokenCounter | None = None) -> float | None:
    """Return the CPU time of a run on a core of ``flops`` FLOP/s; None if the settings do not tell its size [s]."""
    if not knows_step_cost(config) or config.until.epochs:
        return None
    steps = _count_steps(config, counter)
    if steps is None:
        return None
    merges = steps * merges_per_sync_interval(vars(config)) / config.sync_interval
    evaluations = merges / config.eval_every + 1 if config.eval_every else 0
    validation_tokens = config.eval_batches * (config.eval_batch or config.inner.batch_size) * config.model.seq_len
    # 6 FLOPs for each parameter and trained token, 2 for an evaluated one.
    work = parameters_of(config.model) * (6 * steps * step_tokens(config) + 2 * evaluations * validation_tokens)
    return work / (EFFICIENCY * flops) + STEP_S * steps * config.learners


def end_within_imports(configs: Iterable[RunConfig]) -> bool:
    """Return whether one worker would have trained all these runs before a new one has imported its libraries."""
    total_s = 0.0
    for config in configs:
        run_s = cpu_seconds(config, core_flops())
        if run_s is None:
            return False
        total_s += RUN_S + run_s
        if total_s > IMPORTS_S:
            return False
    return True


def duration_s(
    configs: Sequence[RunConfig], seeds: int, cores: int, is_sweep: bool, counter: TokenCounter | None = None
) -> float | None:
    """Return the time of a sweep over these configurations, or of one run on real processes; None if unknown [s]."""
    runs_s = [cpu_seconds(config, core_flops(), counter) for config in configs]
    if None in runs_s:
        return None
    mean_s = sum(filter(None, runs_s)) / len(runs_s)
    if is_sweep:
        return START_S + mean_s * math.ceil(len(configs) * seeds / cores)
    config = configs[0]
    if config.until.seconds:  # real seconds, whatever a virtual step takes
        without_seconds = config.set({"until.seconds": 0.0, "rounds": config.rounds})
        other_limits_s = duration_s([without_seconds], 1, cores, False, counter)
        return min(START_S + config.until.seconds, other_limits_s or math.inf)
    paced_s = config.machine.min_step_s * (_count_steps(config, counter) or 0.0)
    return START_S + max(paced_s, mean_s / min(cores, config.learners))


def workload_text(runs: Sequence[RunConfig], trials: Sequence[RunConfig] = (), on: str = "") -> str:
    """Return the number of a sweep's runs and their expected time; ``trials`` are the first runs of its tuning."""
    count = f"{plural(len(runs), 'run')} to train"
    if trials:
        count += f", after {len(trials):,} or more to tune them"
    cores = 1 if on else usable_cores()
    with counting_tokens() as counter:
        seconds = duration_s([*runs, *trials], 1, cores, is_sweep=True, counter=counter)
    if seconds is None:
        return f"{count}; no time estimate until they start"
    roughly = f"roughly {about(float(f'{seconds:.2g}'))}{' or more' if trials else ''}"
    return f"{count}: {roughly} on {plural(cores, 'idle core')} of this machine's CPU"
