"""Staleness by learner in words and table cells, for the terminal, cards and pages."""

import math
from collections.abc import Sequence
from typing import TYPE_CHECKING

from workbench.utils.formatting import moment
from workbench.views.markup import data_table, html
from workbench.views.tape_text import label

if TYPE_CHECKING:
    from workbench.analysis.metrics.learner_staleness import LearnerStaleness

STALENESS_HEADS = ("staleness", "of merged work", "of dropped work")
STALENESS_NOTE = "Mean staleness in versions, with the number of contributions in brackets."
NOTHING_ARRIVED = "no work arrived"
NAMED_MAX = 4
"""Most learners that a ranking names."""
ROWS_MAX = 16
"""Most learners in the table of a page."""


def format_staleness(row: LearnerStaleness) -> str:
    """Return the mean staleness of a learner's merged and dropped contributions, or since when none has arrived."""
    if not row["merged"] and not row["dropped"]:
        return NOTHING_ARRIVED
    if row["absent_since_s"] is not None:
        return f"no work since {moment(row['absent_since_s'])}"
    return _format_mean(row["staleness_all"])


def format_staleness_cells(row: LearnerStaleness) -> tuple[str, str, str]:
    """Return a learner's cells under `STALENESS_HEADS`."""
    merged = _format_mean_and_count(row["staleness_merged"], row["merged"])
    dropped = _format_mean_and_count(row["staleness_dropped"], row["dropped"])
    return format_staleness(row), merged, dropped


def staleness_html(rows: Sequence[LearnerStaleness]) -> str:
    """Return a page's table with a row for each learner, or for the stalest of many."""
    note = STALENESS_NOTE
    if len(rows) > ROWS_MAX:
        note += f" These are the {ROWS_MAX} stalest of {len(rows):,} learners."
        rows = sorted(rows, key=_rank_by_staleness, reverse=True)[:ROWS_MAX]
    cells = [(label(row["learner"]), *format_staleness_cells(row)) for row in rows]
    table = data_table(("learner", *STALENESS_HEADS), cells)
    return html(t'{table}<p class="quiet small">{note}</p>')


def format_ranking(rows: Sequence[LearnerStaleness]) -> str:
    """Return the stalest learners with their staleness; those whose work does not arrive come first."""
    stalest = sorted(rows, key=_rank_by_staleness, reverse=True)[:NAMED_MAX]
    text = ", ".join(f"{label(row['learner'])} {format_staleness(row)}" for row in stalest)
    if len(rows) > NAMED_MAX:
        text += f", and {len(rows) - NAMED_MAX:,} more"
    return text


def _rank_by_staleness(row: LearnerStaleness) -> float:
    """Return a learner's sort key. One whose work no longer arrives is the stalest of all."""
    if row["absent_since_s"] is not None:
        return math.inf
    return row["staleness_all"] or 0.0


def _format_mean_and_count(mean: float | None, contributions: int) -> str:
    if not contributions:
        return "none"
    return f"{_format_mean(mean)} ({contributions:,})"


def _format_mean(mean: float | None) -> str:
    if mean is None:
        return "unknown"
    return f"{mean:.2f}"
