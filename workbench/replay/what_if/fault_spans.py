"""Spans of time of faults and outages. A simulation repeats them, so measured durations must not hold them."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence

from workbench.faults.kinds import Fault
from workbench.protocol.records import FOREVER, Kind, Record, learner_of
from workbench.protocol.settings import SECOND
from workbench.replay.what_if.outages import list_forced_ends, list_outage_faults, list_outside_outages
from workbench.replay.what_if.parent import ParentRun

SpansByLearner = dict[int, list[tuple[int, int]]]
"""Start and end of spans by learner [ns]."""

STOPPING = ("stall", "hang")
"""Faults under which a learner's step makes no progress."""
BLOCKING = (*STOPPING, "stall_syncer", "kill_syncer", "cut", "cut_up", "cut_down")
DISTURBING = (*BLOCKING, "delay", "bandwidth")
"""Faults that delay messages for as long as they last; the blocking ones by a time that their records do not give."""


def _injections(records: list[Record], kinds: tuple[str, ...]) -> Iterator[tuple[Record, int]]:
    """Yield the injections of these kinds of faults that had an effect, each with the time of its end [ns]."""
    acting: dict[int, tuple[Record, int]] = {}
    for r in records:
        if r.kind == Kind.FAULT_INJECTED:
            number = r.detail.get("fault", -1)
            if number in acting:  # a resume of real processes restarts the numbers
                yield acting.pop(number)
            if r.reason in kinds and r.detail.get("effect"):
                acting[number] = r, max(r.detail.get("until_ns", r.time_ns), r.time_ns + round(r.value * SECOND))
        elif r.kind == Kind.FAULT_ENDED and r.detail["fault"] in acting:
            yield acting.pop(r.detail["fault"])[0], r.time_ns
        elif r.kind == Kind.PROCESS_ENDED:  # a stall or hang ends with its process, and no record says so
            for number, (injected, until_ns) in acting.items():
                if injected.reason in STOPPING and injected.peer == r.peer:
                    acting[number] = injected, min(until_ns, r.time_ns)
    yield from acting.values()


def spans_of(records: list[Record], kinds: tuple[str, ...]) -> SpansByLearner:
    """Return the spans of these kinds of faults by learner, the syncer's under -1."""
    spans: SpansByLearner = defaultdict(list)
    for injected, until_ns in _injections(records, kinds):
        spans[max(-1, learner_of(injected.peer))].append((injected.time_ns, until_ns))
    return spans


def overlap(spans: list[tuple[int, int]], start: int, stop: int) -> int:
    """Return how much of the time from ``start`` to ``stop`` lies in spans, which may overlap."""
    total = 0
    for a, b in sorted(spans):
        a = max(a, start)
        b = min(b, stop)
        if b > a:
            total = total + b - a
            start = b
    return total


class FaultSpans:
    """The faults of a tape, by target and time, with those that stand for its outages from ``outside``."""

    def __init__(self, records: list[Record], outside: Sequence[Fault] = ()) -> None:
        self._outside = outside
        kinds = (Kind.FAULT_INJECTED, Kind.FAULT_ENDED, Kind.PROCESS_ENDED)
        self._records = [r for r in records if r.kind in kinds]
        self._spans: dict[tuple[str, ...], SpansByLearner] = {}
        self._delays = list(_injections(self._records, ("delay",)))

    @classmethod
    def of_parent(cls, parent: ParentRun) -> FaultSpans:
        # A lost run holds nothing up: its resume starts all processes anew, and their starts are measured.
        outages = [recorded for recorded in list_outside_outages(parent) if not recorded.is_only_a_resume]
        return cls(parent.records, list_outage_faults([*outages, *list_forced_ends(parent)]))

    def of(self, kinds: tuple[str, ...], learner: int) -> list[tuple[int, int]]:
        if kinds not in self._spans:
            self._spans[kinds] = spans = spans_of(self._records, kinds)
            for fault in self._outside:
                if fault.kind in kinds:
                    spans[fault.learner].append((fault.at_ns, fault.at_ns + fault.for_ns if fault.for_ns else FOREVER))
        return self._spans[kinds][learner]

    def acted(self, kinds: tuple[str, ...], learner: int, start_ns: int, stop_ns: int) -> bool:
        """Return whether such a fault of a learner, or of the syncer, acted at some time between the two."""
        return any(a <= stop_ns and start_ns <= b for target in (learner, -1) for a, b in self.of(kinds, target))

    def added_delay_ns(self, learner: int, time_ns: int) -> int:
        """Return the mean delay that faults added to a message that was sent at a time."""
        acting = (r for r, until_ns in self._delays if r.time_ns <= time_ns < until_ns)
        return sum(r.detail.get("delay_ns", 0) for r in acting if learner_of(r.peer) == learner)
