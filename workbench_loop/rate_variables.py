"""Learning rates that a script keeps in variables of its own and lowers by hand, as in ``lr /= 4``.

A restarted copy would begin at their first values. The source of the functions that lead to the loop shows which
variables these are, so that they can travel with the opt_state.

Among the variables of those functions, and the attributes of objects in them, the client selects numbers that are named
like a learning rate or are multiplied repeatedly. It also saves the changing numbers on which such an assignment
depends, such as the best loss or a count of updates. A learning rate that is kept anywhere else, such as in a list, a
closure or an installed package, is lost at a restart.
"""

from __future__ import annotations

import ctypes
import os
import sys
import traceback
from collections.abc import Iterator, Mapping
from contextlib import suppress
from types import FrameType
from typing import Any, NamedTuple

import numpy as np

from workbench_loop.assignments import RATE_NAME, Assignment, assignments_in

_NUMBERS = (int, float, np.integer, np.floating)
_MISSING = object()


class ScriptVariable(NamedTuple):
    """A name as a ``frame`` sees it, followed by attributes or keys: ``args.lr`` has the path ``("args", "lr")``."""

    frame: FrameType
    path: tuple[str, ...]

    def get(self) -> Any:
        return _member(self._owner(), self.path[-1])

    def is_number(self) -> bool:
        """Return whether it holds a number, a tensor with one element, or None."""
        return _as_number(self.get()) is not _MISSING

    def set(self, value: Any) -> None:
        if isinstance(present := self.get(), np.floating) and value is not None:
            value = type(present)(value)
        owner = self._owner()
        if len(self.path) > 1 and not isinstance(owner, dict):
            setattr(owner, self.path[-1], value)
            return
        owner[self.path[-1]] = value
        if sys.version_info < (3, 13) and self._is_local():  # there, f_locals is a copy
            ctypes.pythonapi.PyFrame_LocalsToFast(ctypes.py_object(self.frame), ctypes.c_int(0))

    def _is_local(self) -> bool:
        code = self.frame.f_code
        return self.path[0] in (*code.co_varnames, *code.co_cellvars, *code.co_freevars)

    def _owner(self) -> Any:
        owner = self.frame.f_locals if self._is_local() else self.frame.f_globals
        for name in self.path[:-1]:
            owner = _member(owner, name)
        return owner


class RateVariables:
    """The rates of a script whose own files have these ``sources``, with the numbers that decide when they change."""

    def __init__(self, sources: Mapping[str, bytes]) -> None:
        self._sources = sources
        self._variables: dict[str, ScriptVariable] = {}
        self._rates: list[ScriptVariable] = []
        self._lasting: dict[str, ScriptVariable] = {}
        self._restored: dict[str, Any] = {}
        self._is_bound = False

    def __bool__(self) -> bool:
        return bool(self._variables)

    def bind(self) -> None:
        """Find the variables among the callers of the loop that begins, and give them their restored values."""
        frames = own_frames(self._sources)
        callers = {frame.f_code.co_name for frame in frames}
        for frame in frames:
            self._add(frame, list(_repeated_assignments(frame, self._sources, callers)))
        self._is_bound = True
        self.restore(self._restored)

    def _add(self, frame: FrameType, assignments: list[Assignment]) -> None:
        """Add a frame's rates, and the changing numbers on which they depend. A constant may differ by rank."""
        pending = [each for each in assignments if each.is_rate and _begins_as_rate(frame, each.target)]
        self._rates += [ScriptVariable(frame, each.target) for each in pending if RATE_NAME.search(each.target[-1])]
        for assignment in pending:  # it grows
            variable = ScriptVariable(frame, assignment.target)
            place = assignment.place
            value = variable.get()
            name = ".".join(assignment.target)
            if value is None or isinstance(value, _NUMBERS):
                self._variables[f"{frame.f_code.co_name}:{name}"] = variable
                if assignment.is_lasting:
                    self._lasting[name] = variable
            causes = [*place.conditions, *(assignment.operands if assignment.is_rate else ())]
            for other in assignments:
                is_repeated = other.place.in_loop or other.place.function == place.function
                if is_repeated and other.target in causes and other not in pending:
                    pending.append(other)

    def lasting_values(self) -> dict[str, str]:
        """Return, as text, the values of the variables that no step computes anew."""
        return {name: repr(_as_number(variable.get())) for name, variable in self._lasting.items()}

    def values(self) -> dict[str, Any]:
        """Return the argument of `restore`."""
        if not self._is_bound:
            return self._restored
        values = {name: _as_number(variable.get()) for name, variable in self._variables.items()}
        return {name: value for name, value in values.items() if value is not _MISSING}

    def restore(self, values: dict[str, Any]) -> None:
        self._restored = values
        for name, variable in self._variables.items():
            if name in values and values[name] != _as_number(variable.get()):  # a constant may be read-only
                variable.set(values[name])

    def learning_rate(self) -> float | None:
        """Return the first variable that is named as a learning rate."""
        values = (_as_number(variable.get()) for variable in self._rates)
        return next((float(value) for value in values if isinstance(value, (int, float))), None)


def own_frames(sources: Mapping[str, bytes]) -> list[FrameType]:
    """Return the callers that are in the script's own files."""
    stack = (frame for frame, _ in traceback.walk_stack(sys._getframe()))
    return [frame for frame in stack if os.path.abspath(frame.f_code.co_filename) in sources]


def _repeated_assignments(frame: FrameType, sources: Mapping[str, bytes], callers: set[str]) -> Iterator[Assignment]:
    """Yield the assignments that may change a frame's variables while the script trains.

    The ``callers`` lead to the loop, so they run once what is outside their loops.
    """
    for assignment in assignments_in(sources[os.path.abspath(frame.f_code.co_filename)]):
        place = assignment.place
        name, *members = assignment.target
        is_visible = place.function == frame.f_code.co_name or members or name in place.shared
        if is_visible and name != "self" and (place.in_loop or place.function not in callers):
            yield assignment
    for name, value in list(frame.f_locals.items()):
        for kind in type(value).__mro__:
            path = getattr(sys.modules.get(kind.__module__), "__dict__", {}).get("__file__") or ""
            for assignment in assignments_in(sources.get(os.path.abspath(path), b"")):
                place = assignment.place
                is_own = place.class_name == kind.__name__ and assignment.target[0] == "self"
                if is_own and (place.in_loop or place.function not in callers):
                    yield assignment.of_instance(name)


def _begins_as_rate(frame: FrameType, path: tuple[str, ...]) -> bool:
    first = ScriptVariable(frame, path).get()
    # A sum that is divided later begins at 0.
    return bool(RATE_NAME.search(path[-1]) or (isinstance(first, _NUMBERS) and first))


def _member(owner: Any, name: str) -> Any:
    if type(owner).__module__.startswith("workbench_loop"):  # a peer's learner.n is not this learner's
        return _MISSING
    if isinstance(owner, Mapping) or type(owner).__name__ == "FrameLocalsProxy":
        return owner.get(name, _MISSING)
    return getattr(owner, name, _MISSING)


def _as_number(value: Any) -> Any:
    with suppress(AttributeError, TypeError, ValueError, RuntimeError):
        value = value.item()
    return value if isinstance(value, (int, float, type(None))) else _MISSING
