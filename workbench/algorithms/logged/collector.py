"""``wb.log``, and the collector that takes its values while a run calls a part.

A bad value becomes an entry that says why. It raises nothing, so that a probe never changes what a run trains.
"""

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
    A run stores the source of a custom part, so define it in a file or in a notebook's cell:

    >>> import workbench as wb
    >>> def counting_mean(v, w):
    ...     wb.log(contributions=len(v))
    ...     return w @ v
    >>> run = wb.testing.train_tiny(merge=counting_mean, quorum=4, rounds=3)
    >>> run.tape.wb.logged()["contributions"].values.tolist()
    [4.0, 4.0, 4.0]
    """
    caller = sys._getframe(1)
    part_line = find_calling_part(caller)
    source = part_line
    if source is None:
        source = f"{caller.f_code.co_name}, line {caller.f_lineno}"

    collector = _collector.get()
    if collector is not None:
        collector.add(values, source)
    elif part_line is not None:  # only a run executes the stored copy of a part
        warn_once(
            f"{source}: wb.log records nothing while a part is set up, or on a thread of its own; "
            "call it in the function that runs at each step or merge"
        )
    elif _is_in_script():
        warn_once(f"{source}: wb.log records nothing in a script; write learner.step(loss, tokens, name=value)")


def _is_in_script() -> bool:
    """Return whether this process is a user's training script that a run has started."""
    from workbench_loop.wire import FOLDER_VARIABLE

    return FOLDER_VARIABLE in os.environ


def find_calling_part(frame: FrameType | None) -> str | None:
    """Walk up the stack to the nearest frame in a custom part, and return the part's name and line; else None."""
    while frame is not None:
        part_line = part_line_at(frame.f_code.co_filename, frame.f_lineno)
        if part_line:
            return part_line
        frame = frame.f_back
    return None


def locate_function(function: Any) -> str | None:
    """Return the name of the custom part that defines a function, and its first line; None if no part does."""
    code = getattr(inspect.unwrap(function), "__code__", None)
    if code is None:
        return None
    return part_line_at(code.co_filename, code.co_firstlineno)


@functools.lru_cache(maxsize=256)
def warn_once(line: str) -> None:
    logger.warning("%s", line)


class _Unloggable(Exception):
    """The reason why a value is refused."""


class LogCollector:
    """Context that collects in ``entries`` what this thread logs. Of nested collectors, the innermost gets a value."""

    def __init__(self) -> None:
        self.entries: list[LogEntry] = []
        self._names = UsedNames()
        self._refused_sources: set[str] = set()
        self._number_count = 0

    def __enter__(self) -> Self:
        self._token = _collector.set(self)
        return self

    def __exit__(self, *error: object) -> None:
        _collector.reset(self._token)

    def add(self, values: Mapping[Any, Any], source: str) -> None:
        """Collect values by name, and `refuse` the bad ones. ``source`` is the part and line that logged them."""
        for name, value in values.items():
            try:
                self._add_value(name, value, source)
            except _Unloggable as error:
                self.refuse(name, source, str(error))

    def refuse(self, name: Any, source: str, reason: str) -> None:
        """Add an entry that says why a value is not recorded.

        Parameters
        ----------
        name : object
            The value's name, which may itself be invalid.
        source : str
            The part and line that logged it. Only the first refusal of each source is kept.
        reason : str
            The explanation for the user.
        """
        if source in self._refused_sources:
            return
        self._refused_sources.add(source)
        printable_name = str(name) if _is_valid_name(name) else f"{name!a:.40}"
        self.entries.append({"name": printable_name, "source": source, "refused": reason})

    def _add_value(self, name: Any, value: Any, source: str) -> None:
        """Store a number, an array or a dict of these as one entry, or raise `_Unloggable`."""
        if not _is_valid_name(name):
            raise _Unloggable(f"a name is printable text of 1 to {NAME_LENGTH_MAX} characters")
        if self._is_in_transformation():
            raise _Unloggable(IN_TRANSFORMATION)

        if isinstance(value, Mapping):
            labels = [_convert_to_label(key) for key in value]
            arrays = [self._convert_to_real_array(item) for item in value.values()]
        else:
            labels = []
            arrays = [self._convert_to_real_array(value)]
        if not arrays:  # an empty dict
            return

        shape = arrays[0].shape
        if any(array.shape != shape for array in arrays):
            raise _Unloggable("the values of its dict differ in shape; reduce each to a number, such as its norm")
        numbers_per_array = max(1, math.prod(shape))
        self._count_against_limits(name, labels, len(arrays) * numbers_per_array)

        entry: LogEntry = {"name": str(name), "source": source}
        if shape:
            entry["shape"] = list(shape)
        if labels:
            entry["labels"] = labels
        self._store_entry(entry, arrays)

    def _count_against_limits(self, name: str, labels: list[str | int], number_count: int) -> None:
        """Register a value. Raise `_Unloggable` if its name is taken, or if this call would log too many numbers."""
        if not self._names.claim(name, labels):
            raise _Unloggable(REPEATED)
        total = self._number_count + number_count
        if total > NUMBERS_MAX:
            raise _Unloggable(
                f"it makes {total:,} numbers in one call; allowed: {NUMBERS_MAX:,}; "
                "log a summary, such as a norm or a histogram"
            )
        self._number_count = total

    def _convert_to_real_array(self, value: Any) -> Any:
        """Return a value as an array of floats, integers or booleans, or raise `_Unloggable`."""
        expected = "expected a real number, an array, or a dict of these"
        try:
            array = self._as_array(value)
        except (TypeError, ValueError, OverflowError, RuntimeError) as error:
            raise _Unloggable(f"it holds a {type(value).__name__} that is no array; {expected}") from error

        has_numpy_dtype = isinstance(array.dtype, np.dtype)  # a JAX random key has another
        if not has_numpy_dtype or not np.can_cast(array.dtype, np.float64, "same_kind"):
            type_name = getattr(value, "dtype", type(value).__name__)
            raise _Unloggable(f"it holds the type {type_name}; {expected}")
        return array

    # `TracedCollector` overrides the next three methods.

    def _is_in_transformation(self) -> bool:
        return is_in_transformation()

    def _as_array(self, value: Any) -> Any:
        return np.asarray(value)

    def _store_entry(self, entry: LogEntry, arrays: list[Any]) -> None:
        """Complete an entry with the numbers in ``arrays``, and append it."""
        entry["numbers"] = encode_numbers(arrays)
        self.entries.append(entry)


def is_in_transformation() -> bool:
    """Return whether JAX traces the caller, whose Python code then does not run at every call."""
    if "jax" not in sys.modules:
        return False
    return bool(current_trace() != _eager_trace())


def current_trace() -> object:
    """Return a token for the innermost JAX transformation that is tracing, to compare with another."""
    import jax.extend.core

    return jax.extend.core.get_opaque_trace_state()


@functools.cache
def _eager_trace() -> object:
    """Return the token that `current_trace` gives outside any JAX transformation."""
    import jax

    with jax.core.eval_context():
        return current_trace()


def _is_valid_name(name: Any) -> bool:
    if not isinstance(name, str):
        return False
    return 0 < len(name) <= NAME_LENGTH_MAX and name.isprintable()


def _convert_to_label(key: Any) -> str | int:
    """Return a logged dict's key as a plain int or str that a record can store, or raise `_Unloggable`."""
    fits_int64 = isinstance(key, int | np.integer) and abs(int(key)) < 2**63
    if fits_int64:
        return int(key)
    if not _is_valid_name(key):
        raise _Unloggable(f"its dict has the key {key!a:.40}; expected integers, or up to {NAME_LENGTH_MAX} characters")
    return str(key)


def pass_on(entries: Sequence[LogEntry]) -> None:
    """Append entries to the active collector. Without one, as in a trial call before the run, they are dropped."""
    collector = _collector.get()
    if collector is not None:
        collector.entries += entries
        return

    for entry in entries:
        if entry.get("refused") == IN_TRANSFORMATION:  # JAX caches the trace, so no later call would report it
            warn_once(refusal_line(entry, IN_TRANSFORMATION))


@contextmanager
def separate_call(learner: int | None = None) -> Iterator[None]:
    """Give one call of a part its own collector, and so its own limits. The entries then go to the enclosing one.

    If the call is about one contribution, ``learner`` labels the entries with its sender.
    """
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
    """Collect nothing in the block, which calls a part's factory.

    A factory's result is cached, so a replay might call it during another event than the run did.
    """
    token = _collector.set(None)
    try:
        yield
    finally:
        _collector.reset(token)
