"""Logged values as records store them, and the rules that hold over a whole run."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from typing import Any, Final, NotRequired, TypedDict

import numpy as np

LOGGED: Final = "logged"
"""Key of a list of `LogEntry` in the detail of a record; a step has it among its metrics."""
VALIDATION_PREFIX = "validation_"
"""Start of the name of each value of an evaluation, which sets it apart from the same metric in training."""
NAMES_MAX = 1024
"""Most names in a run."""
NUMBERS_MAX = 4096
"""Most numbers of one step, merge, contribution, fold or evaluation."""
NAME_LENGTH_MAX = 200
"""Longest name or key [characters]."""


class LogEntry(TypedDict):
    """One logged value, or the reason why it was refused. Keys are stored: add, never rename."""

    name: str
    source: str  # part and line
    numbers: NotRequired[list[float | str]]  # flat; see `stored_numbers`
    shape: NotRequired[list[int]]  # of the value, or of each value of a dict; absent for a scalar
    labels: NotRequired[list[str | int]]  # keys of a dict
    refused: NotRequired[str]  # in place of the three above
    learner: NotRequired[int]  # in a merge: whose contribution the call was about
    fold: NotRequired[list[int]]  # in a step: fragment and version of the fold before it that logged the value


def stored_numbers(values: Any) -> list[float | str]:
    """Return an array as a flat list. NaN and infinity become text: records must equal themselves, and pass as JSON.

    >>> stored_numbers([[1, np.nan], [-np.inf, 0.5]])
    [1.0, 'nan', '-inf', 0.5]
    """
    numbers = np.asarray(values, np.float64).ravel().tolist()
    return [number if math.isfinite(number) else str(number) for number in numbers]


def array_of(entry: LogEntry) -> np.ndarray:
    """Return an entry's numbers as float64 (*shape), or for a dict (label, *shape)."""
    leading = [len(entry["labels"])] if "labels" in entry else []
    return np.array(entry["numbers"], np.float64).reshape([*leading, *entry.get("shape", ())])


def value_of(entry: LogEntry) -> Any:
    """Return the value as it was logged: a float, an array, or a dict of them."""
    array = array_of(entry)
    values = array if "shape" in entry else array.tolist()
    return dict(zip(entry["labels"], values, strict=True)) if "labels" in entry else values


def entries_in(detail: Mapping[str, Any]) -> Sequence[LogEntry]:
    """Return the entries in the detail of any record, or in the metrics of a step or merge."""
    entries = detail.get("measures", detail).get(LOGGED)
    return entries if isinstance(entries, list) else ()  # a script may have a metric of that name


def values_in(detail: Mapping[str, Any]) -> dict[str, Any]:
    """Return the values in a detail by name; of a name that was logged for several learners, the last."""
    values: dict[str, Any] = {}
    for entry in entries_in(detail):
        if "refused" not in entry:
            earlier = values.get(entry["name"])
            is_continued = "labels" in entry and isinstance(earlier, dict)
            values[entry["name"]] = earlier | value_of(entry) if is_continued else value_of(entry)
    return values


def with_entries(detail: Mapping[str, Any], entries: Sequence[LogEntry]) -> Any:
    """Return a copy of a detail or of metrics with further entries; the same object if there are none."""
    return {**detail, LOGGED: [*entries_in(detail), *entries]} if entries else detail


def without_entries(detail: Mapping[str, Any]) -> Any:
    return {key: value for key, value in detail.items() if key != LOGGED}


def form_of(entry: LogEntry) -> str:
    """Return in words what must stay the same for a name."""
    form = f"shape {tuple(entry['shape'])}" if "shape" in entry else "a scalar"
    return f"a dict with {form} for each key" if "labels" in entry else form


class LogChecker:
    """Follows the entries of a run in their order; ``refusals`` has one message for each line that logged badly."""

    def __init__(self) -> None:
        self._forms: dict[str, str] = {}
        self.refusals: dict[str, str] = {}

    def accepts(self, entry: LogEntry) -> bool:
        """Return whether an entry has a value that fits the earlier ones."""
        reason = entry.get("refused") or self._misfit(entry)
        if reason:
            source = entry["source"]
            self.refusals.setdefault(source, f"{source}: {entry['name']!r} is not logged: {reason}")
        return not reason

    def _misfit(self, entry: LogEntry) -> str:
        if entry["name"] not in self._forms and len(self._forms) >= NAMES_MAX:
            return f"a run may log {NAMES_MAX:,} names; use the same names at every call"
        form = form_of(entry)
        first_form = self._forms.setdefault(entry["name"], form)
        if form == first_form:
            return ""
        return (
            f"it changed from {first_form} to {form}; keep one shape, or log a dict, whose keys may change, "
            "such as dict(zip(ctx.learners, values))"
        )
