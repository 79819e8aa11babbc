"""The incidents of a run, which a question can leave out: faults, outages from outside, and live changes."""

from typing import NamedTuple

from workbench.effects.findings import identify_change, identify_fault
from workbench.faults.incident_name import CHANGE
from workbench.replay.what_if.incidents.live_changes import RecordedChange, read_live_changes
from workbench.replay.what_if.incidents.outages import RecordedOutage
from workbench.replay.what_if.incidents.selection import Incident, plan_incidents
from workbench.replay.what_if.parent import ParentRun
from workbench.replay.what_if.plan import WhatIfPlan


class RecordedIncident(NamedTuple):
    """An incident by its time and its two names."""

    time_ns: int
    without: str  # as the argument ``without`` names it
    timeline_id: str  # as a timeline and `EffectFinding.incident` name it


def list_incidents(parent: ParentRun) -> list[RecordedIncident]:
    """Return each fault that acted, then each outage from outside, and then each live change."""
    incidents = []

    def add(recorded: Incident, time_ns: int, without: str) -> None:
        timeline_id = identify_incident(parent, recorded)
        incidents.append(RecordedIncident(time_ns=time_ns, without=without, timeline_id=timeline_id))

    on_tape = plan_incidents(parent)
    for fault in on_tape.kept_faults:
        if fault.had_effect:
            add(fault, fault.time_ns, without=str(fault.number))

    for outage in on_tape.kept_outages:
        add(outage, outage.onset_ns, without=outage.without)

    for change in read_live_changes(parent):
        add(change, change.time_ns, without=f"{CHANGE}:{change.number}")
    return incidents


def identify_incident(parent: ParentRun, recorded: Incident) -> str:
    """Return the id by which a timeline knows an incident."""
    if isinstance(recorded, RecordedOutage):
        outage = recorded.outage
        return identify_fault(kind=outage.kind, process=outage.process, time_ns=outage.start_ns)
    record = parent.records[recorded.event]
    if isinstance(recorded, RecordedChange):
        return identify_change(revision=record.setting, time_ns=record.time_ns)
    return identify_fault(kind=record.reason, process=record.peer, time_ns=record.time_ns)


def changes_settings(plan: WhatIfPlan) -> bool:
    """Return whether the arms differ in settings, by new values or a live change left out, and not only in on_tape."""
    return bool(plan.changes.values or plan.incidents.removed_changes)
