"""The settings that have an effect on a run, and the learning rates among them."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Any

from workbench.config.capabilities import can_scale_batch
from workbench.config.idle_settings import idle_beside
from workbench.config.keys import SETTINGS, flatten, options_of
from workbench.config.schema import RunConfig

OUTER_LEARNING_RATES = ("outer_rate", "outer.rate", "outer.learning_rate", "outer.lr", "outer_rate.peak")
"""The setting of the built-in outer optimisers, and the usual names of the option of any other one or a schedule."""
LEARNING_RATES = ("inner.rate", *OUTER_LEARNING_RATES)
UNKNOWN_OUTER = "outer"
"""Stand-in for the key of an outer learning rate that is none of `OUTER_LEARNING_RATES`."""


def effective_values(config: RunConfig) -> dict[str, Any]:
    """Return the settings and options of parts that have an effect in virtual time, by key."""
    settings = flatten(config)
    values = {key: value for key, value in settings.items() if not idle_beside(key, settings, "virtual")}
    for key, value in settings.items():
        if SETTINGS[key].slot and value:
            values |= options_of(key, value)
    # Plain averaging, as in data parallel and local SGD.
    if config.outer == "sgd" and config.outer_learning_rate == 1.0:
        values.pop("outer_rate", None)
    return values


def learning_rates(config: RunConfig) -> list[str]:
    """Return the keys of the learning rates that a run has."""
    values = effective_values(config)
    if not can_scale_batch(config):  # a script's own rate suits its one batch size
        values.pop("inner.rate")
    return [key for key in LEARNING_RATES if isinstance(values.get(key), float)]


def has_unknown_outer_learning_rate(config: RunConfig) -> bool:
    """Return whether a run has an outer optimiser whose learning rate is none of `OUTER_LEARNING_RATES`."""
    values = effective_values(config)
    is_scheduled = isinstance(values.get("outer_rate"), str)
    if values.get("outer", "sgd") == "sgd" and not is_scheduled:  # it has ``outer_rate``, or no learning rate at all
        return False
    return set(OUTER_LEARNING_RATES).isdisjoint(learning_rates(config))


def needed_tuning(config: RunConfig) -> list[str]:
    """Return the learning rates that a fair comparison tunes: `learning_rates`, and perhaps `UNKNOWN_OUTER`."""
    keys = learning_rates(config)
    if has_unknown_outer_learning_rate(config):
        keys.append(UNKNOWN_OUTER)
    return keys


def untuned_of(needed: Iterable[str], tuned: Collection[str]) -> str:
    """Return which of `needed_tuning` are left, as words; any tuned option of ``outer`` counts for `UNKNOWN_OUTER`.

    >>> untuned_of(["inner.rate", "outer"], ["outer.step_size"])
    'inner.rate'
    """
    if any(key.startswith(("outer.", "outer_rate")) for key in tuned):
        tuned = [*tuned, UNKNOWN_OUTER]
    return " ".join(key for key in needed if key not in tuned)
