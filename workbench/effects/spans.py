"""The time for which the subject of a question lasted, by the tape alone."""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from workbench.faults.kinds import ENDING_KINDS, LASTING_KINDS, Fault
from workbench.protocol.records import FOREVER
from workbench.replay.what_if.changes import end_record_of
from workbench.replay.what_if.live_changes import live_changes_of
from workbench.replay.what_if.plan import WhatIfPlan


class _SubjectSpan(NamedTuple):
    start_ns: int
    end_ns: int


def lasted_until_ns(plan: WhatIfPlan) -> int:
    """Return when the subject ended, or when the next intervention came if that was earlier; else `FOREVER` [ns]."""
    spans = list(_subject_spans(plan))
    last_start_ns = max((span.start_ns for span in spans), default=plan.fork_ns)
    end_ns = max((span.end_ns for span in spans), default=FOREVER)
    later_ns = [time_ns for time_ns in _other_interventions_ns(plan) if time_ns > last_start_ns]
    return min([end_ns, *later_ns])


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


def _other_interventions_ns(plan: WhatIfPlan) -> Iterator[int]:
    faults = plan.faults
    yield from (recorded.time_ns for recorded in faults.kept if recorded.effect)
    yield from (end.first_ns for end in faults.ends)
    yield from (change.time_ns for change in live_changes_of(plan.parent) if change not in faults.undone)
