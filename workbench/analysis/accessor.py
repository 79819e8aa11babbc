"""``tape.wb``: the analyses of a tape as methods."""

from __future__ import annotations

from collections.abc import Callable
from functools import wraps
from inspect import Parameter, signature
from pathlib import Path
from typing import TYPE_CHECKING, Any, Concatenate, ParamSpec, TypeVar

from workbench import analysis, display
from workbench.replay import weights
from workbench.tape.accessor import TapeAccessor, described
from workbench.tape.causality import queries, state_at
from workbench.tape.errors import TapeError

P = ParamSpec("P")
R = TypeVar("R")

_INTERNAL = ("records", "inputs", "kept", "words", "arrows")
"""Names that ``dir(tape.wb)`` leaves out."""


def _method(function: Callable[Concatenate[Any, P], R], needs: str = "") -> Callable[Concatenate[Any, P], R]:
    """Turn a function of a tape into a method with the same signature and docstring.

    An imported tape refuses the call if it lacks the data of this analysis, or of the analysis ``needs``.
    """
    name = function.__name__
    parameters = list(signature(function).parameters.values())[1:]
    has_required = any(parameter.default is parameter.empty for parameter in parameters)

    @wraps(function)
    def method(self: TapeAccessor, /, *args: P.args, **kwargs: P.kwargs) -> R:
        if reason := self.untold.get(name) or self.untold.get(needs):
            raise TapeError(f"this tape has no {name}: {reason}")
        try:
            signature(function).bind(self._tree, *args, **kwargs)
            return described(function(self._tree, *args, **kwargs))
        except TypeError as error:
            if not (args or kwargs or has_required):
                raise
            given = ", ".join([*map(repr, args), *(f"{key}={value!r}" for key, value in kwargs.items())])
            expected = ", ".join(map(_parameter_text, parameters))
            raise TypeError(f"tape.wb.{name}({given}): {error}; it takes ({expected})") from error

    return method


def _parameter_text(parameter: Parameter) -> str:
    return parameter.name if parameter.default is parameter.empty else f"{parameter.name}={parameter.default!r}"


class TapeAnalyses(TapeAccessor):
    """Navigation and analyses of a tape, as in ``tape.wb.staleness()``; docs/reference/tables.md lists them."""

    at = _method(state_at.at)
    weights = _method(weights)

    arrows = _method(queries.arrows)
    before = _method(queries.before)
    concurrent = _method(queries.concurrent)
    cut = _method(queries.cut)
    direct_causes = _method(queries.direct_causes)
    direct_effects = _method(queries.direct_effects)
    future = _method(queries.future)
    marks = _method(queries.marks)
    past = _method(queries.past)
    path = _method(queries.path)

    behind = _method(analysis.behind)
    breakdown = _method(analysis.breakdown)
    consensus = _method(analysis.consensus)
    critical_path = _method(analysis.critical_path, needs="rounds")
    effective_period = _method(analysis.effective_period)
    efficiency = _method(analysis.efficiency)
    fault_costs = _method(analysis.fault_costs)
    find = _method(analysis.find)
    geometry = _method(analysis.geometry)
    goodput = _method(analysis.goodput)
    goodput_over_time = _method(analysis.goodput_over_time)
    ledger = _method(analysis.ledger)
    merge_availability = _method(analysis.merge_availability)
    merged_share = _method(analysis.merged_share)
    participation = _method(analysis.participation)
    rounds = _method(analysis.rounds)
    router_load = _method(analysis.router_load)
    staleness = _method(analysis.staleness)
    staleness_by_learner_and_fragment = _method(analysis.staleness_by_learner_and_fragment)
    staleness_over_time = _method(analysis.staleness_over_time)
    summary = _method(analysis.summary)
    token_fates = _method(analysis.token_fates)
    token_fates_by_round = _method(analysis.token_fates_by_round)
    tokens_by_reason = _method(analysis.tokens_by_reason)
    tokens_to = _method(analysis.tokens_to)
    uptime = _method(analysis.uptime)
    usefulness = _method(analysis.usefulness)
    validation_curve = _method(analysis.validation_curve)
    why = _method(analysis.why)
    within = _method(analysis.within)
    yardstick = _method(analysis.yardstick)

    def explore(self, cursor: int | None = None, out: str | Path | None = None) -> Any:
        """Return the replay scrubber with lanes, curves, "why this merge" and what-if, for a notebook cell.

        Parameters
        ----------
        cursor : int, optional
            Event to start at; by default a merge during the most expensive fault.
        out : path, optional
            Folder for the runs that what-ifs make; ``runs`` by default.

        Returns
        -------
        panel.viewable.Viewer
            With the parameters ``cursor``, ``time_s``, ``selection`` and ``learner``, to set or to `panel.bind` to.
        """
        return display.explorer(self._tree, cursor, out)

    def __dir__(self) -> list[str]:
        return [name for name in dir(type(self)) if not name.startswith("_") and name not in _INTERNAL]

    if not TYPE_CHECKING:  # a type checker should report a misspelt method

        def __getattr__(self, name: str) -> Any:
            raise AttributeError(f"a tape has no {name!r}; it has {', '.join(dir(self))}")
