"""Defaults that follow other settings until the user gives a value: length, fragments, clipping and validation."""

from __future__ import annotations

import dataclasses
from collections.abc import Collection, Mapping
from typing import Any

from workbench.config import examples
from workbench.config.chosen_keys import EVAL_BATCHES, record_chosen_keys
from workbench.config.chosen_method import ChosenMethod
from workbench.config.clipping import MAX_GRAD_NORM, default_max_grad_norm
from workbench.config.keys import SETTINGS, flatten
from workbench.config.length import BUDGET_KEYS, NO_LIMIT, RunLength
from workbench.config.methods import current_method, is_whole, user_count
from workbench.config.presets import PRESETS
from workbench.config.schema import RunConfig


def chooses_clipping(values: Mapping[str, Any], otherwise: bool = False) -> bool:
    """Return whether some values choose ``inner.max_grad_norm``; ``otherwise`` if they lack it.

    A stored configuration spells out every key, so there only another value than the default is a choice.
    """
    if MAX_GRAD_NORM not in values:
        return otherwise
    if not is_whole(values):
        return True
    optimizer = values.get("inner.optimizer", SETTINGS["inner.optimizer"].default)
    return bool(values[MAX_GRAD_NORM] != default_max_grad_norm(optimizer))


def implied_fragments(values: Mapping[str, Any], chosen: Collection[str]) -> dict[str, int]:
    """Return a custom model's default of ``fragments`` if a short sync interval lowers it.

    Its tensors may lower it further, so no refusal could name the value to type.
    """
    if values["model.own"] and "fragments" not in chosen and values["period"] < values["fragments"]:
        return {"fragments": values["period"]}
    return {}


def with_adapted_defaults(
    config: RunConfig, changes: Mapping[str, Any], preset_rounds: int, chosen: Collection[str]
) -> RunConfig:
    """Return `_with_length` of a configuration that evaluates all of its validation split, unless the user limits that.

    ``chosen`` are the keys that the user has given, now or earlier.
    """
    split_batches = examples.count_split_batches(config.data.validation, config.eval_batch)
    if split_batches is not None and EVAL_BATCHES not in chosen:
        config = dataclasses.replace(config, eval_batches=split_batches)
    config = _with_length(config, changes, preset_rounds)
    record_chosen_keys(config, chosen)
    return config


def _with_length(config: RunConfig, changes: Mapping[str, Any], preset_rounds: int) -> RunConfig:
    """Return a changed configuration in which a budget has replaced ``rounds`` that nobody chose.

    Parameters
    ----------
    config : RunConfig
        Newly built, with the ``changes``.
    changes : mapping
        The values that were given, by dotted key.
    preset_rounds : int
        The rounds from the preset before these changes; 0 if the user had chosen them.
    """
    if "rounds" in changes:
        preset_rounds = 0
    elif preset_rounds and config.rounds != NO_LIMIT:
        preset_rounds = config.rounds  # a method may have converted them

    if preset_rounds and changes.keys() & BUDGET_KEYS:
        rounds = NO_LIMIT if RunLength.of(config).has_budget else preset_rounds
        config = dataclasses.replace(config, rounds=rounds)
    object.__setattr__(config, "_preset_rounds", preset_rounds)
    return config


def has_chosen_length(config: RunConfig) -> bool:
    """Return whether the user gave a run its length, as ``rounds`` or as a budget."""
    return RunLength.of(config).has_budget or not preset_rounds_of(config)


def preset_rounds_of(config: RunConfig) -> int:
    """Return the rounds that a configuration has from its preset; 0 if the user chose them."""
    preset_rounds: int | None = getattr(config, "_preset_rounds", None)
    if preset_rounds is None:
        values = flatten(config)
        return stored_preset_rounds(values, current_method(values, config.chosen_method))
    return preset_rounds


def stored_preset_rounds(values: Mapping[str, Any], chosen: ChosenMethod) -> int:
    """Return the ``rounds`` among all settings if they are their preset's, perhaps converted by a method; else 0."""
    preset_rounds = PRESETS.get(values["preset"], {}).get("rounds", SETTINGS["rounds"].default)
    is_unchanged = user_count("rounds", values, chosen).merges == preset_rounds
    return int(values["rounds"]) if is_unchanged else 0
