"""Numbers with units, as the reports of the command line write them."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any

from workbench.views.formatting import at, label, moment, percent, plural, seconds, word  # noqa: F401  # for the verbs


def count(number: float | None) -> str:
    """Return a count, thousands separated, without parts of a token."""
    return "none" if number is None else f"{number:,.0f}"


def between(bracket: Sequence[float] | None, show: Callable[[float], str] = count) -> str:
    """Return both ends of a bracket, or the one number that they are.

    >>> between([30.0, 31.0]), between([50.0, 50.0]), between(None)
    ('30 to 31', '50', 'not reached')
    """
    if bracket is None:
        return "not reached"
    after, by = map(show, bracket)
    return by if after == by else f"{after} to {by}"


def unit(long: str) -> str:
    """Return a unit in few characters: nats/byte for "nats per byte"."""
    return long.replace(" per ", "/")


def validation_set_text(validation_set: Mapping[str, Any] | None) -> str:
    if validation_set is None:
        return "an unknown validation set"
    return f"{validation_set['sequences']:,} validation sequences of {validation_set['context']} tokens (hash {validation_set['digest'][:8]})"


def compact(number: float) -> str:
    """Return a count in few characters, for narrow columns: 941,344 and 6.60 M."""
    return count(number) if number < 999_999.5 else f"{number / 1e6:.2f} M"


def plain(value: float | None) -> str:
    """Return a number with three significant digits, more for large ones."""
    if value is None:
        return "none"
    return f"{value:,.0f}" if value == int(value) or abs(value) >= 1000 else f"{value:.3g}"


def milliseconds(value: float | None) -> str:
    """Return a time as a bare number of milliseconds."""
    return "none" if value is None else plain(value * 1000)


def tenths(value: float | None) -> str:
    """Return a number with one digit behind the point."""
    return "none" if value is None else f"{value:.1f}"


def three(spread: Mapping[str, Any], show: Any = plain, between: str = " / ") -> str:
    """Return median, 95th percentile and maximum of a spread."""
    if not spread["count"]:
        return "none"
    return between.join(show(spread[name]) for name in ("median", "p95", "max"))


def labels(learners: Sequence[int]) -> str:
    return ", ".join(map(label, learners))
