"""Rare hand-overs of a real data-parallel process: it needs its syncer only for tape, evaluations and checkpoints."""

import math

from workbench.config.capabilities import sets_lr_schedule
from workbench.config.changes import change_config
from workbench.config.given_keys import given_keys
from workbench.config.keys import flatten
from workbench.config.length import RunLength
from workbench.config.length.conversions import horizon_of
from workbench.config.methods import METHODS, resolved
from workbench.config.methods.data_parallel import DATA_PARALLEL
from workbench.config.schema import RunConfig

SYNC_INTERVAL_MAX = 50
"""Most steps between two hand-overs, and so the most that a killed process loses."""
EVALUATION_PARTS = 5
"""Hand-overs between two evaluations at least: the first evaluations of a run come this much more often."""


def with_rare_hand_overs(config: RunConfig) -> tuple[RunConfig, str]:
    """Return a data-parallel configuration with several steps in each merge, and a note; others as they are.

    Steps, batches and learning rates stay the same, and the last merge is of the same step.
    """
    if not _allows_rare_hand_overs(config):
        return config, ""

    steps = config.rounds
    limits = [steps, SYNC_INTERVAL_MAX]
    if config.eval_every:
        limits.append(config.eval_every // EVALUATION_PARTS)
    if config.checkpoint_every:
        limits.append(config.checkpoint_every)
    sync_interval = min(limits)
    if sync_interval < 2:
        return config, ""

    changes = {
        "sync_interval": sync_interval,
        "eval_every": round(config.eval_every / sync_interval),
        "checkpoint_every": round(config.checkpoint_every / sync_interval),
    }
    length = RunLength.of(config)
    if length.rounds:
        changes["rounds"] = math.ceil(steps / sync_interval)
        changes["first_round"] = steps % sync_interval

    if config.inner.lr_schedule != "constant" and sets_lr_schedule(config):
        if not length.has_budget:
            changes["inner.decay_steps"] = horizon_of(config)
        elif changes.get("first_round") and not config.inner.decay_steps:  # whole intervals would lengthen the schedule
            return config, ""
    note = f"data_parallel hands its params to the syncer every {sync_interval} steps; with sync_interval=1 after each"
    return change_config(config, derived=changes), note


def _allows_rare_hand_overs(config: RunConfig) -> bool:
    """Return whether a run is plain data parallel, and the user counts on no merge for each step."""
    values = flatten(config)
    is_data_parallel = resolved(METHODS[DATA_PARALLEL].values, values).items() <= values.items()
    # Any other codec or correction changes the params at each merge.
    copies_params = config.codec == config.update_codec == "f32" and config.correct == "none"
    return is_data_parallel and copies_params and "sync_interval" not in given_keys(config)
