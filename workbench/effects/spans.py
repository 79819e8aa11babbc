"""The time for which the subject of a question lasted, by the tape alone."""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from workbench.effects.codes import AT_END_OF_SUBJECT, AT_HORIZON, AT_NEXT_INTERVENTION
from workbench.faults.kinds import (
    CONTRIBUTION,
    COUNTED_KINDS,
    ENDING_KINDS,
    FAULTS,
    HANG,
    LASTING_KINDS,
    NUMBER_KINDS,
    SHARE,
    TO_LEARNER,
    TO_SYNCER,
    Fault,
    get_target_process,
)
from workbench.protocol.records import FOREVER, Kind, Record
from workbench.replay.what_if.incidents.faults import RecordedFault, find_end_record
from workbench.replay.what_if.incidents.live_changes import read_live_changes
from workbench.replay.what_if.plan import WhatIfPlan


class SpanEnd(NamedTuple):
    """The end of the time over which a cost while it lasted is averaged."""

    time_ns: int  # `FOREVER` if nothing ends it
    reason: str  # `AT_END_OF_SUBJECT`, `AT_NEXT_INTERVENTION` or `AT_HORIZON`


class _SubjectSpan(NamedTuple):
    """The time for which one fault or setting of a subject acts."""

    start_ns: int
    end_ns: int = FOREVER
    is_exact: bool = True  # else the end is an estimate, or the fault pauses before it


def find_span_end(plan: WhatIfPlan) -> SpanEnd:
    """Return when all parts of the subject have ended, or else the first intervention after the last part began.

    The reason is `AT_HORIZON` if the subject may not have acted for just that time.
    """
    spans = list(_find_subject_spans(plan))
    last_start_ns = max((span.start_ns for span in spans), default=plan.fork_ns)
    last_end_ns = max((span.end_ns for span in spans), default=FOREVER)

    later_interventions_ns = [time_ns for time_ns in list_shared_interventions_ns(plan) if time_ns > last_start_ns]
    next_intervention_ns = min(later_interventions_ns, default=FOREVER)
    if next_intervention_ns < last_end_ns:
        return SpanEnd(time_ns=next_intervention_ns, reason=AT_NEXT_INTERVENTION)

    may_have_gap = any(span.end_ns < last_start_ns for span in spans)
    is_exact = all(span.is_exact for span in spans)
    if may_have_gap or not is_exact:
        return SpanEnd(time_ns=last_end_ns, reason=AT_HORIZON)
    return SpanEnd(time_ns=last_end_ns, reason=AT_END_OF_SUBJECT)


def list_shared_interventions_ns(plan: WhatIfPlan) -> list[int]:
    """Return the times of the faults that acted, the outages from outside and the live changes that both arms have."""
    incidents = plan.incidents
    faults_ns = [recorded.time_ns for recorded in incidents.kept_faults if recorded.had_effect]
    outages_ns = [outage.onset_ns for outage in incidents.kept_outages]
    live_changes = read_live_changes(plan.parent)
    changes_ns = [change.time_ns for change in live_changes if change not in incidents.removed_changes]
    return faults_ns + outages_ns + changes_ns


def _find_subject_spans(plan: WhatIfPlan) -> Iterator[_SubjectSpan]:
    """Yield a span for each thing in which the arms differ. Settings hold for ever."""
    incidents = plan.incidents
    records = plan.parent.records
    for recorded in incidents.removed_faults:
        yield _SubjectSpan(start_ns=recorded.time_ns, end_ns=_find_recorded_end_ns(recorded, records))
    for fault, start_ns in zip(incidents.added_faults, incidents.added_ns, strict=True):
        yield _predict_span(fault, start_ns, records)
    for removed in incidents.removed_outages:
        end_ns = removed.outage.until_ns(FOREVER) if removed.restarted_ns is None else removed.restarted_ns
        yield _SubjectSpan(start_ns=removed.onset_ns, end_ns=end_ns)
    for change in incidents.removed_changes:
        yield _SubjectSpan(start_ns=change.time_ns)
    if plan.changes.values:
        yield _SubjectSpan(start_ns=plan.fork_ns)


def _find_recorded_end_ns(recorded: RecordedFault, records: Sequence[Record]) -> int:
    """Return when a fault of the run ends; `FOREVER` if it has neither a duration nor a record of its end."""
    fault = recorded.fault
    has_duration = fault.kind in (*LASTING_KINDS, *ENDING_KINDS) and fault.for_ns > 0
    if has_duration and fault.kind != HANG:  # that also ends with its process
        return recorded.time_ns + fault.for_ns

    # A fault that acts on some contributions or messages ends when it is used up.
    end_record = find_end_record(records, recorded.event)
    if end_record is None:
        return recorded.time_ns + fault.for_ns if has_duration else FOREVER
    return end_record.time_ns


def _predict_span(fault: Fault, start_ns: int, records: Sequence[Record]) -> _SubjectSpan:
    """Return the span of a fault that the run did not have, up to the end of its last repetition."""
    repeats_for_ever = fault.every_ns and not fault.times
    if repeats_for_ever:
        return _SubjectSpan(start_ns=start_ns, is_exact=False)

    last_start_ns = start_ns + (fault.times - 1) * fault.every_ns
    comes_once = last_start_ns == start_ns
    if fault.kind in COUNTED_KINDS:
        # Only steps and contributions can be counted exactly. Heartbeats are messages too, but are not recorded.
        is_exact = comes_once and _get_hit_probability(fault) == 1.0 and fault.kind in NUMBER_KINDS
        end_ns = _predict_last_hit_ns(fault, last_start_ns, records)
        return _SubjectSpan(start_ns=start_ns, end_ns=end_ns, is_exact=is_exact)
    if fault.for_ns:
        return _SubjectSpan(start_ns=start_ns, end_ns=last_start_ns + fault.for_ns, is_exact=comes_once)
    return _SubjectSpan(start_ns=start_ns, is_exact=comes_once)


def _predict_last_hit_ns(fault: Fault, start_ns: int, records: Sequence[Record]) -> int:
    """Return when a fault is expected to have used up its ``count``; `FOREVER` if the tape ends first.

    With a hit probability p, that is its n-th opportunity from ``start_ns`` on, for the least n with n p >= count.
    This assumes that the fault leaves the recorded times as they are.
    """
    probability = _get_hit_probability(fault)
    opportunities_ns = [record.time_ns for record in records if record.time_ns >= start_ns and _can_hit(fault, record)]
    for opportunities, time_ns in enumerate(sorted(opportunities_ns), start=1):
        if opportunities * probability >= fault.count:
            return time_ns
    return FOREVER


def _get_hit_probability(fault: Fault) -> float:
    if SHARE in FAULTS[fault.kind].parameters:
        return fault.share
    return 1.0


def _can_hit(fault: Fault, record: Record) -> bool:
    """Return whether a record is of a message, a contribution or a step on which a fault with a count can act."""
    target = get_target_process(fault)
    lost_directions = FAULTS[fault.kind].loses
    if TO_LEARNER in lost_directions:
        return record.peer == target and record.kind in (Kind.PULL_SENT, Kind.UPDATE_SENT)
    if record.process != target:
        return False
    if TO_SYNCER in lost_directions:
        return record.kind in (Kind.STEP_ENDED, Kind.FRAGMENT_CAPTURED)
    if fault.part == CONTRIBUTION:
        return record.kind == Kind.FRAGMENT_CAPTURED
    return record.kind == Kind.STEP_ENDED
