"""Warnings of state that decides a script's training and is not carried, so that a restarted copy begins it anew.

The source of the loop shows its counters, such as one of patience. Objects and closures have no source to go by, so
the numbers in them are watched: in those that a stop depends on, and in those that are named as a learning rate.

The source also shows an iterator that feeds the loss, and an EMA or an early stopping callback is known by its class.
These warnings come at the start of a run, and those about watched numbers at its end.
"""

from __future__ import annotations

import re
from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from types import FrameType
from typing import Any

from workbench_loop.local_tensors import is_check_due
from workbench_loop.object_numbers import find_numbers, is_skipped, walk_object
from workbench_loop.provenance import Sources, find_script_frames, has_match, read_variables
from workbench_loop.rate_variables import RateVariables, ScriptVariable
from workbench_loop.script_warnings import warn
from workbench_loop.source_analysis import Assignment, VariablePath, find_assignments, find_decisions

RATE_PATH = re.compile(r"(?i)(\b|_)(lrs?|learning_?rates?|step_?sizes?|schedul[a-z]*)(\b|_)|[.']_?rate\b")
"""Matches an expression that leads through a learning rate or a schedule, such as ``options['lr']``."""
AVERAGE_CLASS = re.compile(r"AveragedModel|MovingAverage|EMA|Ema(?![a-z])")
FOLLOWS_LEARNER = rb"\.(batches|indices)\(|learner\.n\b"
"""Source that takes its position in the data from the learner."""
LEARNER_ATTRIBUTES = ("global_step", "n", "state")
"""A variable that begins as one of these is right in a restarted copy."""


class LostStateDetector:
    """Watches the loops of a script.

    Parameters
    ----------
    sources
        The script's own files.
    rates, carried
        The variables and the objects that travel, and so are not lost.
    """

    def __init__(self, sources: Sources, rates: RateVariables, carried: Sequence[Any]) -> None:
        self._sources = sources
        self._rates = rates
        self._carried = carried
        self._loops: list[WatchedLoop] = []
        self._has_stepped = False
        self._tape_has_learning_rate = False
        self._keeps_position = has_match(sources, FOLLOWS_LEARNER)

    def bind(self) -> None:
        """Record the state with which the loop begins, in each of the script's functions that lead to it."""
        self._loops = [
            WatchedLoop(frame, source, self._rates, self._find_carried_ids())
            for frame, source in find_script_frames(self._sources)
        ]

    def end_step(self, steps_made: int, has_learning_rate: bool) -> None:
        """Note that a step has ended, and look for lost state if `is_check_due`.

        ``has_learning_rate`` says whether the step's metrics have the learning rate. Numbers that are named as one are
        then not watched, since the run itself sees on the tape when a restart changes it.
        """
        self._has_stepped = True
        self._tape_has_learning_rate |= has_learning_rate
        if is_check_due(steps_made):
            self.warn_of_lost_state()

    def warn_of_lost_state(self) -> None:
        """Warn of counters, averages and iterators, and of the watched numbers that have changed."""
        watches_rates = self._has_stepped and not self._tape_has_learning_rate
        for loop in self._loops:
            if loop.counters:
                warn(
                    "lost_state",
                    f"the loop depends on {_join_names(loop.counters)}, which a restart or a resume sets back; "
                    "count by the step that the learner yields, or keep them in a dict that join gets in carry=",
                )
            if loop.averages:
                warn(
                    "lost_state",
                    f"a restart or a resume sets the average {_join_names(loop.averages)} back; "
                    "give it to join in carry=",
                )
            if loop.streams and not self._keeps_position:
                warn(
                    "lost_position",
                    f"after a restart or a resume the loop reads {_join_names(loop.streams)} from the start again; "
                    "take the batches from learner.batches(loader), and do not shard that by learner",
                )
            changed = loop.find_changed_variables(self._find_carried_ids(), watches_rates)
            if changed:
                warn(
                    "lost_state",
                    f"training changes the state of {_join_names(changed)}, which a restart or a resume sets back; "
                    "count by the step that the learner yields, or give join that state in carry=, as a dict such as "
                    "vars(x)",
                )

    def _find_carried_ids(self) -> set[int]:
        """Return the `id` of each carried object and of all within it, except numbers, which Python shares."""
        members = (member for carried in self._carried for _, member in walk_object("", carried))
        return {id(member) for member in members if not isinstance(member, (int, float, type(None)))}


class WatchedLoop:
    """The next loop of a function that leads to the training.

    Parameters
    ----------
    frame
        The function's frame, as it begins the loop.
    source
        The function's file.
    rates
        The variables that travel.
    carried_ids
        The `id` of each object that travels.

    Attributes
    ----------
    counters
        Names of the variables that remember earlier passes, and decide a stop or an update.
    streams
        Names of the iterators on which a stop or an update depends.
    averages
        Names of the EMAs that do not travel.
    """

    def __init__(self, frame: FrameType, source: bytes, rates: RateVariables, carried_ids: set[int]) -> None:
        self._frame = frame
        function = frame.f_code.co_name
        self._travelling = rates.get_names(function)

        # The loop is the first one with a decision that does not end before the present line.
        decisions = [each for each in find_decisions(source) if each.context.function == function]
        all_lines = [each.context.loop_lines for each in decisions]
        loop_lines = min(((first, last) for first, last in all_lines if last >= frame.f_lineno), default=(0, 0))
        decisions = [each for each in decisions if each.context.loop_lines == loop_lines]
        assignments = [each for each in find_assignments(source) if each.context.function == function]
        self._in_loop = [each for each in assignments if each.context.in_loop and each.context.loop_lines == loop_lines]
        self._before_loop = [each for each in assignments if each.line < loop_lines[0]]

        # What the source and the classes show
        causes = self._trace_causes(path for each in decisions for path in each.variables)
        self.counters = self._find_counters(causes, carried_ids)
        self.streams = []
        self.averages = []
        for name, value in sorted(read_variables(frame).items()):
            if id(value) in carried_ids:
                continue
            if (name,) in causes and issubclass(type(value), Iterator):
                self.streams.append(name)
            if _is_average(value):
                self.averages.append(name)

        # What only watching shows. A root is a variable of the frame, in which numbers may be nested.
        stop_causes = self._trace_causes(path for each in decisions if each.is_stop for path in each.variables)
        assigned = {each.target for each in self._in_loop}
        self._stop_roots = {path[0] for path in stop_causes if path[:1] not in assigned}
        self._ignored = self._travelling | {".".join(path) for path in assigned if len(path) > 1}
        self._first_numbers = self._read_numbers(carried_ids, roots=None)
        self._roots = {root for root, _ in self._first_numbers}
        self._changed: list[str] = []

    def find_changed_variables(self, carried_ids: set[int], watches_rates: bool) -> list[str]:
        """Return the names of the variables in which a watched number has changed since the loop began.

        The first result that is not empty is kept, and returned from then on. Unless ``watches_rates``, only the
        variables on which a stop depends are looked at. ``carried_ids`` has the `id` of each object to leave out.
        """
        if self._changed or not self._roots:
            return self._changed
        roots = self._roots if watches_rates else self._roots & self._stop_roots
        changed = set()
        for (root, name), number in self._read_numbers(carried_ids, roots).items():
            if self._first_numbers.get((root, name), number) != number:
                changed.add(root)
        self._changed = sorted(changed)
        return self._changed

    def _trace_causes(self, paths: Iterable[VariablePath]) -> list[VariablePath]:
        """Return these variables, and all from which the loop computes them."""
        causes = list(dict.fromkeys(paths))
        for path in causes:  # it grows
            for assignment in self._in_loop:
                if _is_within(path, assignment.target):
                    inputs = dict.fromkeys((assignment.target, *assignment.operands, *assignment.context.conditions))
                    causes += [other for other in inputs if other not in causes]
        return causes

    def _find_counters(self, causes: list[VariablePath], carried_ids: set[int]) -> list[str]:
        """Return the names of the lost numbers among ``causes``, if one of them depends on its own past."""
        lost = [each for each in self._in_loop if each.target in causes and self._is_lost(each.target, carried_ids)]
        for assignment in lost:
            if assignment.target in self._trace_causes((*assignment.operands, *assignment.context.conditions)):
                return sorted({".".join(each.target) for each in lost})
        return []  # each is computed anew before long, from values of the present

    def _is_lost(self, path: VariablePath, carried_ids: set[int]) -> bool:
        """Return whether a variable is a number that outlives a pass of the loop, and that does not travel."""
        if ".".join(path) in self._travelling or any(_is_reset_by(each, path) for each in self._in_loop):
            return False
        owners = [ScriptVariable(self._frame, path[:length]).get() for length in range(1, len(path))]
        if any(is_skipped(owner, carried_ids) for owner in owners):
            return False

        initializers = [each for each in self._before_loop if each.target == path]
        operands = (operand for each in initializers for operand in each.operands)
        # One that begins as, say, `learner.global_step` is right after a restart.
        if any(len(operand) > 1 and operand[-1] in LEARNER_ATTRIBUTES for operand in operands):
            return False
        # Between the present line and the loop, a statement such as `bad = 0` may have yet to run.
        gets_constant_later = any(each.line > self._frame.f_lineno and not each.operands for each in initializers)
        return gets_constant_later or ScriptVariable(self._frame, path).is_number()

    def _read_numbers(self, carried_ids: set[int], roots: set[str] | None) -> dict[tuple[str, str], str]:
        """Return the watched numbers by their variable and their name; of all variables if ``roots`` is None."""
        numbers = {}
        for root, value in read_variables(self._frame).items():
            if roots is not None and root not in roots:
                continue
            for name, number in find_numbers(root, value, carried_ids).items():
                if self._is_watched(root, name, is_list=isinstance(value, (list, deque))):
                    numbers[root, name] = number
        return numbers

    def _is_watched(self, root: str, name: str, is_list: bool) -> bool:
        """Return whether to watch the number under the expression ``name``, within the variable ``root``.

        It is watched if a stop depends on ``root``, or if ``name`` is that of a learning rate. It is not if it travels,
        or if the loop assigns it, since `_find_counters` judges those from the source. A plain number is not watched
        either; if ``root`` is a list, ``name == root`` stands for its length.
        """
        dotted_name = re.sub(r"\['(\w+)'\]", r".\1", name)
        if dotted_name in self._ignored:
            return False
        if name == root:  # a list that grows is a history of losses, or a log of rates
            return is_list and root in self._stop_roots
        return root in self._stop_roots or bool(RATE_PATH.search(name))


def _is_average(value: Any) -> bool:
    """Return whether a value is a moving average of weights, by its ``load_state_dict`` and the name of its class."""
    kind = type(value)
    return hasattr(kind, "load_state_dict") and any(AVERAGE_CLASS.search(base.__name__) for base in kind.__mro__)


def _is_within(path: VariablePath, owner: VariablePath) -> bool:
    """Return whether a variable is ``owner``, or a member of it."""
    return path[: len(owner)] == owner


def _is_reset_by(assignment: Assignment, path: VariablePath) -> bool:
    """Return whether each pass sets a variable, or its owner, without reading it."""
    target = assignment.target
    return _is_within(path, target) and not assignment.context.is_conditional and target not in assignment.operands


def _join_names(names: Sequence[str]) -> str:
    *others, last = names
    if not others:
        return last
    return ", ".join(others) + " and " + last
