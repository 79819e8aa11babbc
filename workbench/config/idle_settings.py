"""Notes on settings that the user gave, and that have no effect beside the others."""

from collections import defaultdict
from collections.abc import Iterable, Mapping
from typing import Any

from workbench.config.custom_limits import find_ignoring_part
from workbench.config.declaration import holds
from workbench.config.differences import diff, starting_point
from workbench.config.examples import SPLIT_KEY, names_examples, names_split
from workbench.config.exchanges import has_free_merges
from workbench.config.given_keys import given_keys
from workbench.config.inner_optimizers import has_own_learning_rate
from workbench.config.keys import SETTINGS, flatten
from workbench.config.methods import is_joint
from workbench.config.registry import read_part
from workbench.config.schema import RunConfig
from workbench.config.script_limits import why_ignored
from workbench.config.shared_data import SHARED_KEY
from workbench.config.validate import SYNCER_BANDWIDTH

SCHEDULE_KEYS = (
    "inner.learning_rate",
    "inner.lr_schedule",
    "inner.warmup_steps",
    "inner.min_lr_ratio",
    "inner.decay_fraction",
)
OUTER_KEYS = ("outer", "outer_learning_rate", "outer_momentum")
SYNCER_COSTS = ("virtual.delay_jitter", "virtual.packet_loss", "virtual.merge_s", SYNCER_BANDWIDTH)
"""Settings that count as 0 for ``data_parallel``, whose all-reduce has no syncer and takes its mean time."""


def idle_beside(key: str, values: Mapping[str, Any], clock: str) -> str:
    """Return the value or option that keeps a setting from having an effect; empty if it has one.

    Parameters
    ----------
    key : str
        Key of the setting.
    values : mapping
        All current settings, by dotted key.
    clock : str
        ``real`` or ``virtual``.
    """
    setting = SETTINGS[key]
    places_copies = key == "machine.devices" and values.get("script.command")  # they are processes on both clocks
    if setting.clock not in ("", clock) and not places_copies:
        return f"--clock {clock}"
    if values.get("script.command") and why_ignored(key) and not (key == "data.streams" and is_joint(values)):
        return "a training script"
    if part := find_ignoring_part(key, values):
        return part
    if key in SCHEDULE_KEYS and has_own_learning_rate(values["inner.optimizer"]):
        return "an inner.optimizer that has its own learning rate"
    if key in OUTER_KEYS and values.get("inner.payload") == "gradient":
        return "inner.payload = gradient"
    if key in SYNCER_COSTS and is_joint(values):
        return "method = data_parallel"
    if key == "virtual.merge_s" and has_free_merges(values):
        return "grads that are all-reduced in a ring"
    if key == "inner.learning_rate" and read_part(values["inner.lr_schedule"]).digest:
        return "a custom inner.lr_schedule"
    if key == "data.holdout_every" and names_split(values.get(SPLIT_KEY, "")):
        return "a validation split"
    if key == SHARED_KEY and not values.get("script.command") and not _has_data_function(values):
        return "batches that the run deals out"
    awaits_split = key == SPLIT_KEY and not values[key] and names_examples(values.get("data.custom", ""))
    if key == SPLIT_KEY and not names_split(values[key]) and not awaits_split:  # a glob
        if values["data.files"] == "pictures":
            return "a folder of images"
        if values["data.source"] != "path":
            return f"data.source = {values['data.source']}"
    if key == "inner.batch_size" and _lists_all_batch_sizes(values):
        return "inner.batch_sizes for all learners"
    if key == "inner.grad_reduction" and values.get("inner.meshes"):
        return ""
    if holds(setting.acts_with, values):
        return ""
    other_key = setting.acts_with[0]
    value = values.get(other_key, "none")  # the compared settings of a built-in run lack the keys of a script
    if value == "":
        return f"an empty {other_key}"
    if isinstance(value, float):
        value = f"{value:g}"
    return f"{other_key} = {value}"


def _has_data_function(values: Mapping[str, Any]) -> bool:
    data = values.get("data.custom", "")
    return bool(data) and not names_examples(data)


def _lists_all_batch_sizes(values: Mapping[str, Any]) -> bool:
    batch_sizes = values.get("inner.batch_sizes")
    learners = values.get("learners")  # among compared settings it may be a history
    return isinstance(batch_sizes, tuple | list) and isinstance(learners, int) and len(batch_sizes) >= learners


def syncer_bandwidth_in_force(values: Mapping[str, Any], clock: str = "virtual") -> float:
    """Return the limit that the settings put on the syncer's link [B/s]; 0 if there is none, or it has no effect."""
    if idle_beside(SYNCER_BANDWIDTH, values, clock):
        return 0.0
    return float(values[SYNCER_BANDWIDTH])


def idle_notes(values: Mapping[str, Any], keys: Iterable[str], clock: str) -> list[str]:
    """Return one line for each reason why some of the keys have no effect.

    Parameters
    ----------
    values, clock
        As for `idle_beside`.
    keys : iterable of str
        The keys that the user gave.

    Examples
    --------
    >>> idle_notes(flatten(RunConfig()), ["grace_s"], "real")
    ['grace_s has no effect with grace = adaptive; for a fixed window, give the duration as grace']
    """
    keys_by_cause = defaultdict(list)
    for key in sorted(set(keys)):
        if key in ("update_codec.feedback", "update_codec.decay"):
            keys_by_cause["the syncer's error feedback, which is always on"].append(key)
        elif key == "recovery" and _recovers_without_checkpoints(values):
            keys_by_cause["checkpoint_every = 0, until you save a checkpoint"].append(key)
        elif key in SETTINGS and (cause := idle_beside(key, values, clock)):
            if key == "grace_s":
                cause += "; for a fixed window, give the duration as grace"
            keys_by_cause[cause].append(key)
    return [
        f"{', '.join(idle_keys)} {'has' if len(idle_keys) == 1 else 'have'} no effect with {cause}"
        for cause, idle_keys in keys_by_cause.items()
    ]


def _recovers_without_checkpoints(values: Mapping[str, Any]) -> bool:
    return values["recovery"] == "checkpoint" and not (values["checkpoint_every"] or values["checkpoint_every_s"])


def idle_in(config: RunConfig, clock: str) -> list[str]:
    """Return notes on the keys to which the user gave another value than the preset has."""
    keys = given_keys(config).intersection(diff(starting_point(config), config))
    return idle_notes(flatten(config), keys, clock)


def idle_in_all(configs: Iterable[RunConfig], clock: str) -> list[str]:
    """Return the notes of `idle_in` that hold for all of some configurations."""
    first, *others = (idle_in(config, clock) for config in configs)
    return [note for note in first if all(note in notes for notes in others)]
