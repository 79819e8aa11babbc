"""Logged values as named scalars, which is how curves, verdicts and trackers take them."""

from collections import defaultdict
from collections.abc import Iterator, Mapping
from itertools import product
from typing import Any

from workbench.algorithms.logged.entries import LogChecker, LogEntry, get_entries

ELEMENTS_MAX = 256
"""Most elements of one dict or array that become scalars. ``tape.wb.logged()`` has all."""


class ScalarReader:
    """Reader of a run's entries, in order, as scalars with names such as ``loss[code]`` or ``gram[0,1]``.

    >>> entry = {"name": "loss", "source": "", "numbers": [2.0, "nan"], "labels": ["code", "prose"]}
    >>> list(ScalarReader().read_entry(entry))
    [('loss[code]', 2.0), ('loss[prose]', nan)]
    """

    def __init__(self) -> None:
        self._checker = LogChecker()
        self._elements: dict[str, set[str]] = defaultdict(set)  # names of the scalars so far, by logged name

    def read_detail(self, detail: Mapping[str, Any]) -> Iterator[tuple[str, float]]:
        """Yield name and value of each scalar in a record. A name repeats if it was logged for several learners."""
        entries = get_entries(detail)
        if not entries:
            return
        for entry in self._checker.accept_entries(entries):
            yield from self.read_entry(entry)

    def read_entry(self, entry: LogEntry) -> Iterator[tuple[str, float]]:
        """Yield name and value of each element of an entry that a `LogChecker` has accepted.

        Of each logged name, only the first `ELEMENTS_MAX` distinct elements in the run are yielded.
        """
        axes: list[Any] = [range(length) for length in entry.get("shape", ())]
        if "labels" in entry:
            axes.insert(0, entry["labels"])

        name = entry["name"]
        known_elements = self._elements[name]
        for index, number in zip(product(*axes), entry["numbers"], strict=True):
            element = name
            if index:
                subscript = ",".join(map(str, index))
                element = f"{name}[{subscript}]"
            if element in known_elements or len(known_elements) < ELEMENTS_MAX:
                known_elements.add(element)
                yield element, float(number)
