"""Which guards kept which learners out of the merges."""

from collections.abc import Iterable, Mapping
from typing import Any

import numpy as np

from workbench.analysis.tables import Tables
from workbench.protocol.records import Kind, label_of
from workbench.protocol.syncer.guards import BAD_CONTENT_REASONS, GUARD
from workbench.reporting.caveat import Caveat

CHECKS = {"nonfinite": "the guard against NaN and infinity", "shape": "the guard against wrong shapes"}
"""The guards that have no setting, by the reason of their refusals."""
NAMED_MAX = 4


def describe_exclusion(kind: int, peer: int, reason: str, detail: Mapping[str, Any]) -> str | None:
    """Return what a guard did to a learner, given the columns of a record; None for any other record."""
    if kind == Kind.FRAGMENT_DROPPED and reason in BAD_CONTENT_REASONS:
        guard = f"guard_{detail['guard']}" if "guard" in detail else CHECKS.get(reason, "a guard")
        return f"{guard} refused contributions of {label_of(peer)}"
    if kind == Kind.SETTING_CHANGED and detail.get("who") == GUARD and detail["values"].get("quarantined"):
        return f"quarantine_after put {label_of(peer)} in quarantine"
    return None


def list_exclusions(tables: Tables) -> list[str]:
    """Return what the guards of a run did, once for each guard and learner."""
    events = tables.events
    if not np.isin(events["reason"][tables.events_of(Kind.FRAGMENT_DROPPED)], BAD_CONTENT_REASONS).any():
        return []  # it saves reading the details
    lines = set()
    for kind in (Kind.FRAGMENT_DROPPED, Kind.SETTING_CHANGED):
        details = tables.details_of(kind)
        for event in tables.events_of(kind).tolist():
            peer = int(events["peer"][event])
            lines.add(describe_exclusion(kind, peer, str(events["reason"][event]), details.get(event, {})))
    return sorted(filter(None, lines))


def make_guard_caveat(where: str, exclusions: Iterable[str]) -> Caveat:
    """Return the caveat about lines of `describe_exclusion`; ``where`` names the runs, as in "2 of the 8 arms"."""
    lines = sorted(set(exclusions))
    if len(lines) > NAMED_MAX:
        lines[NAMED_MAX:] = [f"{len(lines) - NAMED_MAX} more"]
    opening = f"a guard excluded a learner's work in {where}: {lines[0]}"
    return Caveat.from_clauses("guard_excluded", opening, *lines[1:])
