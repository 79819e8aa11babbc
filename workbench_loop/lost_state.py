"""Warnings of state that decides a script's training and is not carried, so that a restarted copy begins it anew.

The source of the loop shows its counters, such as one of patience. Objects and closures have no source to go by, so
the numbers in them are watched: in those that a stop depends on, and in those that are named as a learning rate.

The source also shows an iterator that feeds the loss, and an EMA or an early stopping callback is known by its class.
These warnings come at the start of a run, and those about watched numbers at its end.
"""

from __future__ import annotations

import inspect
import os
import re
import sys
from collections import deque
from collections.abc import Iterable, Iterator, Mapping, Sequence
from types import FrameType
from typing import Any

from workbench_loop.assignments import Assignment, assignments_in, decisions_in
from workbench_loop.held_numbers import held_numbers, walk
from workbench_loop.local_tensors import is_check_due
from workbench_loop.notices import warn
from workbench_loop.provenance import mentions
from workbench_loop.rate_variables import RateVariables, ScriptVariable, own_frames

RATE_PATH = re.compile(r"(?i)(\b|_)(lrs?|learning_?rates?|step_?sizes?|schedul[a-z]*)(\b|_)|[.']_?rate\b")
AVERAGE_CLASS = re.compile(r"AveragedModel|MovingAverage|EMA|Ema(?![a-z])")
FOLLOWS_LEARNER = rb"\.(batches|indices)\(|learner\.n\b"
LEARNER_ATTRIBUTES = ("global_step", "n", "state")
"""A variable that begins as one of these is right in a restarted copy."""


class LostState:
    """Watches a script whose own files have these ``sources``; its ``rates`` and the ``carried`` objects travel."""

    def __init__(self, sources: Mapping[str, bytes], rates: RateVariables, carried: Sequence[Any]) -> None:
        self._sources = sources
        self._rates = rates
        self._carried = carried
        self._loops: list[WatchedLoop] = []
        self._has_stepped = self._has_rate = False
        self._keeps_place_in_data = mentions(sources, FOLLOWS_LEARNER)

    def bind(self) -> None:
        """Note the state with which the loop begins."""
        self._loops = []
        for frame in own_frames(self._sources):
            source = self._sources[os.path.abspath(frame.f_code.co_filename)]
            self._loops.append(WatchedLoop(frame, source, self._rates, self._carried_ids()))

    def end_step(self, steps_made: int, has_rate: bool) -> None:
        """Note a step. If it ``has_rate`` for the tape, the run itself sees whether a restart changes that."""
        self._has_stepped = True
        self._has_rate = self._has_rate or has_rate
        if is_check_due(steps_made):
            self.check()

    def check(self) -> None:
        """Warn of the counters, and of the watched numbers that have changed."""
        for loop in self._loops:
            if names := loop.counters:
                warn(
                    "lost_state",
                    f"the loop depends on {_listed(names)}, which a restart or a resume sets back; "
                    "count by the step that the learner yields, or keep them in a dict that join gets in carry=",
                )
            if names := loop.averages:
                warn(
                    "lost_state",
                    f"a restart or a resume sets the average {_listed(names)} back; give it to join in carry=",
                )
            if loop.streams and not self._keeps_place_in_data:
                warn(
                    "lost_position",
                    f"after a restart or a resume the loop reads {_listed(loop.streams)} from the start again; "
                    "take the batches from learner.batches(loader), and do not shard that by learner",
                )
            if names := loop.changed(self._carried_ids(), with_rates=self._has_stepped and not self._has_rate):
                warn(
                    "lost_state",
                    f"training changes the state of {_listed(names)}, which a restart or a resume sets back; count by "
                    "the step that the learner yields, or give join that state in carry=, as a dict such as vars(x)",
                )

    def _carried_ids(self) -> set[int]:
        members = (member for carried in self._carried for _, member in walk("", carried))
        return {id(member) for member in members if not isinstance(member, (int, float, type(None)))}


class WatchedLoop:
    """The next loop of a function that leads to the training, as its ``frame`` begins it.

    ``counters`` are the names of the variables that remember earlier passes, and decide a stop or an update.
    ``streams`` are those of the iterators that these depend on, and ``averages`` those of the EMAs that do not travel.
    """

    def __init__(self, frame: FrameType, source: bytes, rates: RateVariables, carried_ids: set[int]) -> None:
        self._frame = frame
        function = frame.f_code.co_name
        assignments = [each for each in assignments_in(source) if each.place.function == function]
        decisions = [each for each in decisions_in(source) if each.place.function == function]
        lines = [each.place.loop_lines for each in decisions if each.place.loop_lines[1] >= frame.f_lineno]
        loop_lines = min(lines, default=(0, 0))
        decisions = [each for each in decisions if each.place.loop_lines == loop_lines]
        self._in_loop = [each for each in assignments if each.place.in_loop and each.place.loop_lines == loop_lines]
        self._before_loop = [each for each in assignments if each.line < loop_lines[0]]
        self._travelling = {name.partition(":")[2] for name in rates.values() if name.startswith(f"{function}:")}
        causes = self._causes(path for each in decisions for path in each.paths)
        self.counters = self._counters(causes, carried_ids)
        variables = {name: value for name, value in _variables_of(frame).items() if id(value) not in carried_ids}
        self.streams = sorted(name for name in variables if (name,) in causes and _is_iterator(variables[name]))
        self.averages = sorted(name for name in variables if _is_average(variables[name]))
        stop_causes = self._causes(path for each in decisions if each.is_stop for path in each.paths)
        assigned = {each.target for each in self._in_loop}
        self._stop_roots = {path[0] for path in stop_causes if path[:1] not in assigned}
        self._ignored = self._travelling | {".".join(path) for path in assigned if len(path) > 1}
        self._first = self._numbers(carried_ids, None)
        self._roots = {root for root, _ in self._first}
        self._changed: list[str] = []

    def changed(self, carried_ids: set[int], with_rates: bool) -> list[str]:
        """Return the variables that hold the first watched numbers that have changed."""
        if not self._changed and self._roots:
            numbers = self._numbers(carried_ids, self._roots if with_rates else self._roots & self._stop_roots)
            changed = [key for key, value in numbers.items() if self._first.get(key, value) != value]
            self._changed = sorted({root for root, _ in changed})
        return self._changed

    def _causes(self, paths: Iterable[tuple[str, ...]]) -> list[tuple[str, ...]]:
        """Return these paths, and all from which the loop computes them."""
        causes = list(dict.fromkeys(paths))
        for path in causes:  # it grows
            for each in self._in_loop:
                if path[: len(each.target)] == each.target:
                    inputs = dict.fromkeys((each.target, *each.operands, *each.place.conditions))
                    causes += [other for other in inputs if other not in causes]
        return causes

    def _counters(self, causes: list[tuple[str, ...]], carried_ids: set[int]) -> list[str]:
        lasting = [each for each in self._in_loop if each.target in causes and self._is_lost(each.target, carried_ids)]
        if not any(each.target in self._causes((*each.operands, *each.place.conditions)) for each in lasting):
            return []  # each is computed anew before long, from values of the present
        return sorted({".".join(each.target) for each in lasting})

    def _is_lost(self, path: tuple[str, ...], carried_ids: set[int]) -> bool:
        """Return whether a variable is a number that outlives a pass of the loop, and that does not travel."""
        if ".".join(path) in self._travelling or any(_renews(each, path) for each in self._in_loop):
            return False
        owners = [ScriptVariable(self._frame, path[:length]).get() for length in range(1, len(path))]
        if any(not list(walk("", owner, carried_ids, depth=0)) for owner in owners):
            return False
        firsts = [each for each in self._before_loop if each.target == path]
        if any(operand[1:] and operand[-1] in LEARNER_ATTRIBUTES for each in firsts for operand in each.operands):
            return False
        is_set_later = any(each.line > self._frame.f_lineno and not each.operands for each in firsts)
        return is_set_later or ScriptVariable(self._frame, path).is_number()

    def _numbers(self, carried_ids: set[int], roots: set[str] | None) -> dict[tuple[str, str], str]:
        """Return the watched numbers by their variable and their name; of all variables if ``roots`` is None."""
        variables = _variables_of(self._frame)
        numbers = {}
        for root in variables.keys() if roots is None else roots & variables.keys():
            for name, value in held_numbers(root, variables[root], carried_ids).items():
                if self._is_watched(root, name, isinstance(variables[root], (list, deque))):
                    numbers[root, name] = value
        return numbers

    def _is_watched(self, root: str, name: str, is_list: bool) -> bool:
        """Return whether a number in the variable ``root`` counts. What the loop assigns is judged by its source."""
        if re.sub(r"\['(\w+)'\]", r".\1", name) in self._ignored:
            return False
        if name == root:  # a list that grows is a history of losses, or a log of rates
            return is_list and root in self._stop_roots
        return root in self._stop_roots or bool(RATE_PATH.search(name))


def _is_iterator(value: Any) -> bool:
    return issubclass(type(value), Iterator)


def _is_average(value: Any) -> bool:
    kind = type(value)
    return hasattr(kind, "load_state_dict") and any(AVERAGE_CLASS.search(base.__name__) for base in kind.__mro__)


def _renews(assignment: Assignment, path: tuple[str, ...]) -> bool:
    """Return whether each pass sets a variable, or its owner, without reading it."""
    target = assignment.target
    return path[: len(target)] == target and not assignment.place.is_conditional and target not in assignment.operands


def _variables_of(frame: FrameType) -> dict[str, Any]:
    variables = {**frame.f_globals, **frame.f_locals}
    if sys.version_info < (3, 13) and frame.f_code.co_flags & inspect.CO_OPTIMIZED:
        frame.f_locals.clear()  # there it is a copy, which would keep this step's tensors alive
    return {name: value for name, value in variables.items() if not name.startswith("__")}


def _listed(names: Sequence[str]) -> str:
    return " and ".join(filter(None, (", ".join(names[:-1]), names[-1])))
