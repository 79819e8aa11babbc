"""The settings that have an effect on a run, and the learning rates among them."""

from collections.abc import Collection, Iterable
from typing import Any

from workbench.config.capabilities import can_scale_batch
from workbench.config.idle_settings import idle_beside
from workbench.config.inner_optimizers import OPTIMIZER, has_own_learning_rate, replaces_learning_rate
from workbench.config.keys import SETTINGS, flatten, options_of
from workbench.config.schema import RunConfig
from workbench.config.script_limits import LR_SCALE

OUTER_LEARNING_RATES = (
    "outer_learning_rate",
    "outer.rate",
    "outer.learning_rate",
    "outer.lr",
    "outer_learning_rate.peak",
)
"""The setting of the built-in outer optimisers, and the usual names of the option of any other one or a schedule."""
INNER_RATE_OPTIONS = tuple(
    f"{slot}.{name}" for slot in (OPTIMIZER, "inner.lr_schedule") for name in ("learning_rate", "lr", "peak")
)
"""The usual names of the option by which a function that makes an inner optimiser or a schedule takes its rate."""
INNER_LEARNING_RATES = ("inner.learning_rate", *INNER_RATE_OPTIONS, LR_SCALE)
LEARNING_RATES = (*INNER_LEARNING_RATES, *OUTER_LEARNING_RATES)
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
        values.pop("outer_learning_rate", None)
    return values


def inner_learning_rate(config: RunConfig) -> str:
    """Return the key by which the inner learning rate of a run is tuned.

    If the optimiser or a custom schedule has a rate of its own, that is its option among `INNER_RATE_OPTIONS`. Without
    one, as for ``optax.adamw(3e-3)``, it is the factor on the updates.
    """
    inner = config.inner
    if not replaces_learning_rate(inner.optimizer, inner.lr_schedule):
        return "inner.learning_rate"
    options = options_of("inner.lr_schedule", inner.lr_schedule)
    if has_own_learning_rate(inner.optimizer):
        options = options_of(OPTIMIZER, inner.optimizer)
    return next((key for key in INNER_RATE_OPTIONS if isinstance(options.get(key), float)), LR_SCALE)


def learning_rates(config: RunConfig) -> list[str]:
    """Return the keys of the learning rates that a run has."""
    values = effective_values(config)
    keys = list(OUTER_LEARNING_RATES)
    if can_scale_batch(config):  # else it is a script, whose own rate suits its one batch size
        keys.insert(0, inner_learning_rate(config))
    return [key for key in keys if isinstance(values.get(key), float)]


def has_unknown_outer_learning_rate(config: RunConfig) -> bool:
    """Return whether a run has an outer optimiser whose learning rate is none of `OUTER_LEARNING_RATES`."""
    values = effective_values(config)
    is_scheduled = isinstance(values.get("outer_learning_rate"), str)
    if (
        values.get("outer", "sgd") == "sgd" and not is_scheduled
    ):  # it has ``outer_learning_rate``, or no learning rate at all
        return False
    return set(OUTER_LEARNING_RATES).isdisjoint(learning_rates(config))


def needed_tuning(config: RunConfig) -> list[str]:
    """Return the learning rates that a fair comparison tunes: `learning_rates`, and perhaps `UNKNOWN_OUTER`."""
    keys = learning_rates(config)
    if has_unknown_outer_learning_rate(config):
        keys.append(UNKNOWN_OUTER)
    return keys


def untuned_of(needed: Iterable[str], tuned: Collection[str]) -> str:
    """Return which of `needed_tuning` are left, as words.

    Any tuned option of ``outer`` counts for `UNKNOWN_OUTER`, and the factor on the updates for any inner rate.

    >>> untuned_of(["inner.learning_rate", "outer"], ["outer.step_size"])
    'inner.learning_rate'
    """
    if any(key.startswith(("outer.", "outer_learning_rate")) for key in tuned):
        tuned = [*tuned, UNKNOWN_OUTER]
    if LR_SCALE in tuned:
        tuned = [*tuned, *INNER_LEARNING_RATES]
    return " ".join(key for key in needed if key not in tuned)
