"""Settings whose default adapts to the model or the data, and which of them the user has chosen instead."""

from __future__ import annotations

import copy
from collections.abc import Iterable, Mapping
from typing import Any

from workbench.config.chosen_method import ChosenMethod
from workbench.config.examples import count_split_batches
from workbench.config.keys import SETTINGS, flatten
from workbench.config.methods import COUNTED_KEYS, current_method, user_count
from workbench.config.presets import PRESETS
from workbench.config.schema import RunConfig

EVAL_BATCHES = "eval_batches"
ADAPTING_KEYS = frozenset({"fragments", "period", "overlap", *COUNTED_KEYS, EVAL_BATCHES})


def chosen_keys(config: RunConfig) -> frozenset[str]:
    """Return those of `ADAPTING_KEYS` to which the user gave a value, even if that is the default.

    >>> sorted(chosen_keys(RunConfig().set(fragments=12, seed=3))), sorted(chosen_keys(RunConfig(rounds=7)))
    (['fragments'], ['rounds'])
    """
    keys: frozenset[str] | None = getattr(config, "_chosen_keys", None)
    if keys is None:
        values = flatten(config)
        return infer_chosen_keys(values, current_method(values, config.chosen_method))
    return keys


def infer_chosen_keys(values: Mapping[str, Any], method: ChosenMethod) -> frozenset[str]:
    """Return the `chosen_keys` of stored settings, where only a value other than the default tells a choice."""
    preset = PRESETS.get(values["preset"], {})
    defaults = {key: preset.get(key, SETTINGS[key].default) for key in ADAPTING_KEYS}
    if (split_batches := count_split_batches(values["data.validation"], values["eval_batch"])) is not None:
        defaults[EVAL_BATCHES] = split_batches

    user_values = {**values, **method.replaced}
    user_values |= {key: user_count(key, values, method).merges for key in COUNTED_KEYS}
    return frozenset(key for key in ADAPTING_KEYS if user_values[key] != defaults[key])


def record_chosen_keys(config: RunConfig, keys: Iterable[str]) -> None:
    """Note in a newly built configuration which keys the user has given."""
    object.__setattr__(config, "_chosen_keys", ADAPTING_KEYS.intersection(keys))


def with_adapting(config: RunConfig, keys: Iterable[str]) -> RunConfig:
    """Return an equal configuration in which some keys adapt as defaults do."""
    equal = copy.copy(config)
    object.__setattr__(equal, "_preset_rounds", getattr(config, "_preset_rounds", None))
    record_chosen_keys(equal, chosen_keys(config).difference(keys))
    return equal
