"""Speed of this machine without a run: the training step, a merge, and the transfer of a fragment."""

import os
from collections.abc import Callable
from typing import Any

from workbench.algorithms.companions import is_companion
from workbench.config import RunConfig
from workbench.config.layouts import refuse_listed_layouts
from workbench.engine import microbenchmarks
from workbench.errors import ConfigError
from workbench.host.cores import usable_cores
from workbench.training.devices.environment import fingerprint
from workbench.training.tensors.initial_weights import fragmentation_of

WARM_S = 0.5
"""Longest warm-up before a measurement of steps [s]."""


def measure_machine(
    config: RunConfig, seconds: float, announce: Callable[[str], None] = lambda stage: None
) -> dict[str, Any]:
    """Measure the speeds that matter for a config.

    Parameters
    ----------
    config
        Settings of a run of the built-in trainer.
    seconds
        Duration of each measurement of steps.
    announce
        Called with the name of each stage before it begins.

    Returns
    -------
    dict
        ``reference`` has a `StepThroughput` for one learner, and one for all learners at once. ``merge`` and ``wire``
        have the speed [bytes/s], that of a plain copy, and their ratio. The other entries describe config and machine.
    """
    refuse_listed_layouts(config, "workbench bench")
    load_before, _, _ = os.getloadavg()
    reference = []
    for learners in sorted({1, config.learners}):
        announce(f"the step alone, {learners} at once, {seconds:g} s")
        try:
            with microbenchmarks.ReferenceWorkers(config, learners) as workers:
                workers.measure(min(WARM_S, seconds))
                reference.append(microbenchmarks.rates_of(workers.measure(seconds))._asdict())
        except microbenchmarks.ReferenceFailed as error:
            raise ConfigError(str(error)) from error

    announce("a merge and a fragment transfer")
    merge = microbenchmarks.merging(config)
    wire = microbenchmarks.wire()
    tensors = fragmentation_of(config).tensors
    return {
        "preset": config.preset,
        "parameters": sum(tensor.size for tensor in tensors if not is_companion(tensor.name)),
        "tokens_a_step": config.inner.batch_size * config.inner.gradient_accumulation_steps * config.model.seq_len,
        "learners": config.learners,
        "cores": usable_cores(),
        "load_before": load_before,
        "threads": config.machine.threads,
        "merge_rule": config.merge,
        "outer": config.outer,
        "reference": reference,
        "merge": {**merge._asdict(), "ratio": merge.ratio},
        "wire": {**wire._asdict(), "ratio": wire.ratio},
        "fingerprint": fingerprint(device=False),
    }
