"""Slot ``trigger``: whether a round that is due merges.

``trigger(ctx, *, options)`` runs in the syncer, and returns True or False.

A trigger that needs the learners' params takes only options, and returns two functions. ``summarize(drift)`` runs in
each learner after the step at which a fragment is due: drift (n,) float32 is its params minus their base. It returns a
few numbers. ``should_merge(summaries)`` runs in the syncer, on a list of those as float64 arrays.

Each of the three may take ``state`` and ``ctx`` (`workbench.config.calling`).
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

import numpy as np

from workbench.algorithms.context import PartContext
from workbench.algorithms.custom_parts import (
    RuleFailed,
    call_part,
    check_recordable,
    pack_part_state,
    run_part,
    unpack_part_state,
)
from workbench.algorithms.factory_variables import FactoryVariables
from workbench.algorithms.packed_states import join_states, split_states
from workbench.config.calling import ARGUMENTS, CTX, Arguments, binding_of, call
from workbench.config.custom_code.equivalence import first_difference
from workbench.config.registry import PartSpec, read_part, where

FOLDER = "triggers"
SUMMARY = "drift_summary"
"""Name of the summary among the metrics of a step."""
SUMMARY_OF = "drift_summary_of"
"""Name of the metric with the summary's fragment and base version."""
SUMMARY_ERROR = "drift_summary_error"
"""Name of the line of an error, which stands in the place of the summary."""
HAS_VARIABLES = "drift_summary_variables"
"""Name of the mark of a summary after which variables of the factory were kept, as a replay then does too."""
NUMBERS_MAX = 4096
"""Longest summary. Each is on the tape."""
NUMBER_BYTES = 4


@dataclass(frozen=True, kw_only=True)
class DriftContext(PartContext):
    """Read-only facts for ``summarize``; ``seed`` is the same for all learners and steps of a fragment."""

    # (n,): the change that the previous merge made; None if the learner never had the version before it
    last_update: np.ndarray | None


class _Half(NamedTuple):
    """One of the two functions of a factory."""

    place: int
    arguments: Arguments


_SUMMARIZE = _Half(0, Arguments(("drift",), CTX))
_SHOULD_MERGE = _Half(1, Arguments(("summaries",)))


def reads_drift(value: str) -> bool:
    """Return whether a trigger decides by summaries; `RuleFailed` if it cannot be loaded."""
    part = read_part(value)
    if not part.digest:
        return True
    with run_part(FOLDER, part) as function:
        return binding_of(function, ARGUMENTS[FOLDER]).takes_only_inputs


def summary_of(
    value: str, drift: np.ndarray, ctx: DriftContext, memory: bytes = b"", keeps_variables: bool = True
) -> tuple[list[float], bytes]:
    """Return a learner's summary, rounded to float32, and the next packed state; `RuleFailed` for an error.

    Without ``keeps_variables`` the state lacks the variables of the trigger's factory, as in some stored runs.
    """
    part = read_part(value)
    with np.errstate(all="ignore"):
        result, memory = _call_half(part, _SUMMARIZE, drift, ctx, memory, keeps_variables)
        with run_part(FOLDER, part):
            summary = np.asarray(result, np.float64).astype(np.float32).ravel()
    if not 1 <= summary.size <= NUMBERS_MAX:
        raise RuleFailed(
            f"{where(FOLDER, part)}: its summary has {summary.size:,} numbers; allowed: 1 to {NUMBERS_MAX}"
        )
    return [float(number) for number in summary], memory


def decision_of(
    value: str, summaries: Sequence[Sequence[float]], ctx: PartContext, memory: bytes = b""
) -> tuple[bool, bytes]:
    """Return whether a round merges, and the next packed state; `RuleFailed` for an error."""
    part = read_part(value)
    if reads_drift(value):
        arrays = [np.array(summary) for summary in summaries]
        answer, memory = _call_half(part, _SHOULD_MERGE, arrays, ctx, memory, keeps_variables=True)
    else:
        answer, memory = call_part(FOLDER, part, (), ctx, memory)
    if not isinstance(answer, bool | np.bool_):
        raise RuleFailed(f"{where(FOLDER, part)}: it returned {type(answer).__name__}; expected True or False")
    return bool(answer), check_recordable(FOLDER, part, memory)


def has_variables(memory: bytes) -> bool:
    """Return whether a packed state holds variables of the factory."""
    return bool(split_states(memory)[1])


def lost_variable(value: str, drift: np.ndarray, drift_ctx: DriftContext, decision_ctx: PartContext) -> str:
    """Return a variable of the factory that a trial call changes and that no state can hold; empty without one."""
    part = read_part(value)
    summaries = [np.array(summary_of(value, drift, drift_ctx)[0])] * 2
    for half, argument, ctx in ((_SUMMARIZE, drift, drift_ctx), (_SHOULD_MERGE, summaries, decision_ctx)):
        with run_part(FOLDER, part) as factory, np.errstate(all="ignore"):
            called = _function_of(factory, part, half)
            variables = FactoryVariables(called)
            call(called, half.arguments, (argument,), ctx)
            variables.restore(variables.changed())  # packing turns numpy's scalars into arrays
            following = _function_of(factory, part, half)
            FactoryVariables(following).restore(variables.changed())
        if difference := first_difference(called, following, part.name):
            return difference.variable
    return ""


def _function_of(factory: Callable[..., Any], part: PartSpec, half: _Half) -> Callable[..., Any]:
    summarize, should_merge = factory(**part.options)
    function: Callable[..., Any] = (summarize, should_merge)[half.place]
    return function


def _call_half(
    part: PartSpec, half: _Half, argument: Any, ctx: PartContext, memory: bytes, keeps_variables: bool
) -> tuple[Any, bytes]:
    """Call one function of a factory; return its result, and its state joined with the factory's variables."""
    of_state, of_variables = split_states(memory)
    with run_part(FOLDER, part) as factory:
        function = _function_of(factory, part, half)
        variables = FactoryVariables(function)
        variables.restore(of_variables)
        result, state = call(function, half.arguments, (argument,), ctx, unpack_part_state(part, of_state))
    of_state = b"" if state is None else pack_part_state(FOLDER, part, state)
    return result, join_states(of_state, variables.changed() if keeps_variables else b"")
