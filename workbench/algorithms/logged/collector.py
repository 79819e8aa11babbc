"""``wb.log``, and the collector that takes its values while a run calls a part.

A bad value becomes an entry that says why. It raises nothing, so that a probe never changes what a run trains.
"""

from __future__ import annotations

import functools
import inspect
import logging
import math
import os
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from types import FrameType
from typing import Any, Self

import numpy as np

from workbench.algorithms.logged.entries import (
    NAME_LENGTH_MAX,
    NUMBERS_MAX,
    REPEATED,
    LogEntry,
    UsedNames,
    encode_numbers,
    refusal_line,
)
from workbench.config.custom_code.loading import part_line_at

logger = logging.getLogger(__name__)

IN_TRANSFORMATION = (
    "wb.log is inside a JAX transformation, such as jit, scan, cond, vmap or remat; "
    "return the value from the transformed function, and log it outside"
)
_collector: ContextVar[LogCollector | None] = ContextVar("collector", default=None)


def log(**values: Any) -> None:
    """Record values on the tape, from any custom part; ``tape.wb.logged()`` returns them.

    They belong to the step, contribution, merge, fold or evaluation that is being computed. Outside a run this does
    nothing. A value that cannot be recorded causes one warning with its part and line, and training goes on.

    Parameters
    ----------
    **values : number, array or dict
        Each is a real number, an array that keeps its shape, or a dict of these by text or integer, such as by tensor.
        One call of a part may log 4,096 numbers, and a run 1,024 names.

    Notes
    -----
    A name is any printable text of up to 200 characters. One that is also a coordinate gets an underscore, as in
    ``step_``. A value is refused if it has another type, changes its shape, exceeds a limit, or repeats a name within
    one row.

    A replay compares the values bit for bit. Those of weights, topology, policy, outer schedule and a trigger's
    decision are compared by a replay of the whole run. An evaluation is compared if its loss repeats, except for values
    that differ between two calls.

    Examples
    --------
    >>> def probe(v, w, state):
    ...     log(spread=v.std(0).mean())
    ...     return w @ v
    >>> probe(np.eye(2), np.array([0.5, 0.5]), None)
    array([0.5, 0.5])
    """
    collector = _collector.get()
    caller = sys._getframe(1)
    part_line = _part_line(caller)
    source = part_line or f"{caller.f_code.co_name}, line {caller.f_lineno}"
    if collector is not None:
        collector.add(values, source)
    elif part_line:  # only a run executes the stored copy of a part
        _warn_once(
            f"{source}: wb.log records nothing while a part is set up, or on a thread of its own; "
            "call it in the function that runs at each step or merge"
        )
    elif _is_in_script():
        _warn_once(f"{source}: wb.log records nothing in a script; write learner.step(loss, tokens, name=value)")


def _is_in_script() -> bool:
    from workbench_loop.wire import FOLDER_VARIABLE

    return FOLDER_VARIABLE in os.environ


def _part_line(frame: FrameType | None) -> str:
    """Return the part and its line from which a call came, perhaps through functions of other modules; else ""."""
    while frame is not None:
        if line := part_line_at(frame.f_code.co_filename, frame.f_lineno):
            return line
        frame = frame.f_back
    return ""


def locate_function(function: Any) -> str:
    """Return the part and the first line of a function; empty if it is not in a part's stored code."""
    code = getattr(inspect.unwrap(function), "__code__", None)
    return part_line_at(code.co_filename, code.co_firstlineno) if code else ""


@functools.lru_cache(maxsize=256)
def _warn_once(line: str) -> None:
    logger.warning("%s", line)


class _Unloggable(Exception):
    """The reason why a value is refused."""


class LogCollector:
    """Context that takes what this thread logs, as ``entries``. The innermost one gets a value."""

    def __init__(self) -> None:
        self.entries: list[LogEntry] = []
        self._names = UsedNames()
        self._refused_sources: set[str] = set()
        self._count = 0

    def __enter__(self) -> Self:
        self._token = _collector.set(self)
        return self

    def __exit__(self, *error: object) -> None:
        _collector.reset(self._token)

    def add(self, values: Mapping[Any, Any], source: str) -> None:
        """Take values by name from a ``source``, which is a part and its line."""
        for name, value in values.items():
            try:
                self._add(name, value, source)
            except _Unloggable as error:
                self.refuse(name, source, str(error))

    def refuse(self, name: Any, source: str, reason: str) -> None:
        """Note why a value is not recorded, unless its source has such a note."""
        if source not in self._refused_sources:
            self._refused_sources.add(source)
            shown = str(name) if _is_name(name) else f"{name!a:.40}"
            self.entries.append({"name": shown, "source": source, "refused": reason})

    def _add(self, name: Any, value: Any, source: str) -> None:
        if not _is_name(name):
            raise _Unloggable(f"a name is printable text of 1 to {NAME_LENGTH_MAX} characters")
        if self._is_in_transformation():
            raise _Unloggable(IN_TRANSFORMATION)
        is_dict = isinstance(value, Mapping)
        labels = [_label(key) for key in value] if is_dict else []
        arrays = [self._real_array(leaf) for leaf in (value.values() if is_dict else [value])]
        if not arrays:
            return
        shape = arrays[0].shape
        if any(array.shape != shape for array in arrays):
            raise _Unloggable("the values of its dict differ in shape; reduce each to a number, such as its norm")
        self._reserve(name, labels, len(arrays) * max(1, math.prod(shape)))
        entry: LogEntry = {"name": str(name), "source": source}
        if shape:
            entry["shape"] = list(shape)
        if labels:
            entry["labels"] = labels
        self._keep(entry, arrays)

    def _reserve(self, name: str, labels: list[str | int], count: int) -> None:
        """Count a value's name and numbers against the limits of one call."""
        if self._names.repeats(name, labels):
            raise _Unloggable(REPEATED)
        if self._count + count > NUMBERS_MAX:
            raise _Unloggable(
                f"it makes {self._count + count:,} numbers in one call; allowed: {NUMBERS_MAX:,}; "
                "log a summary, such as a norm or a histogram"
            )
        self._count += count

    def _real_array(self, value: Any) -> Any:
        expected = "expected a real number, an array, or a dict of these"
        try:
            array = self._as_array(value)
        except (TypeError, ValueError, OverflowError, RuntimeError) as error:
            raise _Unloggable(f"it holds a {type(value).__name__} that is no array; {expected}") from error
        if not (isinstance(array.dtype, np.dtype) and np.can_cast(array.dtype, np.float64, "same_kind")):
            raise _Unloggable(f"it holds the type {getattr(value, 'dtype', type(value).__name__)}; {expected}")
        return array

    def _is_in_transformation(self) -> bool:
        """Return whether JAX traces the caller, whose Python code then does not run at every call."""
        return "jax" in sys.modules and bool(current_trace() != _eager_trace())

    def _as_array(self, value: Any) -> Any:
        return np.asarray(value)

    def _keep(self, entry: LogEntry, arrays: list[Any]) -> None:
        entry["numbers"] = encode_numbers(arrays)
        self.entries.append(entry)


def current_trace() -> object:
    """Return a token for the innermost JAX transformation that is tracing, to compare with another."""
    import jax.extend.core

    core: Any = jax.extend.core if hasattr(jax.extend.core, "get_opaque_trace_state") else jax.core  # it has moved
    return core.get_opaque_trace_state()


@functools.cache
def _eager_trace() -> object:
    import jax

    with jax.core.eval_context():
        return current_trace()


def _is_name(name: Any) -> bool:
    return isinstance(name, str) and 0 < len(name) <= NAME_LENGTH_MAX and name.isprintable()


def _label(key: Any) -> str | int:
    if isinstance(key, int | np.integer) and abs(int(key)) < 2**63:
        return int(key)
    if not _is_name(key):
        raise _Unloggable(f"its dict has the key {key!a:.40}; expected integers, or up to {NAME_LENGTH_MAX} characters")
    return str(key)


def pass_on(entries: Sequence[LogEntry]) -> None:
    """Give entries to the collector of this context. There is none for a call that is no event, such as a trial."""
    if (collector := _collector.get()) is not None:
        collector.entries += entries
        return
    for entry in entries:
        if entry.get("refused") == IN_TRANSFORMATION:  # JAX keeps the trace, so no later call would report it
            _warn_once(refusal_line(entry, IN_TRANSFORMATION))


@contextmanager
def separate_call(learner: int | None = None) -> Iterator[None]:
    """Take what one call of a part logs, and `pass_on` that; ``learner`` marks it as about one contribution."""
    collector = LogCollector()
    try:
        with collector:
            yield
    finally:
        if learner is not None:
            for entry in collector.entries:
                entry["learner"] = learner
        pass_on(collector.entries)


@contextmanager
def suspend_logging() -> Iterator[None]:
    """Suspend the collector for a part's factory, whose result is cached: a replay would call it in another event."""
    token = _collector.set(None)
    try:
        yield
    finally:
        _collector.reset(token)
