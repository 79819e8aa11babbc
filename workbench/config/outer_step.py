"""Changes of settings that also change the length of the outer step, and so act like another learning rate."""

from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from workbench.config.keys import options_of
from workbench.config.learning_rates import OUTER_LEARNING_RATES
from workbench.reporting.side_effects import UNTUNED

LONGER = "also lengthens"
SHORTER = "also shortens"
UNKNOWN = "may also change the length of"

_SCALING_KEYS = ("merge", "outer", "outer_momentum", "correct", "weights")
_RULES_BY_LENGTH = ("mean", "rda", "rda_all")
"""Merge rules that give ever more tensors the mean of the contributions' norms, which the norm of their mean lacks."""
_WITH_MOMENTUM = ("nesterov", "heavy_ball")
"""Outer optimisers whose steps approach the learning rate over ``1 - outer_momentum`` times a steady outer gradient."""


def step_length_change(before: Mapping[str, Any], after: Mapping[str, Any]) -> str:
    """Return what a change does to the outer step, as the predicate of a sentence about that change.

    ``before`` and ``after`` are settings by key; those that both lack count as equal. The result is empty if the
    step keeps its length, or if each side has an outer learning rate of its own. No part is executed.

    >>> step_length_change({"merge": "rda"}, {"merge": "mean"})
    'also shortens the outer step, at a learning rate that was not tuned for it'
    >>> step_length_change({"merge": "rda", "outer_learning_rate": 0.5}, {"merge": "mean", "outer_learning_rate": 0.7})
    ''
    """
    if "gradient" in (before.get("inner.payload"), after.get("inner.payload")):  # there is no outer optimiser
        return ""
    rates = _find_learning_rates(before)
    new_rates = _find_learning_rates(after)
    if any(rates[key] != new_rates[key] for key in rates.keys() & new_rates.keys()):
        return ""

    changed = {key for key in _SCALING_KEYS if before.get(key) != after.get(key)}
    directions = set()
    if "merge" in changed:
        directions.add(_compare_merge_rules(before, after))
    if changed & {"outer", "outer_momentum"}:
        directions.add(_compare(_find_momentum(before), _find_momentum(after)))
    # A correction and a discount on staleness both scale the outer gradient.
    has_discount = any(str(settings.get("weights")).startswith("discounted") for settings in (before, after))
    if "correct" in changed or ("weights" in changed and has_discount):
        directions.add(UNKNOWN)

    directions.discard(None)
    if not directions:
        return ""
    if len(directions) > 1:
        directions = {UNKNOWN}
    return f"{directions.pop()} the outer step, {UNTUNED}"


def _find_learning_rates(settings: Mapping[str, Any]) -> dict[str, Any]:
    values = dict(settings)
    with suppress(ValueError):  # the history of a setting that changed during a run
        values |= options_of("outer", str(settings.get("outer", "sgd")))
    return {key: values[key] for key in OUTER_LEARNING_RATES if key in values}


def _compare_merge_rules(before: Mapping[str, Any], after: Mapping[str, Any]) -> str | None:
    rules = before.get("merge"), after.get("merge")
    if not all(rule in _RULES_BY_LENGTH for rule in rules):
        return UNKNOWN
    if before.get("learners") == after.get("learners") == 1:  # these rules leave a lone contribution as it is
        return None
    return _compare(*map(_RULES_BY_LENGTH.index, rules))


def _find_momentum(settings: Mapping[str, Any]) -> float | None:
    """Return the momentum that sets the length of a steady step; None for an optimiser without such a formula."""
    outer = settings.get("outer", "nesterov")
    if outer == "sgd":
        return 0.0
    momentum = settings.get("outer_momentum")
    if outer in _WITH_MOMENTUM and isinstance(momentum, float):
        return momentum
    return None


def _compare(before: float | None, after: float | None) -> str | None:
    """Return what happens to the step if a number that lengthens it changes; None if nothing does."""
    if before is None or after is None:
        return UNKNOWN
    if after > before:
        return LONGER
    if after < before:
        return SHORTER
    return None
