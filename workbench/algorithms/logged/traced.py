"""Logging from code that JAX traces: the values become further outputs of the compiled function."""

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
        """Return the logged values as float32 arrays, under names that encode their entries.

        A refusal has an empty tuple in place of an array, so it leaves the compiled program unchanged.
        """
        refusals = self.entries  # valid values go to ``_arrays`` instead
        for refusal in refusals:
            if refusal["refused"] == IN_TRANSFORMATION and refusal not in self._cached_refusals:
                self._cached_refusals.append(refusal)  # a later trace will not run that code again

        outputs = dict(self._arrays)
        for refusal in (*refusals, *self._cached_refusals):
            outputs[_encode_output_name(refusal)] = ()
        return outputs

    def _is_in_transformation(self) -> bool:
        """Return whether the caller is in a further JAX transformation, inside the one that made this collector."""
        return current_trace() != self._trace

    def _as_array(self, value: Any) -> Any:
        """Convert a value, which may be a tracer, to a JAX array. None is refused."""
        if value is None:
            raise TypeError
        return jnp.asarray(value)

    def _store_entry(self, entry: LogEntry, arrays: list[Any]) -> None:
        """Stack an entry's traced arrays into one of the `outputs`, since their numbers are not known yet."""
        stacked = jnp.stack([array.astype(jnp.float32) for array in arrays])
        self._arrays[_encode_output_name(entry)] = stacked


def split_outputs(metrics: Mapping[str, Any]) -> tuple[dict[str, Any], list[LogEntry]]:
    """Split a compiled function's metrics into the ordinary ones, and the entries from `TracedCollector.outputs`."""
    ordinary_metrics = {}
    entries = []
    for name, value in metrics.items():
        if not name.startswith(_PREFIX):
            ordinary_metrics[name] = value
            continue
        entry = _decode_output_name(name).copy()
        if "refused" not in entry:
            entry["numbers"] = encode_numbers(value)
        entries.append(entry)
    return ordinary_metrics, entries


def _encode_output_name(entry: LogEntry) -> str:
    """Write an entry without numbers into an output's name, since a compiled function returns only arrays."""
    return _PREFIX + json.dumps(entry)


@functools.lru_cache(maxsize=4096)
def _decode_output_name(output_name: str) -> LogEntry:
    """Return the entry, without numbers, in an output's name. It is cached, so copy it before changing it."""
    entry: LogEntry = json.loads(output_name.removeprefix(_PREFIX))
    return entry
