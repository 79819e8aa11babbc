"""Logged values as records store them, and the rules that hold over a whole run."""

from __future__ import annotations

import itertools
import math
from collections import defaultdict
from collections.abc import Hashable, Iterable, Mapping, Sequence
from typing import Any, Final, NotRequired, TypedDict

import msgspec
import numpy as np

LOGGED: Final = "logged"
"""Key of a list of `LogEntry` in the detail of a record; a step has it among its metrics."""
VALIDATION_PREFIX = "validation_"
"""Start of the name of each value of an evaluation, which sets it apart from the same metric in training."""
NAMES_MAX = 1024
"""Most names in a run."""
NUMBERS_MAX = 4096
"""Most numbers that one call of a part logs."""
NAME_LENGTH_MAX = 200
"""Longest name or key [characters]."""
REPEATED = "this event has a value of that name already; use another name, or a dict with a key for each"


class LogEntry(TypedDict):
    """One logged value, or the reason why it was refused. Keys are stored: add, never rename."""

    name: str
    source: str  # part and line
    numbers: NotRequired[list[float | str]]  # flat; see `encode_numbers`
    shape: NotRequired[list[int]]  # of the value, or of each value of a dict; absent for a scalar
    labels: NotRequired[list[str | int]]  # keys of a dict
    refused: NotRequired[str]  # in place of the three above
    learner: NotRequired[int]  # in a merge: whose contribution the call was about
    machine: NotRequired[bool]  # logged in the syncer's state machine, not by the arithmetic
    fold: NotRequired[list[int]]  # in a step: fragment and version of the fold before it that logged the value


def encode_numbers(values: Any) -> list[float | str]:
    """Return an array as a flat list. NaN and infinity become text: records must equal themselves, and pass as JSON.

    >>> encode_numbers([[1, np.nan], [-np.inf, 0.5]])
    [1.0, 'nan', '-inf', 0.5]
    """
    numbers = np.asarray(values, np.float64).ravel().tolist()
    return [number if math.isfinite(number) else str(number) for number in numbers]


def read_array(entry: LogEntry) -> np.ndarray:
    """Return an entry's numbers as float64 (*shape), or for a dict (label, *shape)."""
    leading = [len(entry["labels"])] if "labels" in entry else []
    return np.array(entry["numbers"], np.float64).reshape([*leading, *entry.get("shape", ())])


def read_value(entry: LogEntry) -> Any:
    """Return the value as it was logged: a float, an array, or a dict of them."""
    array = read_array(entry)
    values = array if "shape" in entry else array.tolist()
    return dict(zip(entry["labels"], values, strict=True)) if "labels" in entry else values


def get_entries(detail: Mapping[str, Any]) -> Sequence[LogEntry]:
    """Return the entries in the detail of any record, or in the metrics of a step or merge."""
    metrics = detail.get("measures")
    return _own_entries(metrics if isinstance(metrics, dict) else detail)


def _own_entries(detail: Mapping[str, Any]) -> Sequence[LogEntry]:
    entries = detail.get(LOGGED)
    return entries if isinstance(entries, list) else ()  # a script may have a metric of that name


def read_values(detail: Mapping[str, Any]) -> dict[str, Any]:
    """Return the values in a detail by name; of a name that was logged for several learners, the last."""
    values: dict[str, Any] = {}
    for entry in get_entries(detail):
        if "refused" not in entry:
            earlier = values.get(entry["name"])
            is_continued = "labels" in entry and isinstance(earlier, dict)
            values[entry["name"]] = earlier | read_value(entry) if is_continued else read_value(entry)
    return values


def with_entries(detail: Mapping[str, Any], entries: Sequence[LogEntry]) -> Any:
    """Return a copy of a detail or of metrics with further entries; the same object if there are none."""
    return {**detail, LOGGED: [*_own_entries(detail), *entries]} if entries else detail


def without_entries(detail: Mapping[str, Any]) -> Any:
    return {key: value for key, value in detail.items() if key != LOGGED}


def describe_form(entry: LogEntry) -> str:
    """Return in words what must stay the same for a name."""
    form = f"shape {tuple(entry['shape'])}" if "shape" in entry else "a scalar"
    return f"a dict with {form} for each key" if "labels" in entry else form


def average_entries(entries: Iterable[LogEntry], weights: Iterable[float] | None = None) -> list[LogEntry]:
    """Return the mean of each value over the batches that logged it; in a dict, over those that have the key.

    ``weights`` has one for each entry; by default they are equal.
    """
    groups: dict[tuple[str, ...], list[tuple[LogEntry, float]]] = defaultdict(list)
    for entry, weight in zip(entries, itertools.repeat(1.0) if weights is None else weights, strict=False):
        groups[entry["name"], describe_form(entry), entry.get("refused", "")].append((entry, weight))
    return list(map(_mean, groups.values()))


def _mean(group: list[tuple[LogEntry, float]]) -> LogEntry:
    first, _ = group[0]
    if len(group) == 1 or "refused" in first:
        return first
    with np.errstate(all="ignore"):
        if "labels" not in first:
            mean = _weighted_mean([(read_array(entry), weight) for entry, weight in group])
            return {**first, "numbers": encode_numbers(mean)}
        by_label = defaultdict(list)
        for entry, weight in group:
            for label, value in read_value(entry).items():
                by_label[label].append((value, weight))
        means = list(map(_weighted_mean, by_label.values()))
    return {**first, "labels": list(by_label), "numbers": encode_numbers(means)}


def _weighted_mean(pairs: list[tuple[Any, float]]) -> Any:
    values, weights = zip(*pairs, strict=True)
    if len(set(weights)) == 1:  # with the bits of a plain mean
        return np.mean(values, axis=0)
    return np.average(values, axis=0, weights=weights)


def average_validation_entries(
    entries: Iterable[LogEntry], weights: Iterable[float] | None = None
) -> tuple[LogEntry, ...]:
    """Return what the batches of an evaluation logged as the entries of its record; see `average_entries`."""
    return tuple({**entry, "name": VALIDATION_PREFIX + entry["name"]} for entry in average_entries(entries, weights))


def refusal_line(entry: LogEntry, reason: str) -> str:
    return f"{entry['source']}: {entry['name']!r} is not logged: {reason}"


class UsedNames:
    """The names of one event. A name may come again only with further keys of its dict."""

    def __init__(self) -> None:
        self._labels: dict[Hashable, set[str | int]] = {}

    def repeats(self, name: Hashable, labels: Sequence[str | int]) -> bool:
        """Return whether a value would overwrite an earlier one; if not, remember it."""
        earlier = self._labels.get(name)
        if earlier is not None and not (earlier and labels and earlier.isdisjoint(labels)):
            return True
        self._labels.setdefault(name, set()).update(labels)
        return False


class LogChecker(msgspec.Struct):
    """Follows the entries of a run in their order."""

    forms: dict[str, str] = {}  # `describe_form` the first value, by name
    refusals: dict[str, str] = {}  # one message for each source that logged badly

    def accept_entries(self, entries: Sequence[LogEntry]) -> list[LogEntry]:
        """Return those entries of a record that have a value which fits the earlier ones."""
        names = UsedNames()
        fitting = []
        for entry in entries:
            reason = entry.get("refused") or self._misfit(entry)
            occasion = (entry["name"], entry.get("learner"), *entry.get("fold", ()))
            if not reason and names.repeats(occasion, entry.get("labels", ())):
                reason = REPEATED
            if reason:
                self.refusals.setdefault(entry["source"], refusal_line(entry, reason))
            else:
                fitting.append(entry)
        return fitting

    def new_refusals(self, details: Iterable[Mapping[str, Any]]) -> list[str]:
        """Follow the details of the next records, and return the messages that they add."""
        known = len(self.refusals)
        for entries in filter(None, map(get_entries, details)):
            self.accept_entries(entries)
        return list(self.refusals.values())[known:]

    def _misfit(self, entry: LogEntry) -> str:
        if entry["name"] not in self.forms and len(self.forms) >= NAMES_MAX:
            return f"a run may log {NAMES_MAX:,} names; use the same names at every call"
        form = describe_form(entry)
        first_form = self.forms.setdefault(entry["name"], form)
        if form == first_form:
            return ""
        return (
            f"it changed from {first_form} to {form}; keep one shape, or log a dict, whose keys may change, "
            "such as dict(zip(ctx.learners, values))"
        )
