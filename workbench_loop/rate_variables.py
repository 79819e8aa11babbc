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
from collections.abc import Iterator, Mapping
from contextlib import suppress
from types import FrameType
from typing import Any, NamedTuple

import numpy as np

from workbench_loop.provenance import Sources, find_script_frames, get_module_file
from workbench_loop.source_analysis import Assignment, VariablePath, find_assignments, has_rate_name

_NUMBERS = (int, float, np.integer, np.floating)
_MISSING = object()
"""Stands for a variable that does not exist, or is no number. None cannot, since a best loss may begin as None."""


class ScriptVariable(NamedTuple):
    """The variable with this ``path``, as a ``frame`` of the script sees it."""

    frame: FrameType
    path: VariablePath

    def get(self) -> Any:
        """Return the present value; `_MISSING` if the variable does not exist."""
        return _get_member(self._get_owner(), self.path[-1])

    def get_number(self) -> Any:
        """Return the value if it is a number, a tensor with one element or None; else `_MISSING`."""
        value = self.get()
        with suppress(AttributeError, TypeError, ValueError, RuntimeError):
            value = value.item()
        if isinstance(value, (int, float, type(None))):
            return value
        return _MISSING

    def is_number(self) -> bool:
        return self.get_number() is not _MISSING

    def set(self, value: Any) -> None:
        """Assign a value in the running script, also to a local variable. A numpy float keeps its type."""
        present = self.get()
        if isinstance(present, np.floating) and value is not None:
            value = type(present)(value)
        owner = self._get_owner()
        if len(self.path) > 1 and not isinstance(owner, dict):
            setattr(owner, self.path[-1], value)
            return
        owner[self.path[-1]] = value
        if sys.version_info < (3, 13) and self._is_local():  # before 3.13, f_locals is a copy to be written back
            ctypes.pythonapi.PyFrame_LocalsToFast(ctypes.py_object(self.frame), ctypes.c_int(0))

    def _is_local(self) -> bool:
        code = self.frame.f_code
        return self.path[0] in code.co_varnames + code.co_cellvars + code.co_freevars

    def _get_owner(self) -> Any:
        """Return the object, the dict or the namespace that has the last name of the path."""
        owner = self.frame.f_locals if self._is_local() else self.frame.f_globals
        for name in self.path[:-1]:
            owner = _get_member(owner, name)
        return owner


class RateVariables:
    """The learning rates in a script's variables, with the numbers that decide when they change.

    ``sources`` are the script's own files. A variable's value is stored under a key such as ``main:args.lr``, which
    begins with its function.
    """

    def __init__(self, sources: Sources) -> None:
        self._sources = sources
        self._variables: dict[str, ScriptVariable] = {}  # all that travel, by key
        self._named_rates: list[ScriptVariable] = []
        self._lasting: dict[str, ScriptVariable] = {}  # those that no step computes anew, by name
        self._restored: dict[str, Any] = {}
        self._is_bound = False

    def __bool__(self) -> bool:
        return bool(self._variables)

    def bind(self) -> None:
        """Find the variables among the callers of the loop that begins, and give them their restored values."""
        frames = find_script_frames(self._sources)
        callers = {frame.f_code.co_name for frame, _ in frames}
        for frame, source in frames:
            visible = [*_find_visible_assignments(frame, source), *_find_method_assignments(frame, self._sources)]
            # The callers lead to the loop, so they run only once what is outside their loops.
            repeated = [each for each in visible if each.context.in_loop or each.context.function not in callers]
            self._add_variables(frame, repeated)
        self._is_bound = True
        self.restore(self._restored)

    def _add_variables(self, frame: FrameType, assignments: list[Assignment]) -> None:
        """Add a frame's learning rates to those that travel, and the numbers that decide their values.

        ``assignments`` are those that may run repeatedly. A number that none of them sets is left out: it is a
        constant, which may differ by rank.
        """
        pending = [each for each in assignments if each.is_rate and _begins_as_rate(frame, each.target)]
        self._named_rates += [ScriptVariable(frame, each.target) for each in pending if has_rate_name(each.target)]
        for assignment in pending:  # it grows
            variable = ScriptVariable(frame, assignment.target)
            value = variable.get()
            name = ".".join(assignment.target)
            if value is None or isinstance(value, _NUMBERS):
                self._variables[f"{frame.f_code.co_name}:{name}"] = variable
                if assignment.is_lasting:
                    self._lasting[name] = variable

            causes = list(assignment.context.conditions)
            if assignment.is_rate:
                causes += assignment.operands
            for other in assignments:
                is_repeated = other.context.in_loop or other.context.function == assignment.context.function
                if is_repeated and other.target in causes and other not in pending:
                    pending.append(other)

    def get_values(self) -> dict[str, Any]:
        """Return the argument of `restore`: the numbers by their keys. Before `bind`, those that were last restored."""
        if not self._is_bound:
            return self._restored
        values = {key: variable.get_number() for key, variable in self._variables.items()}
        return {key: value for key, value in values.items() if value is not _MISSING}

    def restore(self, values: dict[str, Any]) -> None:
        """Set the variables to a result of `get_values`. Those that `bind` finds later get their values then."""
        self._restored = values
        for key, variable in self._variables.items():
            if key in values and values[key] != variable.get_number():  # a constant may be read-only
                variable.set(values[key])

    def get_names(self, function: str) -> set[str]:
        """Return the names of a function's variables that travel, such as ``args.lr``."""
        prefix = f"{function}:"
        return {key[len(prefix) :] for key in self.get_values() if key.startswith(prefix)}

    def format_lasting_values(self) -> dict[str, str]:
        """Return, as text, the values of the variables that no step computes anew."""
        return {name: repr(variable.get_number()) for name, variable in self._lasting.items()}

    def get_learning_rate(self) -> float | None:
        """Return the first variable that is named as a learning rate, and holds a number."""
        for variable in self._named_rates:
            value = variable.get_number()
            if isinstance(value, (int, float)):
                return float(value)
        return None


def _find_visible_assignments(frame: FrameType, source: bytes) -> Iterator[Assignment]:
    """Yield the assignments in a frame's file that may set its variables, or members of them."""
    for assignment in find_assignments(source):
        context = assignment.context
        name, *members = assignment.target
        is_visible = context.function == frame.f_code.co_name or members or name in context.outer_names
        if is_visible and name != "self":
            yield assignment


def _find_method_assignments(frame: FrameType, sources: Sources) -> Iterator[Assignment]:
    """Yield the assignments with which the objects in a frame's variables set their own attributes."""
    for name, value in list(frame.f_locals.items()):
        for kind in type(value).__mro__:
            path = get_module_file(sys.modules.get(kind.__module__))
            if path is None:
                continue
            for assignment in find_assignments(sources.get(os.path.abspath(path), b"")):
                if assignment.context.class_name == kind.__name__ and assignment.target[0] == "self":
                    yield assignment.rename_self(name)


def _begins_as_rate(frame: FrameType, path: VariablePath) -> bool:
    """Return whether a variable is named as a learning rate, or now holds a number other than 0.

    This leaves out a sum that begins at 0 and is divided later, which in the source looks like a decay.
    """
    value = ScriptVariable(frame, path).get()
    return has_rate_name(path) or (isinstance(value, _NUMBERS) and bool(value))


def _get_member(owner: Any, name: str) -> Any:
    """Return a key or an attribute of ``owner``; `_MISSING` if it has none."""
    # What is found here is copied to a peer that restarts. The client's own counters, such as learner.n, must not be.
    if type(owner).__module__.startswith("workbench_loop"):
        return _MISSING
    if isinstance(owner, Mapping) or type(owner).__name__ == "FrameLocalsProxy":
        return owner.get(name, _MISSING)
    return getattr(owner, name, _MISSING)
