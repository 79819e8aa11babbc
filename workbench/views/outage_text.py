"""Outages in words: what was seen, for how long, and what it cost in merges."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

from workbench.tape.outage_table import outage as table
from workbench.utils import formatting

if TYPE_CHECKING:
    from workbench.analysis.metrics.incident_rows import OutageRow


def label_lines(rows: Iterable[OutageRow]) -> list[tuple[str, str]]:
    """Return a labelled line for each outage that no injected fault explains."""
    return [(row["kind"], describe(row)) for row in rows if row["fault"] is None]


def describe(row: OutageRow) -> str:
    """Return an outage as ``L1 at 5.2 s, for 12 s: it left after SIGTERM; 26 merges missed``."""
    when = f"{row['process']} {formatting.at(row['time_s'])}, {describe_length(row)}"
    error = f": {row['line']}" if row["line"] else ""
    clauses = [_describe_signs(row) + error, _describe_recovery(row)]
    return f"{when}: {'; '.join(filter(None, clauses))}"


def name_process(row: OutageRow) -> str:
    return "the syncer" if row["learner"] is None else row["process"]


def describe_length(row: OutageRow) -> str:
    """Return the length of an outage as ``for 12 s``."""
    length = formatting.seconds(row["for_s"] + row["off_clock_s"])
    if not row["is_over"]:
        return f"for the last {length}"
    if table.RESUMED in row["seen"]:  # a copy of the journal is younger than its last record
        return f"for at least {length}"
    return f"for {length}"


def _describe_signs(row: OutageRow) -> str:
    """Return what was seen of an outage, which claims no more than the tape can tell."""
    seen = row["seen"]
    if table.RESUMED in seen:
        return "the run was lost, and resumed"
    if table.DISK_FULL in seen:
        return "it waited for room on the disk"
    if row["kind"] == table.PREEMPTION:
        signal = "Ctrl-C" if row["how"] == "interrupted" else row["how"]
        return f"it left after {signal or 'a signal'}"
    if row["kind"] == table.DEATH:
        return f"its process ended with {row['how']}" if row["how"] else "its connection closed for good"

    description = table.OUTAGE_KINDS[row["kind"]]
    if table.ENDED_AS_HUNG in seen:
        return f"{description}, until it was ended as hung"
    if row["how"]:
        return f"{description}, until its process ended with {row['how']}"
    return description


def _describe_recovery(row: OutageRow) -> str:
    if row["merges_missed"] is None:
        return ""
    if not row["merges_missed"]:
        return "no merge missed"
    missed = f"{formatting.plural(row['merges_missed'], 'merge')} missed"
    if row["merged_again_s"] is None:
        return missed
    return f"merged again after {formatting.seconds(row['merged_again_s'])}, {missed}"
