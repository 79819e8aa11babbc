"""The ``bandwidth`` faults of a journal, which tell the diagnosis that a learner's own link is narrow."""

import math

from workbench.protocol.records import Kind, Record, learner_of

FAULT_RECORDS = (Kind.FAULT_INJECTED, Kind.FAULT_ENDED)
BANDWIDTH = "bandwidth"


class InjectedLimits:
    """Follower of the records of `FAULT_RECORDS`."""

    def __init__(self) -> None:
        self._injections: dict[int, Record] = {}  # by the fault's number, like the next
        self._ended_ns: dict[int, int] = {}

    def note(self, record: Record) -> None:
        if record.reason != BANDWIDTH:
            return
        if record.kind == Kind.FAULT_ENDED:
            self._ended_ns[record.detail["fault"]] = record.time_ns
        elif record.detail.get("effect"):
            self._injections[record.detail["fault"]] = record

    def between(self, first_ns: int, last_ns: int) -> list[tuple[int, float]]:
        """Return learner and bandwidth [B/s] of the faults that acted at any time of a span."""
        return [
            (learner_of(injection.peer), injection.detail["bytes_per_s"])
            for number, injection in self._injections.items()
            if injection.time_ns <= last_ns and self._ended_ns.get(number, math.inf) >= first_ns
        ]
