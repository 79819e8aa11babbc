"""Rare hand-overs of a real data-parallel process: it needs its syncer only for tape, evaluations and checkpoints."""

from __future__ import annotations

import math
from collections.abc import Collection

from workbench.config.capabilities import sets_lr_schedule
from workbench.config.keys import flatten
from workbench.config.length import NO_LIMIT, RunLength
from workbench.config.length.conversions import horizon_of
from workbench.config.methods import METHODS, current_method, resolved
from workbench.config.methods.data_parallel import COUNTS, DATA_PARALLEL
from workbench.config.schema import RunConfig

SYNC_INTERVAL_MAX = 50
"""Most steps between two hand-overs, and so the most that a killed process loses."""
EVALUATION_PARTS = 5
"""Hand-overs between two evaluations at least: the first evaluations of a run come this much more often."""


def allows_rare_hand_overs(config: RunConfig) -> bool:
    """Return whether the user chose data_parallel by name, and gave none of `COUNTS` with it or since."""
    chosen = current_method(flatten(config), config.chosen_method)
    return chosen.name == DATA_PARALLEL and not chosen.fixed_period


def with_rare_hand_overs(config: RunConfig, given: Collection[str]) -> tuple[RunConfig, str]:
    """Return a data-parallel configuration with several steps in each merge, and a note; others as they are.

    Steps, batches and learning rates stay the same, and the last merge is of the same step. ``given`` has the keys
    that the user has set.
    """
    values = flatten(config)
    is_data_parallel = resolved(METHODS[DATA_PARALLEL].values, values).items() <= values.items()
    # Any other codec or correction changes the params at each merge.
    copies_params = config.codec == config.update_codec == "f32" and config.correct == "none"
    if not is_data_parallel or not copies_params or any(key in given and values[key] for key in COUNTS):
        return config, ""
    limits = (
        SYNC_INTERVAL_MAX,
        config.eval_every and max(1, config.eval_every // EVALUATION_PARTS),
        config.checkpoint_every,
    )
    steps = config.rounds
    sync_interval = min(steps, *filter(None, limits))
    if sync_interval < 2:
        return config, ""
    length = RunLength.of(config)
    decays = config.inner.lr_schedule != "constant" and sets_lr_schedule(config)
    follows_both_limits = decays and length.has_budget and length.rounds and not config.inner.decay_steps
    if follows_both_limits and steps % sync_interval:  # whole intervals would lengthen the schedule
        return config, ""
    changes = {
        "period": sync_interval,
        "first_round": 0 if steps == NO_LIMIT else steps % sync_interval,
        "rounds": steps if steps == NO_LIMIT else math.ceil(steps / sync_interval),
        "eval_every": round(config.eval_every / sync_interval),
        "snapshot_every": round(config.checkpoint_every / sync_interval),
    }
    if decays and not length.has_budget:
        changes["inner.horizon"] = horizon_of(config)
    note = f"data_parallel hands its params to the syncer every {sync_interval} steps; with sync_interval=1 after each"
    return config.set(changes), note
