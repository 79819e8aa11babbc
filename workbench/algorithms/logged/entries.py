"""Logged values as records store them, and the rules that hold over a whole run."""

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
    """Return an entry's numbers as float64 (*shape), or for a dict as (label, *shape)."""
    shape = entry.get("shape", [])
    if "labels" in entry:
        shape = [len(entry["labels"]), *shape]
    return np.array(entry["numbers"], np.float64).reshape(shape)


def read_value(entry: LogEntry) -> Any:
    """Return an entry's value as it was logged: a float, an array, or a dict of them."""
    values: Any = read_array(entry)
    if "shape" not in entry:  # scalars become Python floats
        values = values.tolist()
    if "labels" in entry:
        return dict(zip(entry["labels"], values, strict=True))
    return values


def get_entries(detail: Mapping[str, Any]) -> Sequence[LogEntry]:
    """Return the logged entries in the detail of any record, or in the metrics of a step or merge."""
    metrics = detail.get("measures")
    if isinstance(metrics, dict):  # a step's record has them among its metrics
        return _get_top_level_entries(metrics)
    return _get_top_level_entries(detail)


def _get_top_level_entries(detail: Mapping[str, Any]) -> Sequence[LogEntry]:
    """Return the entries directly under the key `LOGGED`, if there are any."""
    entries = detail.get(LOGGED)
    if isinstance(entries, list):  # a script may have a plain metric of that name
        return entries
    return ()


def read_values(detail: Mapping[str, Any]) -> dict[str, Any]:
    """Return the logged values in a record's detail by name. If a name repeats, the last wins, but dicts are merged."""
    values: dict[str, Any] = {}
    for entry in get_entries(detail):
        if "refused" in entry:
            continue
        name = entry["name"]
        earlier = values.get(name)
        if "labels" in entry and isinstance(earlier, dict):
            values[name] = earlier | read_value(entry)
        else:
            values[name] = read_value(entry)
    return values


def with_entries(detail: Mapping[str, Any], entries: Sequence[LogEntry]) -> Any:
    """Return a copy of a record's detail or metrics with ``entries`` appended; the same object if there are none."""
    if not entries:
        return detail
    all_entries = [*_get_top_level_entries(detail), *entries]
    return {**detail, LOGGED: all_entries}


def without_entries(detail: Mapping[str, Any]) -> Any:
    """Return a copy of a record's detail or metrics without the logged entries at its top level."""
    return {key: value for key, value in detail.items() if key != LOGGED}


def describe_form(entry: LogEntry) -> str:
    """Describe a value's shape, and whether it is a dict. A name must keep this form throughout a run."""
    form = "a scalar"
    if "shape" in entry:
        form = f"shape {tuple(entry['shape'])}"
    if "labels" in entry:
        return f"a dict with {form} for each key"
    return form


def average_entries(entries: Iterable[LogEntry], weights: Iterable[float] | None = None) -> list[LogEntry]:
    """Average the entries of several batches into one for each name and form.

    ``weights`` has one for each entry, and by default they are equal. A batch that lacks a name, or a key of a dict,
    does not count for it.
    """
    if weights is None:
        weights = itertools.repeat(1.0)
    groups: dict[tuple[str, str, str | None], list[tuple[LogEntry, float]]] = defaultdict(list)
    for entry, weight in zip(entries, weights, strict=False):
        key = (entry["name"], describe_form(entry), entry.get("refused"))
        groups[key].append((entry, weight))
    return [_average_group(group) for group in groups.values()]


def _average_group(group: list[tuple[LogEntry, float]]) -> LogEntry:
    """Average pairs of entry and weight that share a name and form. Of refusals, return the first."""
    first_entry, _weight = group[0]
    if len(group) == 1 or "refused" in first_entry:
        return first_entry

    with np.errstate(all="ignore"):
        if "labels" not in first_entry:
            mean = _weighted_mean([(read_array(entry), weight) for entry, weight in group])
            return {**first_entry, "numbers": encode_numbers(mean)}

        pairs_by_label = defaultdict(list)
        for entry, weight in group:
            for label, value in read_value(entry).items():
                pairs_by_label[label].append((value, weight))
        means = [_weighted_mean(pairs) for pairs in pairs_by_label.values()]
    return {**first_entry, "labels": list(pairs_by_label), "numbers": encode_numbers(means)}


def _weighted_mean(pairs: list[tuple[Any, float]]) -> Any:
    """Return the elementwise mean of pairs of value and weight."""
    values, weights = zip(*pairs, strict=True)
    if len(set(weights)) == 1:  # equal weights must give exactly the bits of a plain mean
        return np.mean(values, axis=0)
    return np.average(values, axis=0, weights=weights)


def average_validation_entries(
    entries: Iterable[LogEntry], weights: Iterable[float] | None = None
) -> tuple[LogEntry, ...]:
    """Average what an evaluation's batches logged, as `average_entries` does, and prefix the names for its record."""
    means = average_entries(entries, weights)
    return tuple({**entry, "name": VALIDATION_PREFIX + entry["name"]} for entry in means)


def refusal_line(entry: LogEntry, reason: str) -> str:
    """Return the warning that tells the user where and why a value was refused."""
    return f"{entry['source']}: {entry['name']!r} is not logged: {reason}"


class UsedNames:
    """The names logged in one event. A name may come again only with further keys of its dict."""

    def __init__(self) -> None:
        self._labels: dict[Hashable, set[str | int]] = {}

    def claim(self, name: Hashable, labels: Sequence[str | int]) -> bool:
        """Register a value and return True, or return False if it would overwrite an earlier one.

        ``labels`` are the keys of a dict, and empty for any other value.
        """
        used_labels = self._labels.get(name)
        if used_labels is None:
            self._labels[name] = set(labels)
            return True

        both_are_dicts = bool(used_labels and labels)
        if both_are_dicts and used_labels.isdisjoint(labels):
            used_labels.update(labels)
            return True
        return False


class LogChecker(msgspec.Struct):
    """Checker of the rules that span a run, such as one form for each name. It must get the records in order."""

    forms: dict[str, str] = {}  # `describe_form` of the first value, by name
    refusals: dict[str, str] = {}  # the first warning for each source that logged a bad value

    def accept_entries(self, entries: Sequence[LogEntry]) -> list[LogEntry]:
        """Return the valid entries of the next record, and note in ``refusals`` why the others are not."""
        used_names = UsedNames()
        accepted = []
        for entry in entries:
            reason = self._check_entry(entry, used_names)
            if reason is None:
                accepted.append(entry)
            else:
                self.refusals.setdefault(entry["source"], refusal_line(entry, reason))
        return accepted

    def new_refusals(self, details: Iterable[Mapping[str, Any]]) -> list[str]:
        """Check the details of the next records, and return the warnings that they add to ``refusals``."""
        known_count = len(self.refusals)
        for detail in details:
            entries = get_entries(detail)
            if entries:
                self.accept_entries(entries)
        return list(self.refusals.values())[known_count:]

    def _check_entry(self, entry: LogEntry, used_names: UsedNames) -> str | None:
        """Return why an entry is refused, or None if it is valid.

        It remembers the form of a new name, and adds a valid entry to the ``used_names`` of its record.
        """
        if entry.get("refused"):
            return entry["refused"]
        name = entry["name"]
        if name not in self.forms and len(self.forms) >= NAMES_MAX:
            return f"a run may log {NAMES_MAX:,} names; use the same names at every call"

        form = describe_form(entry)
        first_form = self.forms.setdefault(name, form)
        if form != first_form:
            return (
                f"it changed from {first_form} to {form}; keep one shape, or log a dict, whose keys may change, "
                "such as dict(zip(ctx.learners, values))"
            )

        # A record may have a name once for each learner and each fold.
        qualified_name = (name, entry.get("learner"), *entry.get("fold", ()))
        if not used_names.claim(qualified_name, entry.get("labels", ())):
            return REPEATED
        return None
