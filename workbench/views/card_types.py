"""The notebook card of each type of object."""

from collections.abc import Callable
from typing import Any

from workbench.views import cards, config_card, run_card, simulation_card


def _effect_card(effect: Any) -> str:
    from workbench.views.effects import effect_card  # loads HoloViews

    return effect_card(effect)


CARDS: dict[str, Callable[[Any], str]] = {
    "Comparison": cards.comparison_card,
    "DataTree": cards.tape_card,
    "Effect": _effect_card,
    "Plan": simulation_card.plan_card,
    "Replayed": lambda _: cards.waiting_card(),
    "ReplayReport": cards.replay_card,
    "Run": run_card.run_card,
    "RunConfig": config_card.config_card,
    "Simulation": simulation_card.simulation_card,
    "Verdict": cards.verdict_card,
    "WhatIf": cards.what_if_card,
    "Why": cards.why_card,
}
"""Cards by class name. `functools.singledispatch` would need the classes, and so load JAX to show a tape."""


def render_card(obj: object) -> str:
    """Return the HTML card of an object whose class, or one of its base classes, is in `CARDS`."""
    for cls in type(obj).__mro__:
        if cls.__name__ in CARDS:
            return CARDS[cls.__name__](obj)
    raise TypeError(f"there is no card for a {type(obj).__name__}")
