"""Incidents around a change of settings that may explain its apparent effect."""

from collections.abc import Iterable
from typing import NamedTuple

from workbench.analysis.fault_times import all_faults
from workbench.analysis.metrics.rounds import WINDOW_NS
from workbench.analysis.tables import NS, Tables
from workbench.protocol.records import Kind, label_of
from workbench.protocol.syncer.guards import HEALED

MEMBERSHIP: dict[int, str] = {
    Kind.LEARNER_JOINED: "joined",
    Kind.LEARNER_LOST: "left",
    Kind.LEARNER_STALLED: "stalled",
    Kind.SETTING_CHANGED: "released",
}
"""Records that change who can be merged, if they name a learner."""


class Incident(NamedTuple):
    """A fault or a change of membership of a process, with times on the run's clock [s]."""

    process: int
    what: str
    start_s: float
    end_s: float


def membership_change(kind: int, process: int, reason: str, time_s: float) -> Incident:
    what = "quarantined" if kind == Kind.SETTING_CHANGED and reason not in ("", HEALED) else MEMBERSHIP[kind]
    return Incident(process, what, time_s, time_s)


def during(
    injected: Iterable[Incident], membership: Iterable[Incident], at_ns: int, low_ns: int, high_ns: int
) -> list[str]:
    """Name the incidents in the two windows that `workbench.analysis.metrics.rounds.around` compares.

    A fault stands for the changes of membership of its target.
    """
    low_s = max(low_ns, at_ns - WINDOW_NS) * NS
    high_s = min(high_ns, at_ns + WINDOW_NS) * NS
    acting = [fault for fault in injected if fault.end_s > low_s and fault.start_s < high_s]
    targets = {fault.process for fault in acting}
    names = [f"{fault.what.removesuffix('_syncer')} {label_of(fault.process)}" for fault in acting]
    for change in membership:
        if low_s < change.start_s < high_s and change.process not in targets:
            names.append(f"{label_of(change.process)} {change.what}")
    return list(dict.fromkeys(names))


def confounders(tables: Tables, at_ns: int, low_ns: int, high_ns: int) -> list[str]:
    """Return `during` for a tape."""
    fault_spans = all_faults(tables)
    columns = (fault_spans.process, fault_spans.kind, fault_spans.start_ns * NS, fault_spans.end_ns * NS)
    injected = map(Incident, *(column.tolist() for column in columns), strict=True)
    events = tables.events_of(*map(Kind, MEMBERSHIP))
    rows = zip(*(tables.events[name][events].tolist() for name in ("kind", "peer", "reason", "time_ns")), strict=True)
    membership = [membership_change(kind, peer, why, time_ns * NS) for kind, peer, why, time_ns in rows if peer >= 0]
    return during(injected, membership, at_ns, max(low_ns, tables.span_ns[0]), high_ns)
