"""The time for which the subject of a question lasted, by the tape alone."""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from workbench.effects.store import AT_END_OF_SUBJECT, AT_HORIZON, AT_NEXT_INTERVENTION
from workbench.faults.kinds import ENDING_KINDS, LASTING_KINDS, Fault
from workbench.protocol.records import FOREVER
from workbench.replay.what_if.changes import end_record_of
from workbench.replay.what_if.live_changes import live_changes_of
from workbench.replay.what_if.plan import WhatIfPlan


class _SubjectSpan(NamedTuple):
    start_ns: int
    end_ns: int


def find_span_end(plan: WhatIfPlan) -> tuple[int, str]:
    """Return when the subject ended or the next intervention came [ns], and which it was; `FOREVER` if neither did."""
    spans = list(_subject_spans(plan))
    last_start_ns = max((span.start_ns for span in spans), default=plan.fork_ns)
    end_ns = max((span.end_ns for span in spans), default=FOREVER)
    next_ns = min((time_ns for time_ns in other_interventions_ns(plan) if time_ns > last_start_ns), default=FOREVER)
    if next_ns < end_ns:
        return next_ns, AT_NEXT_INTERVENTION
    may_have_gap = any(span.end_ns < last_start_ns for span in spans)
    has_unknown_end = bool(plan.faults.added) and end_ns == FOREVER
    return end_ns, AT_HORIZON if may_have_gap or has_unknown_end else AT_END_OF_SUBJECT


def _subject_spans(plan: WhatIfPlan) -> Iterator[_SubjectSpan]:
    faults = plan.faults
    for recorded in faults.removed:
        end_ns = _planned_end_ns(recorded.fault, recorded.time_ns)
        # A fault that acts on some contributions or messages ends when it is used up.
        if end_ns == FOREVER and (ended := end_record_of(plan.parent.records, recorded.event, recorded.number)):
            end_ns = ended.time_ns
        yield _SubjectSpan(recorded.time_ns, end_ns)
    for fault, start_ns in zip(faults.added, faults.added_ns, strict=True):
        yield _SubjectSpan(start_ns, _planned_end_ns(fault, start_ns))
    for end in faults.spared:
        yield _SubjectSpan(end.first_ns, end.again_ns if end.again_ns >= 0 else FOREVER)
    for change in faults.undone:
        yield _SubjectSpan(change.time_ns, FOREVER)
    if plan.changes.values:
        yield _SubjectSpan(plan.fork_ns, FOREVER)


def _planned_end_ns(fault: Fault, start_ns: int) -> int:
    has_duration = fault.kind in (*LASTING_KINDS, *ENDING_KINDS) and fault.for_ns > 0
    return start_ns + fault.for_ns if has_duration and not fault.every_ns else FOREVER


def other_interventions_ns(plan: WhatIfPlan) -> Iterator[int]:
    """Yield the times of the faults and live changes that both arms have."""
    faults = plan.faults
    yield from (recorded.time_ns for recorded in faults.kept if recorded.effect)
    yield from (end.first_ns for end in faults.ends)
    yield from (change.time_ns for change in live_changes_of(plan.parent) if change not in faults.undone)
