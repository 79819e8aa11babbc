"""Rows of a benchmark's table."""

from collections.abc import Iterable
from typing import Any, NamedTuple


class Row(NamedTuple):
    """One measured figure.

    Attributes
    ----------
    name, unit : str
    value : float
    budget : float or None
        Limit of the value; None where none is set.
    met : bool
        Whether the budget is kept; True without one.
    """

    name: str
    value: float
    unit: str
    budget: float | None
    met: bool


def figure(name: str, value: float, unit: str = "") -> Row:
    """Return a row without a budget."""
    return Row(name, value, unit, None, True)


def at_least(name: str, value: float, budget: float, unit: str = "") -> Row:
    return Row(name, value, unit, budget, bool(value >= budget))


def at_most(name: str, value: float, budget: float, unit: str = "") -> Row:
    return Row(name, value, unit, budget, bool(value <= budget))


def above(name: str, value: float, budget: float, unit: str = "") -> Row:
    return Row(name, value, unit, budget, bool(value > budget))


def holds(claim: str, is_true: bool) -> Row:
    """Return a row whose budget is that a claim is true."""
    return at_least(claim, int(is_true), 1, "(1 is yes)")


def print_rows(rows: Iterable[Any]) -> None:
    """Print the figures, each beside its budget."""
    for name, value, unit, budget, met in rows:
        verdict = "met" if met else "MISSED"
        beside = "" if budget is None else f"budget {budget:g}: {verdict}"
        print(f"{name:<58} {value:>14,.4g} {unit:<14} {beside}".rstrip())
