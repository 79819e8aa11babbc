"""Causal order of a tape, from its recorded clocks: an index that answers by bisection.

Event e of process p, with number seq, is in the causal past of f exactly if ``clock[f, p] >= seq`` and f is not e. On
one process clocks never fall, so a past is a prefix of every process and a future a suffix. Clocks hold more than the
recorded causes: every message that a process received counts, METADATA and heartbeats too.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import pairwise
from numbers import Integral
from typing import Any, NamedTuple

import numpy as np

from workbench.protocol.records import label_of
from workbench.tape.errors import TapeError

Ints = np.ndarray[Any, np.dtype[np.int64]]


class EventSet:
    """Events of a tape, held as one range of own events for each process."""

    def __init__(self, what: str, rows: list[Ints], starts: Ints, stops: Ints) -> None:
        self.what = what
        self._rows = rows
        self.starts, self.stops = starts, np.maximum(starts, stops)

    def __len__(self) -> int:
        return int((self.stops - self.starts).sum())

    def __contains__(self, event: object) -> bool:
        if not isinstance(event, int | np.integer):
            return False
        return any((at := int(np.searchsorted(own, event))) < len(own) and own[at] == event for own in self._parts)

    @property
    def _parts(self) -> list[Ints]:
        return [own[start:stop] for own, start, stop in zip(self._rows, self.starts, self.stops, strict=True)]

    @property
    def lengths(self) -> dict[str, int]:
        """Number of events by the label of each process that has some."""
        sizes = (self.stops - self.starts).tolist()
        return {label_of(q): size for q, size in enumerate(sizes) if size}

    @property
    def first(self) -> int:
        """The first event in journal order, -1 for none."""
        return min((int(own[0]) for own in self._parts if len(own)), default=-1)

    def events(self) -> Ints:
        """Return the indices of the events (event,) in ascending order."""
        return np.sort(np.concatenate([np.zeros(0, np.int64), *self._parts]))

    def mask(self) -> np.ndarray[Any, np.dtype[np.bool_]]:
        """Return for all events of the tape (event,) whether they are in the set."""
        mask = np.zeros(sum(map(len, self._rows)), bool)
        for own in self._parts:
            mask[own] = True
        return mask

    def __repr__(self) -> str:
        total = sum(map(len, self._rows))
        by_process = ", ".join(f"{label} {count:,}" for label, count in self.lengths.items())
        return f"<{self.what}: {len(self):,} of {total:,} events{': ' if by_process else ''}{by_process}>"


class Cut(EventSet):
    """A consistent cut: a prefix of every process that contains all its causes.

    Attributes
    ----------
    left_out : EventSet
        Events that were asked for or recorded before, but are not in the cut.
    """

    def __init__(self, what: str, rows: list[Ints], starts: Ints, stops: Ints, left_out: EventSet) -> None:
        super().__init__(what, rows, starts, stops)
        self.left_out = left_out

    def __repr__(self) -> str:
        left = self.left_out.lengths
        words = ", ".join(f"{label} {count:,}" for label, count in left.items())
        return f"{super().__repr__()[:-1]}{f'; left out {words}' if words else ''}>"


def as_integer(number: Any, what: str) -> int:
    """Return the number if it is whole; refuse texts, fractions and truth values."""
    if isinstance(number, bool) or not isinstance(number, Integral):
        raise TapeError(f"{what} {number!r}; allowed: a whole number, negative ones count from the end")
    return int(number)


PROGRAM_ORDER, MESSAGE, HEARD = "program order", "message", "heard"
"""Relations of two events: same process; a send that the record names; a message that the clock shows."""


class CausalLink(NamedTuple):
    """An event with its relation to another one (`PROGRAM_ORDER`, `MESSAGE` or `HEARD`)."""

    event: int
    how: str


class Arrow(NamedTuple):
    """A direct cause and its effect.

    Attributes
    ----------
    how : str
        `PROGRAM_ORDER`, `MESSAGE` or `HEARD`.
    depth : int
        Distance of the farther end from the requested event in such steps; negative in its past.
    """

    cause: int
    effect: int
    how: str
    depth: int


class CausalIndex:
    """Happened-before on the events of one tape, from its columns (event,) and the clocks (event, process).

    A clock entry below 1 means that nothing is known of that process. Record numbers or clocks that fall are refused.
    """

    def __init__(self, process: Ints, seq: Ints, clock: Ints, cause: Ints, time_ns: Ints) -> None:
        self.count = len(process)
        self.width = max(int(process.max(initial=-1)) + 1, clock.shape[1] if clock.ndim == 2 else 0)
        self.process, self.seq, self.cause = process, seq, cause
        order = np.argsort(process.astype(np.int16), kind="stable")  # of short numbers in linear time
        bounds = np.searchsorted(process[order], np.arange(self.width + 1))
        self.rows = [order[begin:end] for begin, end in pairwise(bounds)]
        self.rank = np.empty(self.count, np.int64)
        self.rank[order] = np.arange(self.count) - bounds[process[order]]
        self.seqs = [seq[rows] for rows in self.rows]
        self.clocks = [self._clocks(clock, rows) for rows in self.rows]
        self.times = [np.maximum.accumulate(time_ns[rows]) for rows in self.rows]
        self.lengths = np.array([len(rows) for rows in self.rows], np.int64)
        self._check()
        self._by_cause: tuple[Ints, Ints] | None = None

    def _clocks(self, clock: Ints, rows: Ints) -> Ints:
        """Return the clocks as (process, own event), so that searched values are adjacent in memory."""
        own = np.zeros((self.width, len(rows)), np.int64)
        own[: clock.shape[1]] = clock[rows].T
        return own

    def _check(self) -> None:
        for q, (seqs, clocks) in enumerate(zip(self.seqs, self.clocks, strict=True)):
            if (np.diff(seqs) <= 0).any():
                at = int(self.rows[q][np.argmax(np.diff(seqs) <= 0) + 1])
                raise TapeError(f"event {at}: the record numbers of {label_of(q)} do not rise; expected a whole tape")
            if (clocks[:, 1:] < clocks[:, :-1]).any():
                at = int(self.rows[q][int((clocks[:, 1:] < clocks[:, :-1]).any(0).argmax()) + 1])
                raise TapeError(f"event {at}: the clock of {label_of(q)} falls; expected one that only rises")

    def checked(self, event: int) -> int:
        """Return the event as a positive index; negative ones count from the end."""
        event = as_integer(event, "event")
        if not -self.count <= event < self.count:
            raise TapeError(f"there is no event {event}; the tape has {self.count} events, 0 to {self.count - 1}")
        return event % self.count

    def clock_of(self, event: int) -> Ints:
        return np.asarray(self.clocks[self.process[event]][:, self.rank[event]])

    def last(self, q: int, stop: int) -> int:
        """Return the last event of process ``q`` before place ``stop`` of its own events, -1 if there is none."""
        return int(self.rows[q][stop - 1]) if stop > 0 else -1

    def before(self, a: int, b: int) -> bool:
        return a != b and bool(self.clocks[self.process[b]][self.process[a], self.rank[b]] >= self.seq[a])

    def past(self, event: int) -> Ints:
        """Return how many events of each process (process,) happened before an event."""
        clock = self.clock_of(event)
        stops = np.array([np.searchsorted(s, c, "right") for s, c in zip(self.seqs, clock, strict=True)], np.int64)
        stops[self.process[event]] = self.rank[event]
        return stops

    def future(self, event: int) -> Ints:
        """Return the place of the first event of each process (process,) that an event happened before."""
        p, seq = int(self.process[event]), self.seq[event]
        starts = np.array([np.searchsorted(clocks[p], seq) for clocks in self.clocks], np.int64)
        starts[p] = self.rank[event] + 1
        return starts

    def closed(self, stops: Ints) -> Ints:
        """Return the greatest consistent cut inside prefixes (process,)."""
        stops = stops.copy()
        while True:
            seqs = [own[stop - 1] if stop else 0 for own, stop in zip(self.seqs, stops, strict=True)]
            allowed = [
                min(int(np.searchsorted(own, seq, "right")) for own, seq in zip(clocks, seqs, strict=True))
                for clocks in self.clocks
            ]
            tighter = np.minimum(stops, allowed)
            if (tighter == stops).all():
                return stops
            stops = tighter

    def at_time(self, time_ns: int) -> Ints:
        """Return the number of events of each process (process,) up to a time on its own clock."""
        return np.array([np.searchsorted(times, time_ns, "right") for times in self.times], np.int64)

    def recorded_before(self, count: int) -> Ints:
        """Return the number of events of each process (process,) among the first ``count`` of the journal."""
        return np.array([np.searchsorted(rows, count) for rows in self.rows], np.int64)

    def direct_causes(self, event: int) -> list[CausalLink]:
        """Return the direct causes of an event in ascending order: see `workbench.tape.causality.queries`."""
        own, stops = int(self.process[event]), self.past(event)
        nonzero = np.flatnonzero(stops)
        lasts = [self.last(q, int(stops[q])) for q in nonzero.tolist()]
        links = {}
        for q, candidate, is_known in zip(nonzero.tolist(), lasts, self._known(lasts), strict=True):
            if q == own:
                links[candidate] = PROGRAM_ORDER
            elif not is_known:
                links[candidate] = HEARD
        if self.cause[event] >= 0:
            links[int(self.cause[event])] = MESSAGE
        return [CausalLink(*link) for link in sorted(links.items())]

    def arrows(self, event: int, depth: int) -> Iterator[Arrow]:
        """Return direct causes and effects of an event, then theirs, up to a depth, the nearest first."""
        past, future, seen = {event}, {event}, set[tuple[int, int]]()
        for far in range(1, depth + 1):
            arrows = [Arrow(link.event, at, link.how, -far) for at in sorted(past) for link in self.direct_causes(at)]
            yield from (arrow for arrow in arrows if (arrow.cause, arrow.effect) not in seen)
            seen |= {(arrow.cause, arrow.effect) for arrow in arrows}
            past = {arrow.cause for arrow in arrows}
            arrows = [Arrow(at, link.event, link.how, far) for at in sorted(future) for link in self.direct_effects(at)]
            yield from (arrow for arrow in arrows if (arrow.cause, arrow.effect) not in seen)
            seen |= {(arrow.cause, arrow.effect) for arrow in arrows}
            future = {arrow.effect for arrow in arrows}

    def _known(self, events: list[int]) -> list[bool]:
        """Return for events of different processes whether each happened before another of them."""
        if not events:
            return []
        clock_entries = np.stack([self.clock_of(event) for event in events])[:, self.process[events]]
        np.fill_diagonal(clock_entries, -1)
        known: list[bool] = (clock_entries.max(0) >= self.seq[events]).tolist()
        return known

    def direct_effects(self, event: int) -> list[CausalLink]:
        """Return the direct effects of an event in ascending order."""
        starts, received = self.future(event), self._received(event)
        firsts = {int(self.rows[q][start]) for q, start in enumerate(starts) if start < self.lengths[q]}
        links = []
        for candidate in sorted(firsts | set(received)):
            links += [CausalLink(candidate, how) for cause, how in self.direct_causes(candidate) if cause == event]
        return links

    def _received(self, event: int) -> list[int]:
        if self._by_cause is None:
            order = np.argsort(self.cause, kind="stable")
            self._by_cause = order, self.cause[order]
        order, causes = self._by_cause
        begin, end = np.searchsorted(causes, event), np.searchsorted(causes, event, "right")
        return [int(row) for row in order[begin:end]]

    def chain(self, a: int, b: int) -> list[CausalLink]:
        """Return the events by which a reaches b, from a to b, each with its relation to the previous one.

        Of each process only the first event that a reached and the one that the chain leaves from are named.
        """
        if not self.before(a, b):
            other = f"event {b} happened before event {a}" if self.before(b, a) else "they are concurrent"
            raise TapeError(f"event {a} did not happen before event {b}: {'they are one' if a == b else other}")
        chain, at, starts = [], b, self.future(a)
        while self.process[at] != self.process[a]:
            first = int(self.rows[self.process[at]][starts[self.process[at]]])
            if first != at:
                chain.append(CausalLink(at, PROGRAM_ORDER))
            cause, how = self._towards(a, first)
            chain.append(CausalLink(first, how))
            at = cause
        if at != a:
            chain.append(CausalLink(at, PROGRAM_ORDER))
        return [CausalLink(a, "begin"), *reversed(chain)]

    def _towards(self, a: int, event: int) -> CausalLink:
        """Return a direct cause of an event that is a or follows from it; a recorded send if there is one."""
        candidates = [link for link in self.direct_causes(event) if link.event == a or self.before(a, link.event)]
        return next((link for link in candidates if link.how == MESSAGE), candidates[0])

    def event_set(self, what: str, starts: Any, stops: Any) -> EventSet:
        """Return ranges of each process's own events as a set."""
        return EventSet(what, self.rows, np.asarray(starts, np.int64), np.asarray(stops, np.int64))

    def cut(self, what: str, stops: Ints, asked: Ints) -> Cut:
        left_out = self.event_set(f"left out of the {what}", stops, np.maximum(asked, stops))
        return Cut(what, self.rows, np.zeros_like(stops), stops, left_out)
