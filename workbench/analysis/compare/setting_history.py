"""The values of a setting that changed during a run."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Self


class SettingHistory(str):
    """A setting's values in order. Tables, coordinates and JSON take it as its text.

    first: the value at the start
    changes: each later value with the round from which it acted; None if no round followed

    >>> SettingHistory("rda", [("mean", 57)])
    'rda, mean from round 57'
    """

    first: Any
    changes: Sequence[tuple[Any, int | None]]

    def __new__(cls, first: Any, changes: Sequence[tuple[Any, int | None]] = ()) -> Self:
        history = super().__new__(cls, ", ".join([_plain(first), *(_change_text(*change) for change in changes)]))
        history.first = first
        history.changes = changes
        return history


def for_readers(setting: Any) -> Any:
    """Return a history as pages word it, and any other value as it is.

    A round is numbered by its step, and readers would take that number for a count of rounds.

    >>> for_readers(SettingHistory(1, [(3, 3420)]))
    '1 → 3 at step 3,420'
    """
    if not isinstance(setting, SettingHistory):
        return setting
    texts = [_plain(setting.first)]
    for value, step in setting.changes:
        texts.append(f"{_plain(value)} at its end" if step is None else f"{_plain(value)} at step {step:,}")
    return " → ".join(texts)


def values_of(setting: Any) -> list[Any]:
    """Return all values that a setting has had, whether or not it changed."""
    if isinstance(setting, SettingHistory):
        return [setting.first, *(value for value, _ in setting.changes)]
    return [setting]


def new_value_text(before: Any, after: Any) -> str | None:
    """Return the one change that turns a parent's setting into its what-if's; None if they differ in more."""
    if not isinstance(after, SettingHistory):
        return None if isinstance(before, SettingHistory) else str(after)
    *earlier, last = after.changes
    return _change_text(*last) if SettingHistory(after.first, earlier) == _plain(before) else None


def _change_text(value: Any, from_round: int | None) -> str:
    return f"{_plain(value)} at its end" if from_round is None else f"{_plain(value)} from round {from_round}"


def _plain(value: Any) -> str:
    """Return a value as it is written in a configuration."""
    return str(value).lower() if value is None or isinstance(value, bool) else str(value)
