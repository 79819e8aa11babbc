"""Staleness, goodput, participation and token fates: tapes or tables in, Datasets out (docs/analyse/metrics.md).

Each file of `metrics` holds one metric: its numbers, the labelled Dataset, and the report of ``workbench inspect``.
They read the tables of a tape (`workbench.analysis.tables`). `accessor` lists them, as methods of ``tape.wb``.
"""

from workbench.analysis.accessor import ACCESSORS
from workbench.analysis.merge_reasons import why
from workbench.analysis.merge_round import critical_path
from workbench.analysis.metrics.validation import tokens_to
from workbench.analysis.patterns import find
from workbench.analysis.run_summary import within

globals().update(ACCESSORS)  # each metric is a function of this package too

__all__ = ["ACCESSORS", *ACCESSORS, "critical_path", "find", "tokens_to", "why", "within"]
