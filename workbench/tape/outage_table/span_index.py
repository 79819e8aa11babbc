"""Faults or outages in order of their starts, so that a long run's are not all visited for each of its records."""

from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterable, Iterator

from workbench.faults.kinds import FOREVER_NS
from workbench.tape.outage_table.injections import Injection
from workbench.tape.outage_table.outage import Outage


class SpanIndex[SpanT: (Injection, Outage)]:
    """Faults or outages that can be searched by time [ns]."""

    def __init__(self, spans: Iterable[SpanT] = ()) -> None:
        self._spans: list[SpanT] = []
        self._longest_ns = 0
        for span in spans:
            self.add(span)

    def __iter__(self) -> Iterator[SpanT]:
        return iter(self._spans)

    def add(self, span: SpanT) -> None:
        insort(self._spans, span, key=_read_start_ns)
        self._longest_ns = max(self._longest_ns, _read_end_ns(span) - span.start_ns)

    def replace(self, old: SpanT, new: SpanT) -> None:
        """Put a span in the place of one with the same times."""
        first = bisect_left(self._spans, old.start_ns, key=_read_start_ns)
        self._spans[self._spans.index(old, first)] = new

    def starting(self, start_ns: int, end_ns: int) -> list[SpanT]:
        """Return the spans that start between two times, both included."""
        first = bisect_left(self._spans, start_ns, key=_read_start_ns)
        return self._spans[first : bisect_right(self._spans, end_ns, key=_read_start_ns)]

    def meeting(self, start_ns: int, end_ns: int) -> list[SpanT]:
        """Return the spans that have any time in common with another, in order of their starts."""
        candidates = self.starting(start_ns - self._longest_ns, end_ns)
        return [span for span in candidates if _read_end_ns(span) >= start_ns]


def measure_overlap_ns(start_ns: int, end_ns: int, *indices: SpanIndex[Outage]) -> int:
    """Return how much of a span of time any of some outages covers."""
    outages = [outage for index in indices for outage in index.meeting(start_ns, end_ns)]
    covered_ns = 0
    for outage in sorted(outages, key=_read_start_ns):
        until_ns = min(_read_end_ns(outage), end_ns)
        covered_ns += max(0, until_ns - max(outage.start_ns, start_ns))
        start_ns = max(start_ns, until_ns)
    return covered_ns


def _read_start_ns(span: Injection | Outage) -> int:
    return span.start_ns


def _read_end_ns(span: Injection | Outage) -> int:
    return FOREVER_NS if span.end_ns is None else span.end_ns
