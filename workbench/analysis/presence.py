"""Time spans in which each learner was alive, connected, healed and under a fault, from the events."""

from __future__ import annotations

from dataclasses import dataclass, field

import numpy as np

from workbench.analysis.spans import EMPTY, intersect, union
from workbench.analysis.tables import Array, Tables, once
from workbench.faults.kinds import ENDING_KINDS, MILD_KINDS
from workbench.protocol.details import Detail
from workbench.protocol.records import FIRST_LEARNER, Kind

FOREVER = 2**62
DEATHS = ("exit", "superseded")
STOPS = ("stall", "stop")
"""Fault kinds that suspend a process."""
CONTINUE = "cont"
"""Fault kind that continues a suspended process."""
_KINDS = (
    Kind.SYNCER_STARTED,
    Kind.LEARNER_JOINED,
    Kind.LEARNER_HEALED,
    Kind.LEARNER_LOST,
    Kind.PROCESS_STARTED,
    Kind.PROCESS_ENDED,
)


@dataclass
class IncarnationSpan:
    """One process of a learner; times and the event of its first WELCOME are -1 where there was none.

    It ``died`` if it ended in any other way than by leaving at the end of the run.
    """

    number: int
    started_ns: int
    joined_ns: int = -1
    joined_event: int = -1
    healed_ns: int = -1
    ended_ns: int = -1
    died: bool = False

    def end(self, time_ns: int, *, died: bool) -> None:
        """End at the first report of it."""
        if self.ended_ns < 0:
            self.ended_ns = time_ns
            self.died = died


@dataclass
class Presence:
    """Incarnations of one learner in order of start, and its connections.

    It is ``connected`` between WELCOME or REJOIN and the loss of the connection, (span, 2) [ns]. ``removed_ns`` is the
    time of a planned removal, -1 if none. Open spans end at ``close_ns``, the end of the run.
    """

    close_ns: int
    incarnations: list[IncarnationSpan] = field(default_factory=list)
    connected: Array = field(default_factory=lambda: EMPTY)
    removed_ns: int = -1

    @property
    def first_joined_ns(self) -> int:
        return min(
            (incarnation.joined_ns for incarnation in self.incarnations if incarnation.joined_ns >= 0), default=-1
        )

    @property
    def alive(self) -> Array:
        """Spans in which a process lives."""
        return union([(incarnation.started_ns, self._end(incarnation)) for incarnation in self.incarnations])

    @property
    def healed(self) -> Array:
        """Spans in which the living process is healed."""
        return union(
            [
                (incarnation.healed_ns, self._end(incarnation))
                for incarnation in self.incarnations
                if incarnation.healed_ns >= 0
            ]
        )

    @property
    def expected(self) -> Array:
        """Spans in which it is healed and connected."""
        return intersect(self.healed, self.connected)

    def _end(self, incarnation: IncarnationSpan) -> int:
        return incarnation.ended_ns if incarnation.ended_ns >= 0 else self.close_ns


class _MembershipReader:
    """Reader of one learner's membership events."""

    def __init__(self, close_ns: int) -> None:
        self.presence = Presence(close_ns)
        self.incarnations = self.presence.incarnations
        self.open_since = -1
        self.lost_by = ""
        self.connections: list[tuple[int, int]] = []
        self.supervised: set[float] = set()

    def enter(self, event: int, kind: int, time_ns: int, value: float, reason: str) -> None:
        """Enter an event of `_KINDS`; ``value`` is the number of the process."""
        joined = [incarnation for incarnation in self.incarnations if incarnation.joined_ns >= 0]
        if kind == Kind.LEARNER_JOINED:
            incarnation = self.incarnation(value, time_ns)
            if incarnation.joined_ns < 0:
                incarnation.joined_ns = time_ns
                incarnation.joined_event = event
            self.disconnected(time_ns)
            self.open_since = time_ns
            self.lost_by = ""
        elif kind == Kind.LEARNER_LOST:
            self.disconnected(time_ns)
            self.lost_by = reason
            if reason == "removed":
                self.presence.removed_ns = time_ns
            if joined and reason in (*DEATHS, "ended", "left", "removed"):
                joined[-1].end(time_ns, died=reason in DEATHS)
        elif kind == Kind.PROCESS_STARTED:
            self.supervised.add(value)
            self.incarnation(value, time_ns)
        elif kind == Kind.PROCESS_ENDED:
            for incarnation in (incarnation for incarnation in self.incarnations if incarnation.number == value):
                incarnation.end(time_ns, died=time_ns < self.presence.close_ns)
        elif joined and joined[-1].healed_ns < 0:
            joined[-1].healed_ns = time_ns

    def incarnation(self, number: float, time_ns: int) -> IncarnationSpan:
        """Return the process with a number, started now if its start is not recorded."""
        for incarnation in self.incarnations:
            if incarnation.number == number:
                return incarnation
        for incarnation in self.incarnations:
            incarnation.end(self._last_sign(time_ns), died=True)
        self.incarnations.append(IncarnationSpan(int(number), time_ns))
        return self.incarnations[-1]

    def _last_sign(self, time_ns: int) -> int:
        """Return the last known time of a process without a recorded end, ``time_ns`` at the latest."""
        return self.connections[-1][1] if self.open_since < 0 and self.connections else time_ns

    def disconnected(self, time_ns: int) -> None:
        if self.open_since >= 0:
            self.connections.append((self.open_since, time_ns))
        self.open_since = -1

    def done(self) -> Presence:
        """Close open spans; a process without a supervisor whose socket closed for good counts as dead from then."""
        for incarnation in self.incarnations[-1:]:
            if incarnation.number not in self.supervised and self.lost_by == "socket":
                incarnation.end(self._last_sign(self.presence.close_ns), died=True)
        self.disconnected(self.presence.close_ns)
        self.presence.connected = union(self.connections)
        return self.presence


@once
def presences(tables: Tables) -> list[Presence]:
    """Return the presence of each learner, by learner id."""
    events = tables.events
    _, close_ns = tables.span_ns
    readers = [_MembershipReader(close_ns) for _ in range(tables.learners)]
    wanted = tables.events_of(*_KINDS)
    names = ("kind", "peer", "time_ns", "value", "reason")
    rows = zip(wanted.tolist(), *(events[name][wanted].tolist() for name in names), strict=True)
    for event, kind, peer, time_ns, value, reason in rows:
        if kind == Kind.SYNCER_STARTED:
            for reader in readers:
                reader.disconnected(time_ns)
        elif peer >= FIRST_LEARNER:
            readers[peer - FIRST_LEARNER].enter(event, kind, time_ns, value, reason)
    return [reader.done() for reader in readers]


@dataclass(frozen=True)
class FaultIntervals:
    """Injected faults in journal order, (fault,): target, kind, and the times between which each acts, equal if it acts
    once.
    """

    process: Array
    start_ns: Array
    end_ns: Array
    kind: Array

    def spans(self, process: int | None = None, kinds: tuple[str, ...] = ()) -> Array:
        """Return the merged windows of a process (None: any) and of kinds (none: all that can keep a learner out);
        faults that act once last 1 ns.
        """
        named = self.kind.astype(str)
        keep = np.isin(named, kinds) if kinds else ~np.isin(named, MILD_KINDS)
        if process is not None:
            keep &= self.process == process
        return union(np.stack([self.start_ns[keep], np.maximum(self.end_ns, self.start_ns + 1)[keep]], 1))


@once
def faults(tables: Tables) -> FaultIntervals:
    """Return the faults with an effect, until they ended; a suspension of unknown length until the process
    continues.
    """
    details = tables.details_of(Kind.FAULT_INJECTED)
    known = ends(tables)
    injected = tables.events_of(Kind.FAULT_INJECTED).tolist()
    wanted = np.array([event for event in injected if acted(details.get(event, {}))], np.int64)
    process, start, kind = (tables.events[name][wanted] for name in ("peer", "time_ns", "reason"))
    end = start.copy()
    for i, event in enumerate(wanted.tolist()):
        detail = details.get(event, {})
        until = known.get(detail.get("fault", -1), detail.get("until_ns"))
        if until is not None:
            end[i] = until if until >= 0 else FOREVER
        elif kind[i] in STOPS:
            later = np.flatnonzero((process == process[i]) & (kind == CONTINUE) & (start >= start[i]))
            end[i] = start[later[0]] if len(later) else FOREVER
    return FaultIntervals(process, start, end, kind)


@once
def ends(tables: Tables) -> dict[int, int]:
    """Return when faults were over, healed, used up or cut short by a revival [ns], by their number in the run."""
    details = tables.details_of(Kind.FAULT_ENDED)
    times_ns = tables.events["time_ns"][np.fromiter(details, np.int64)].tolist()
    recorded = {int(detail["fault"]): time_ns for detail, time_ns in zip(details.values(), times_ns, strict=True)}
    return _revivals(tables) | recorded


def _revivals(tables: Tables) -> dict[int, int]:
    """Return when processes restarted before the planned end of their fault [ns], by the fault's number in the run."""
    # Each column is read once: on a long tape, a read visits all slices.
    events = tables.events
    starts = tables.events_of(Kind.PROCESS_STARTED)
    started_processes = events["peer"][starts]
    starts_ns = events["time_ns"][starts]
    details = tables.details_of(Kind.FAULT_INJECTED)
    injections = np.fromiter(details, np.int64)
    kinds = events["reason"][injections]
    targets = events["peer"][injections]

    revived = {}
    for (event, detail), kind, target in zip(details.items(), kinds, targets, strict=True):
        if kind in ENDING_KINDS and acted(detail) and {"fault", "until_ns"} <= detail.keys():
            restarts_ns = starts_ns[(starts > event) & (started_processes == target)]
            if len(restarts_ns) and not 0 <= detail["until_ns"] <= restarts_ns[0]:
                revived[int(detail["fault"])] = int(restarts_ns[0])
    return revived


def acted(detail: Detail) -> bool:
    """Return whether a fault with this detail had a target."""
    effect = detail.get("effect", True)
    return bool(effect) and not str(effect).startswith(("none", "without"))
