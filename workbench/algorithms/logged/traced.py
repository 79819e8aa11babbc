"""Logging from code that JAX traces: the values become further outputs of the compiled function."""

from __future__ import annotations

import functools
import json
from collections.abc import Mapping
from typing import Any

import jax.numpy as jnp

from workbench.algorithms.logged.collector import IN_TRANSFORMATION, LogCollector, current_trace
from workbench.algorithms.logged.entries import LogEntry, encode_numbers

_PREFIX = "logged:"
"""Start of an output's name. The rest is its entry as JSON, since a compiled function returns only arrays."""


class TracedCollector(LogCollector):
    """Collector inside a traced function, which must return its `outputs` among its metrics.

    ``cached_refusals`` is shared by all traces of that function. JAX traces a part's own jitted function only once, but
    each trace around it must have the same outputs.
    """

    def __init__(self, cached_refusals: list[LogEntry]) -> None:
        super().__init__()
        self._cached_refusals = cached_refusals
        self._trace = current_trace()
        self._arrays: dict[str, Any] = {}

    def outputs(self) -> dict[str, Any]:
        """Return the values as float32 arrays by name. A refusal has no array, so it leaves the program unchanged."""
        for entry in self.entries:
            if entry["refused"] == IN_TRANSFORMATION and entry not in self._cached_refusals:
                self._cached_refusals.append(entry)
        return self._arrays | {_PREFIX + json.dumps(entry): () for entry in (*self.entries, *self._cached_refusals)}

    def _is_in_transformation(self) -> bool:
        return current_trace() != self._trace

    def _as_array(self, value: Any) -> Any:
        if value is None:
            raise TypeError
        return jnp.asarray(value)

    def _keep(self, entry: LogEntry, arrays: list[Any]) -> None:
        self._arrays[_PREFIX + json.dumps(entry)] = jnp.stack([array.astype(jnp.float32) for array in arrays])


def split_outputs(metrics: Mapping[str, Any]) -> tuple[dict[str, Any], list[LogEntry]]:
    """Return the metrics of a compiled function without the `TracedCollector.outputs`, and those as entries."""
    others = {}
    entries = []
    for name, value in metrics.items():
        if name.startswith(_PREFIX):
            entry = _entry_of(name).copy()
            if "refused" not in entry:
                entry["numbers"] = encode_numbers(value)
            entries.append(entry)
        else:
            others[name] = value
    return others, entries


@functools.lru_cache(maxsize=4096)
def _entry_of(output_name: str) -> LogEntry:
    entry: LogEntry = json.loads(output_name.removeprefix(_PREFIX))
    return entry
