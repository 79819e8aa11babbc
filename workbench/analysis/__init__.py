"""Staleness, goodput, participation and token fates: tapes or tables in, Datasets out (docs/analyse/metrics.md).

Each file of `metrics` holds one metric: its numbers, the labelled Dataset, and the report of ``workbench inspect``.
They read the tables of a tape (`workbench.analysis.tables`). `accessor` makes them methods of ``tape.wb``.
"""

from collections.abc import Callable
from typing import Any

from workbench.analysis.merge_reasons import why
from workbench.analysis.merge_round import critical_path
from workbench.analysis.metrics.availability import merge_availability
from workbench.analysis.metrics.exchanges import consensus
from workbench.analysis.metrics.faults import fault_costs
from workbench.analysis.metrics.geometry import geometry, router_load
from workbench.analysis.metrics.goodput import goodput, goodput_over_time, uptime
from workbench.analysis.metrics.ledger import ledger, merged_share, token_fates, token_fates_by_round, tokens_by_reason
from workbench.analysis.metrics.participation import participation
from workbench.analysis.metrics.rounds import breakdown, rounds
from workbench.analysis.metrics.staleness import (
    behind,
    effective_period,
    staleness,
    staleness_by_learner_and_fragment,
    staleness_over_time,
)
from workbench.analysis.metrics.usefulness import usefulness
from workbench.analysis.metrics.validation import efficiency, tokens_to, validation_curve
from workbench.analysis.patterns import find
from workbench.analysis.run_summary import summary, within
from workbench.analysis.tables import yardstick

ACCESSORS: dict[str, Callable[..., Any]] = {
    function.__name__: function
    for function in (
        behind,
        breakdown,
        consensus,
        effective_period,
        efficiency,
        fault_costs,
        geometry,
        goodput,
        goodput_over_time,
        ledger,
        merge_availability,
        merged_share,
        participation,
        rounds,
        router_load,
        staleness,
        staleness_by_learner_and_fragment,
        staleness_over_time,
        summary,
        token_fates,
        token_fates_by_round,
        tokens_by_reason,
        uptime,
        usefulness,
        validation_curve,
    )
}
"""Functions that only need a tape or its tables, by name; ``tape.wb`` offers these and the rest below."""

__all__ = ["ACCESSORS", *ACCESSORS, "critical_path", "find", "tokens_to", "why", "within", "yardstick"]
