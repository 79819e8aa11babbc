"""The checkpoints that small presets and scripts count in merges, so that a what-if can start near its fork.

No user asked for these. So they replace no timed checkpoint, and runs that are made by the hundred go without them.
"""

from workbench.config.given_keys import given_keys
from workbench.config.length import is_limit
from workbench.config.length.conversions import horizon_of
from workbench.config.presets import PRESETS
from workbench.config.schema import RunConfig

SCRIPT_STEPS_MIN = 100
"""Length from which the run of a script saves checkpoints for effects [global steps]."""
OLDER_MAX = 16
"""Most checkpoints that stay beside the newest, however small they are."""


def preset_interval(config: RunConfig) -> int:
    """Return the merges between two checkpoints in the preset of a configuration; 0 if that counts none."""
    return int(PRESETS.get(config.preset, {}).get("checkpoint_every", 0))


def has_preset_checkpoints(config: RunConfig) -> bool:
    """Return whether a run counts merges between checkpoints only because its preset does."""
    return bool(config.checkpoint_every) and "checkpoint_every" not in given_keys(config)


def late_checkpoints(config: RunConfig) -> tuple[int, ...]:
    """Return the merges after which the run of a script saves a checkpoint, unless it has a schedule of its own.

    Each halves the rest of the run. So the way from a checkpoint to a fork is no longer than one arm of an effect.
    """
    if not config.script.command or config.checkpoint_every or config.checkpoint_every_s:
        return ()
    if not is_limit(config.rounds) or horizon_of(config) < SCRIPT_STEPS_MIN:
        return ()
    remaining = (config.rounds // 2**halvings for halvings in range(1, config.script.checkpoints + 1))
    # The last merge of each fragment comes after the loop.
    return tuple(config.rounds - merges for merges in remaining if merges > config.fragments)


def autosave_interval_s(config: RunConfig) -> float:
    """Return the time after which real processes save a checkpoint unasked [s]; 0 if a schedule replaces that.

    With a larger model or a longer sync interval, the merges that a small preset counts can take hours.
    """
    if config.checkpoint_every_s or (config.checkpoint_every and not preset_interval(config)):
        return 0.0
    return config.machine.autosave_s
