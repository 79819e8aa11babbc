"""``tape.wb``: the analyses of a tape as methods."""

from collections.abc import Callable, Sequence
from difflib import get_close_matches
from functools import wraps
from inspect import Parameter
from pathlib import Path
from typing import TYPE_CHECKING, Any, Concatenate

from workbench import display
from workbench.analysis.coordinates import with_coordinates
from workbench.analysis.merge_learner import merge_learner
from workbench.analysis.merge_reasons import why
from workbench.analysis.merge_round import critical_path
from workbench.analysis.metrics.availability import merge_availability
from workbench.analysis.metrics.exchanges import consensus, payload_bytes
from workbench.analysis.metrics.faults import fault_costs
from workbench.analysis.metrics.geometry import geometry, router_load
from workbench.analysis.metrics.goodput import goodput, goodput_over_time, uptime
from workbench.analysis.metrics.ledger import ledger, merged_share, token_fates, token_fates_by_round, tokens_by_reason
from workbench.analysis.metrics.left_out import left_out_share
from workbench.analysis.metrics.logged import logged
from workbench.analysis.metrics.outages import outages
from workbench.analysis.metrics.participation import participation
from workbench.analysis.metrics.rounds import breakdown, rounds
from workbench.analysis.metrics.staleness import (
    staleness,
    staleness_by_learner,
    staleness_by_learner_and_fragment,
    staleness_over_time,
)
from workbench.analysis.metrics.sync_intervals import effective_period
from workbench.analysis.metrics.usefulness import loss_gain_by_staleness, usefulness
from workbench.analysis.metrics.validation import efficiency, tokens_to, validation_curve
from workbench.analysis.metrics.versions_behind import behind
from workbench.analysis.patterns import find
from workbench.analysis.run_summary import summary, within
from workbench.analysis.tables import read_validation_set
from workbench.replay import weights
from workbench.reporting.caveat import Caveat
from workbench.reporting.finding import Finding
from workbench.tape.accessor import TapeAccessor, described
from workbench.tape.causality import queries, state_at
from workbench.tape.errors import TapeError
from workbench.utils.completion import ShortListing, list_all_names
from workbench.utils.scalars import plain_argument, plain_scalar
from workbench.utils.signatures import read_signature

ACCESSORS: dict[str, Callable[..., Any]] = {}
"""Metrics by name: functions that need only a tape or its tables. `TapeAnalyses` declares them."""
INTERNAL = ("records", "inputs", "kept", "words", "arrows", "what_if_caveats", "what_if_finding")
"""Names of ``tape.wb`` that are not public."""
FURTHER = {
    "causality": (
        "before",
        "concurrent",
        "cut",
        "direct_causes",
        "direct_effects",
        "find",
        "future",
        "marks",
        "past",
        "path",
    ),
    "staleness": (
        "behind",
        "effective_period",
        "staleness_by_learner",
        "staleness_by_learner_and_fragment",
        "staleness_over_time",
    ),
    "tokens": ("ledger", "left_out_share", "merged_share", "token_fates", "token_fates_by_round", "tokens_by_reason"),
    "time": ("goodput_over_time", "merge_availability", "rounds", "uptime", "within"),
    "training": ("consensus", "payload_bytes", "router_load", "validation_curve", "validation_set"),
    "the tape itself": ("clocks", "closed", "labels", "learners", "reasons", "unsupported"),
}
"""Public names that Tab does not offer, by topic."""
_LABELLED = ("merge", "event", "a", "b")
"""Parameters that read the labels of an xarray argument, and not only its value."""


def _method[**P, R](
    function: Callable[Concatenate[Any, P], R], needs: str = "", name: str | None = None
) -> Callable[Concatenate[Any, P], R]:
    """Turn a function of a tape into a method with the same signature and docstring.

    An imported tape refuses the call if it lacks the data of this analysis, or of the analysis ``needs``.
    ``name`` is that of the method, if it is not the function's.
    """
    name = name or function.__name__
    parameters = list(read_signature(function).parameters.values())[1:]
    has_required = any(parameter.default is parameter.empty for parameter in parameters)

    @wraps(function)
    def method(self: TapeAccessor, /, *args: P.args, **kwargs: P.kwargs) -> R:
        if reason := self.unsupported.get(name) or self.unsupported.get(needs):
            raise TapeError(f"this tape has no {name}: {reason}")
        try:
            call = read_signature(function).bind(self._tree, *args, **kwargs)
            for key in list(call.arguments)[1:]:
                if key not in _LABELLED:
                    call.arguments[key] = plain_argument(call.arguments[key])
            return described(function(*call.args, **call.kwargs))
        except TypeError as error:
            if not (args or kwargs or has_required):
                raise
            given = ", ".join([*map(repr, args), *(f"{key}={value!r}" for key, value in kwargs.items())])
            expected = ", ".join(map(_parameter_text, parameters))
            raise TypeError(f"tape.wb.{name}({given}): {error}; it takes ({expected})") from error

    return method


def _metric[**P, R](function: Callable[Concatenate[Any, P], R]) -> Callable[Concatenate[Any, P], R]:
    """Enter a metric in `ACCESSORS`, and return it as a method whose result has the coordinates of the tape."""
    ACCESSORS[function.__name__] = function

    @wraps(function)
    def labelled(tape: Any, /, *args: P.args, **kwargs: P.kwargs) -> R:
        return with_coordinates(function(tape, *args, **kwargs), tape)

    return _method(labelled)


def _parameter_text(parameter: Parameter) -> str:
    return parameter.name if parameter.default is parameter.empty else f"{parameter.name}={parameter.default!r}"


class TapeAnalyses(TapeAccessor, ShortListing):
    """Navigation and analyses of a tape, as in ``tape.wb.staleness()``.

    Tab offers those for the usual questions, and docs/reference/tables.md lists all.
    """

    _UNLISTED = frozenset(INTERNAL).union(*FURTHER.values())

    # The methods are written out, not added in a loop, so that editors and type checkers see them.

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

    critical_path = _method(critical_path, needs="rounds")
    find = _method(find)
    loss_gain_by_staleness = _method(loss_gain_by_staleness, needs="usefulness")
    merge_learner = _method(merge_learner)
    payload_bytes = _method(payload_bytes)
    tokens_to = _method(tokens_to)
    why = _method(why)
    within = _method(within)
    validation_set = _method(read_validation_set, name="validation_set")

    # The one list of metrics. A line here makes the method, its row of ACCESSORS and its reference entry.
    behind = _metric(behind)
    breakdown = _metric(breakdown)
    consensus = _metric(consensus)
    effective_period = _metric(effective_period)
    efficiency = _metric(efficiency)
    fault_costs = _metric(fault_costs)
    geometry = _metric(geometry)
    goodput = _metric(goodput)
    goodput_over_time = _metric(goodput_over_time)
    ledger = _metric(ledger)
    left_out_share = _metric(left_out_share)
    logged = _metric(logged)
    merge_availability = _metric(merge_availability)
    merged_share = _metric(merged_share)
    outages = _metric(outages)
    participation = _metric(participation)
    rounds = _metric(rounds)
    router_load = _metric(router_load)
    staleness = _metric(staleness)
    staleness_by_learner = _metric(staleness_by_learner)
    staleness_by_learner_and_fragment = _metric(staleness_by_learner_and_fragment)
    staleness_over_time = _metric(staleness_over_time)
    summary = _metric(summary)
    token_fates = _metric(token_fates)
    token_fates_by_round = _metric(token_fates_by_round)
    tokens_by_reason = _metric(tokens_by_reason)
    uptime = _metric(uptime)
    usefulness = _metric(usefulness)
    validation_curve = _metric(validation_curve)

    def _repr_mimebundle_(self, include: Any = None, exclude: Any = None) -> dict[str, str]:
        return display.timeline(self._tree, above=self._repr_html_())._repr_mimebundle_()

    def show(self, start_s: float | None = None, end_s: float | None = None, *, time_s: float | None = None) -> Any:
        """Return the timeline as a cell's output, which is saved with the notebook and needs no kernel.

        A viewer that runs no scripts shows a picture of it. A long run is thinned to stay below 1 MB.

        Parameters
        ----------
        start_s, end_s : float, optional
            The part of the run [s from the start of training]; all of it by default.
        time_s : float, optional
            Time of the cursor [s]; by default a merge during the fault with most missed merges.

        Returns
        -------
        TimelineOutput
            An object that a notebook draws when it is a cell's last expression.

        Raises
        ------
        ConfigError
            The part is empty, or the cursor lies outside it.
        """
        return display.timeline(self._tree, plain_scalar(start_s), plain_scalar(end_s), time_s=plain_scalar(time_s))

    def explore(self, cursor: int | None = None, out: str | Path | None = None) -> Any:
        """Return the timeline with lanes, "why this merge", what-if and curves, as a live pane of a notebook.

        It needs a running kernel; `show` does not.

        Parameters
        ----------
        cursor : int, optional
            Event to start at; by default a merge during the fault with most missed merges.
        out : path, optional
            Folder for the runs that the what-if form saves; ``runs`` by default.

        Returns
        -------
        panel.viewable.Viewer
            With the parameters ``cursor``, ``time_s``, ``selection`` and ``learner``, to set or to `panel.bind` to.
        """
        return display.explorer(self._tree, plain_scalar(cursor), out)

    def what_if_caveats(self, children: Sequence[Any]) -> tuple[Caveat, ...]:
        """Return the caveats of comparing the tapes of a what-if with this tape, which is their parent."""
        from workbench.analysis.compare.contest import make_what_if_judge

        return make_what_if_judge(self._tree, children).rule(1, 0).caveats

    def what_if_finding(self, children: Sequence[Any], answer: Any) -> Finding:
        """Return the finding of a `WhatIf` with these tapes, whose parent this one is."""
        from workbench.analysis.compare.contest import report_what_if

        return report_what_if(self._tree, children, answer)

    def share(
        self,
        out: str | Path | None = None,
        *,
        merges: tuple[int | None, int | None] | None = None,
        note: str | None = None,
        force: bool = False,
    ) -> Path:
        """Write result, note, curves and the timeline as one HTML file that needs no Python; return the file.

        Paths, URLs, keys, error messages and the code of custom parts are left out.

        Parameters
        ----------
        out : path, optional
            Ends in .html; by default the name of the run's folder, in the current one.
        merges : (int or None, int or None), optional
            First and last merge of the timeline. That of a long run is thinned, and says how.
        note : str, optional
            Text for the reader; by default the run's note.
        force : bool
            Replace an existing file.

        Returns
        -------
        Path
            The written file.

        Raises
        ------
        ConfigError
            The name is taken or does not end in .html, or the tape has no such merges.
        """
        if isinstance(merges, tuple | list) and len(merges) == 2:
            merges = (plain_scalar(merges[0]), plain_scalar(merges[1]))
        return display.shared_file(self._tree, out, merges=merges, note=note, force=force)

    def __dir__(self) -> list[str]:
        return [name for name in super().__dir__() if not name.startswith("_")]

    if not TYPE_CHECKING:  # a type checker should report a misspelt method

        def __getattr__(self, name: str) -> Any:
            public = [known for known in list_all_names(type(self)) if known not in INTERNAL]
            names = get_close_matches(name, public) or dir(self)
            raise AttributeError(f"a tape has no {name!r}; it has {', '.join(names)}")
