"""Logged values as named scalars, which is how curves, verdicts and trackers take them."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping
from itertools import product
from typing import Any

from workbench.algorithms.logged.entries import LogChecker, LogEntry, get_entries

ELEMENTS_MAX = 256
"""Most elements of one dict or array that become scalars. ``tape.wb.logged()`` has all."""


class ScalarReader:
    """Follows the entries of a run in their order. An element is named as ``loss[code]`` or ``gram[0,1]``.

    >>> entry = {"name": "loss", "source": "", "numbers": [2.0, "nan"], "labels": ["code", "prose"]}
    >>> list(ScalarReader().read_entry(entry))
    [('loss[code]', 2.0), ('loss[prose]', nan)]
    """

    def __init__(self) -> None:
        self._checker = LogChecker()
        self._elements: dict[str, set[str]] = defaultdict(set)

    def read_detail(self, detail: Mapping[str, Any]) -> Iterator[tuple[str, float]]:
        """Yield the scalars of a record. A name comes several times if it was logged for several learners."""
        if entries := get_entries(detail):
            for entry in self._checker.accept_entries(entries):
                yield from self.read_entry(entry)

    def read_entry(self, entry: LogEntry) -> Iterator[tuple[str, float]]:
        """Yield the scalars of an entry that a `LogChecker` has accepted."""
        name = entry["name"]
        axes: list[Any] = [entry["labels"]] if "labels" in entry else []
        axes += map(range, entry.get("shape", ()))
        elements = self._elements[name]
        for index, number in zip(product(*axes), entry["numbers"], strict=True):
            element = f"{name}[{','.join(map(str, index))}]" if index else name
            if element in elements or len(elements) < ELEMENTS_MAX:
                elements.add(element)
                yield element, float(number)
