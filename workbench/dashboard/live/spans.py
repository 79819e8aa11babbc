"""Spans of the faults of a running run, record by record: each lasts until its learner is back in merges."""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable, Collection
from dataclasses import dataclass

from workbench.analysis.presence import acted
from workbench.faults.kinds import ENDING_KINDS
from workbench.protocol.records import SYNCER, Kind, Record, learner_of
from workbench.views.status import OVER

SPANS_KEPT = 300
"""Most spans that are kept after their end."""
DOWN = "down"
"""Kind of the span of a process that ended although no fault was injected."""
SAME_OUTAGE_S = 1.0


@dataclass(slots=True)
class LiveFaultSpan:
    """A fault of one process, with times on the run's clock [s]; infinite while they lie ahead.

    number: of the fault in the run; -1 for `DOWN`
    end_s: end of the injection; of a kill, when the new process has joined
    back_s: the first merge after that with the learner in it, or its departure from the run
    """

    process: int
    kind: str
    number: int
    start_s: float
    end_s: float = math.inf
    back_s: float = math.inf

    @property
    def ends_process(self) -> bool:
        return self.kind in ENDING_KINDS or self.kind == DOWN


def _is_same_outage(down: LiveFaultSpan, kill: LiveFaultSpan) -> bool:
    return (down.kind, down.process) == (DOWN, kill.process) and kill.start_s - down.start_s < SAME_OUTAGE_S


class FaultSpanTracker:
    """The open spans of a run, and the newest closed ones."""

    def __init__(self) -> None:
        self.open: list[LiveFaultSpan] = []
        self._closed: deque[LiveFaultSpan] = deque(maxlen=SPANS_KEPT)
        self._joined_s: dict[int, float] = {}

    @property
    def spans(self) -> list[LiveFaultSpan]:
        return sorted([*self._closed, *self.open], key=lambda span: span.start_s)

    def note(self, record: Record) -> None:
        at_s = record.time_ns / 1e9
        process = record.peer
        if record.kind == Kind.FAULT_INJECTED and acted(record.detail):
            self._on_injected(record, at_s)
        elif record.kind == Kind.FAULT_ENDED:
            number = record.detail.get("fault")
            self._end(lambda span: span.number == number and not span.ends_process, at_s)
        elif record.kind == Kind.PROCESS_ENDED and record.reason != "exit 0":
            self._on_process_ended(process, at_s)
        elif record.kind in (Kind.SYNCER_STARTED, Kind.LEARNER_JOINED):
            joiner = max(process, SYNCER)
            self._joined_s[joiner] = at_s
            self._end(lambda span: span.process == joiner and span.ends_process, at_s)
        elif record.kind == Kind.LEARNER_LOST and record.reason in OVER:
            self._close(lambda span: span.process == process, at_s)
        elif record.kind == Kind.RUN_ENDED:
            self._close(lambda span: True, at_s)

    def on_merge(self, learners: Collection[int], at_s: float) -> None:
        """Close the spans whose injection is over and whose learner is in this merge."""

        def is_back(span: LiveFaultSpan) -> bool:
            return span.end_s <= at_s and (span.process == SYNCER or learner_of(span.process) in learners)

        if self.open:
            self._close(is_back, at_s)

    def _on_injected(self, record: Record, at_s: float) -> None:
        span = LiveFaultSpan(max(record.peer, SYNCER), record.reason, int(record.detail.get("fault", -1)), at_s)
        until_ns = int(record.detail.get("until_ns", record.time_ns + record.value * 1e9))
        if not span.ends_process and until_ns <= record.time_ns:
            span.end_s = at_s
        if span.ends_process:  # the end of the process may have been recorded first
            self.open = [other for other in self.open if not _is_same_outage(other, span)]
        self._begin(span)

    def _begin(self, span: LiveFaultSpan) -> None:
        # The end of a syncer reaches the journal only after the start of the next one.
        if span.ends_process and (joined_s := self._joined_s.get(span.process, -math.inf)) > span.start_s:
            span.end_s = joined_s
        self.open.append(span)
        if len(self.open) > SPANS_KEPT:  # a storm on a learner that never comes back
            self._close(lambda other: other is self.open[0], span.start_s)

    def _on_process_ended(self, process: int, at_s: float) -> None:
        self._end(lambda span: span.process == process and span.kind.startswith("stall"), at_s)
        is_down = any(span.process == process and span.ends_process and span.end_s > at_s for span in self.open)
        if not is_down and (process == SYNCER or learner_of(process) >= 0):
            self._begin(LiveFaultSpan(process, DOWN, -1, at_s))

    def _end(self, matches: Callable[[LiveFaultSpan], bool], at_s: float) -> None:
        for span in filter(matches, self.open):
            span.end_s = min(span.end_s, max(at_s, span.start_s))

    def _close(self, matches: Callable[[LiveFaultSpan], bool], at_s: float) -> None:
        for span in filter(matches, self.open):
            span.back_s = max(at_s, span.start_s)
            span.end_s = min(span.end_s, span.back_s)
            self._closed.append(span)
        self.open = [span for span in self.open if math.isinf(span.back_s)]
