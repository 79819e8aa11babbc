"""Changes of settings that also change the length of the outer step, and so act like another learning rate."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from workbench.config.keys import options_of
from workbench.config.learning_rates import OUTER_LEARNING_RATES

LONGER = "also lengthens"
SHORTER = "also shortens"
UNKNOWN = "may also change the length of"

_RULES_BY_LENGTH = ("mean", "rda", "rda_all")
"""Merge rules that give ever more tensors the mean of the contributions' norms, which the norm of their mean lacks."""
_WITH_MOMENTUM = ("nesterov", "heavy_ball")
"""Outer optimisers whose steps approach ``outer_rate / (1 - outer_momentum)`` times a steady outer gradient."""


def step_length_change(before: Mapping[str, Any], after: Mapping[str, Any]) -> str:
    """Return what a change does to the outer step, as the predicate of a sentence about that change.

    ``before`` and ``after`` are settings by stored key; those that both lack count as equal. The result is empty if the
    step keeps its length, or if each side has an outer learning rate of its own. No part is executed.

    >>> step_length_change({"merge": "rda"}, {"merge": "mean"})
    'also shortens the outer step, at a learning rate that was not tuned for it'
    >>> step_length_change({"merge": "rda", "outer_rate": 0.5}, {"merge": "mean", "outer_rate": 0.7})
    ''
    """
    if "gradient" in (before.get("inner.payload"), after.get("inner.payload")):  # there is no outer optimiser
        return ""
    rates, new_rates = map(_learning_rates, (before, after))
    if any(rates[key] != new_rates[key] for key in rates.keys() & new_rates.keys()):
        return ""
    directions = {_of_merge(before, after), _of_optimizer(before, after), _of_scaling(before, after)} - {""}
    if not directions:
        return ""
    direction = directions.pop() if len(directions) == 1 else UNKNOWN
    return f"{direction} the outer step, at a learning rate that was not tuned for it"


def _learning_rates(settings: Mapping[str, Any]) -> dict[str, Any]:
    try:
        values = {**settings, **options_of("outer", str(settings.get("outer", "sgd")))}
    except ValueError:  # the history of a setting that changed during a run
        values = dict(settings)
    return {key: values[key] for key in OUTER_LEARNING_RATES if key in values}


def _of_merge(before: Mapping[str, Any], after: Mapping[str, Any]) -> str:
    rules = before.get("merge"), after.get("merge")
    if rules[0] == rules[1]:
        return ""
    if not all(rule in _RULES_BY_LENGTH for rule in rules):
        return UNKNOWN
    if before.get("learners") == after.get("learners") == 1:  # these rules leave a lone contribution as it is
        return ""
    return _direction(*map(_RULES_BY_LENGTH.index, rules))


def _of_optimizer(before: Mapping[str, Any], after: Mapping[str, Any]) -> str:
    momentum, new_momentum = map(_momentum, (before, after))
    if isinstance(momentum, float) and isinstance(new_momentum, float):
        return _direction(momentum, new_momentum)
    return UNKNOWN if any(before.get(key) != after.get(key) for key in ("outer", "outer_momentum")) else ""


def _momentum(settings: Mapping[str, Any]) -> Any:
    """Return the momentum that sets the length of a steady step; None for an optimiser without such a formula."""
    outer = settings.get("outer", _WITH_MOMENTUM[0])
    if outer == "sgd":
        return 0.0
    return settings.get("outer_momentum") if outer in _WITH_MOMENTUM else None


def _of_scaling(before: Mapping[str, Any], after: Mapping[str, Any]) -> str:
    """Return the direction for a correction and for a discount on staleness, which both scale the outer gradient."""
    weights = {str(settings.get("weights")) for settings in (before, after)}
    has_other_discount = len(weights) > 1 and any(rule.startswith("discounted") for rule in weights)
    return UNKNOWN if has_other_discount or before.get("correct") != after.get("correct") else ""


def _direction(before: float, after: float) -> str:
    if before == after:
        return ""
    return LONGER if after > before else SHORTER
