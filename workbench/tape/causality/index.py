"""Causal order of a tape, from its recorded clocks: an index that answers by bisection.

Event e of process p, with number seq, is in the causal past of f exactly if ``clock[f, p] >= seq`` and f is not e. On
one process clocks never fall, so a past is a prefix of every process and a future a suffix. Clocks hold more than the
recorded causes: every message that a process received counts, METADATA and heartbeats too.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterator
from functools import cached_property
from itertools import pairwise
from numbers import Integral
from typing import Any, NamedTuple

import numpy as np
import xarray as xr

from workbench.protocol.records import EVALUATOR, SUPERVISOR, label_of
from workbench.tape.errors import TapeError
from workbench.tape.slices.events import SlicedEvents
from workbench.utils.scalars import plain_scalar

Ints = np.ndarray[Any, np.dtype[np.int64]]
type SliceCondition = Callable[[int], Callable[[int], Any]]
"""Function of a slice's number that returns a condition on the events of that slice."""


class EventSet:
    """Events of a tape, held as one range of own events for each process."""

    def __init__(self, what: str, index: CausalIndex, starts: Ints, stops: Ints) -> None:
        self.what = what
        self._index = index
        self.starts = starts
        self.stops = np.maximum(starts, stops)

    def __len__(self) -> int:
        return int((self.stops - self.starts).sum())

    def __contains__(self, event: object) -> bool:
        if not isinstance(event, int | np.integer):
            return False
        return any((at := int(np.searchsorted(own, event))) < len(own) and own[at] == event for own in self._parts)

    @property
    def _parts(self) -> list[Ints]:
        return [own[start:stop] for own, start, stop in zip(self._index.rows, self.starts, self.stops, strict=True)]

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
        mask = np.zeros(self._index.count, bool)
        for own in self._parts:
            mask[own] = True
        return mask

    def __repr__(self) -> str:
        total = self._index.count
        by_process = ", ".join(f"{label} {count:,}" for label, count in self.lengths.items())
        return f"<{self.what}: {len(self):,} of {total:,} events{': ' if by_process else ''}{by_process}>"


class Cut(EventSet):
    """A consistent cut: a prefix of every process that contains all its causes.

    Attributes
    ----------
    left_out : EventSet
        Events that were asked for or recorded before, but are not in the cut.
    """

    def __init__(self, what: str, index: CausalIndex, starts: Ints, stops: Ints, left_out: EventSet) -> None:
        super().__init__(what, index, starts, stops)
        self.left_out = left_out

    def __repr__(self) -> str:
        left = self.left_out.lengths
        words = ", ".join(f"{label} {count:,}" for label, count in left.items())
        return f"{super().__repr__()[:-1]}{f'; left out {words}' if words else ''}>"


def as_integer(number: Any, what: str) -> int:
    """Return the number if it is whole; refuse texts, fractions and truth values."""
    is_from_table = isinstance(number, xr.DataArray)
    is_from_array = hasattr(number, "ndim")
    number = plain_scalar(number)
    if is_from_array and isinstance(number, float) and number.is_integer():  # ``where`` turns integers into floats
        number = int(number)
    if is_from_table and isinstance(number, int) and number < 0:
        raise TapeError(f"{what} {number} in a table means that the row has no {what}")
    if isinstance(number, bool) or not isinstance(number, Integral):
        raise TapeError(f"{what} {number!r}; allowed: a whole number, negative ones count from the end")
    return int(number)


PROGRAM_ORDER = "program order"
"""Relation of two events of the same process."""
MESSAGE = "message"
"""Relation of an event to the send that its record names."""
HEARD = "heard"
"""Relation of two events through a message that only the vector clock shows."""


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
    """Happened-before on the events of one tape. A question reads the slices around its event.

    A clock entry below 1 means that nothing is known of that process. Record numbers or clocks that fall are refused
    where they are read.
    """

    def __init__(self, events: SlicedEvents) -> None:
        self.events = events
        self.count = events.count
        self.process = events["process"]
        self.seq = events["seq"]
        self.cause = events["cause"]
        self._clock = events["clock"]
        self.width = max(events.width, *self._clock.shape[1:])
        self._own = [events.of_process(q) for q in range(self.width)]
        self.lengths = np.array([len(own) for own in self._own], np.int64)
        self._checked_slices: set[int] = set()
        # A step of a cursor asks several times about one event.
        self._last_past: dict[int, Ints] = {}
        self._last_future: dict[int, Ints] = {}

    @cached_property
    def rows(self) -> list[Ints]:
        """All events of each process; only sets of events need them."""
        process = self.process[:]
        order = np.argsort(process.astype(np.int16), kind="stable")  # of short numbers in linear time
        bounds = np.searchsorted(process[order], np.arange(self.width + 1))
        return [order[begin:end] for begin, end in pairwise(bounds)]

    def _clocks_in(self, number: int) -> Ints:
        """Return the clocks of a slice, (event, process)."""
        clocks = self._clock.part(number)
        if number not in self._checked_slices:
            for q, own in enumerate(self._own):
                self._check(q, own.in_slice(number), clocks)
            self._checked_slices.add(number)
        return clocks

    def _check(self, q: int, events: Ints, clocks: Ints) -> None:
        stays = np.diff(self.seq[events]) <= 0
        if stays.any():
            at = events[stays.argmax() + 1]
            raise TapeError(f"event {at}: the record numbers of {label_of(q)} do not rise; expected a whole tape")
        own = clocks.take(events % self.events.slice_rows, axis=0)
        falls = own[1:] < own[:-1]
        if falls.any():
            at = events[falls.any(1).argmax() + 1]
            raise TapeError(f"event {at}: the clock of {label_of(q)} falls; expected one that only rises")

    def checked(self, event: int) -> int:
        """Return the event as a positive index; negative ones count from the end."""
        event = as_integer(event, "event")
        if not -self.count <= event < self.count:
            raise TapeError(f"there is no event {event}; the tape has {self.count} events, 0 to {self.count - 1}")
        return event % self.count

    def clock_of(self, event: int) -> Ints:
        number, row = divmod(event, self.events.slice_rows)
        stored = self._clocks_in(number)[row]
        clock = np.zeros(self.width, np.int64)
        clock[: len(stored)] = stored
        return clock

    def rank(self, event: int) -> int:
        """Return the place of an event among those of its process."""
        return self._own[self.process[event]].count_before(event)

    def last(self, q: int, stop: int) -> int:
        """Return the last event of process ``q`` before place ``stop`` of its own events, -1 if there is none."""
        return self._own[q][stop - 1] if stop > 0 else -1

    def before(self, a: int, b: int) -> bool:
        return a != b and bool(self.clock_of(b)[self.process[a]] >= self.seq[a])

    def _count_until(self, q: int, is_beyond: SliceCondition, event: int, forward: bool) -> int:
        """Return the place of a process's first event for which a condition holds, as it does for all later ones.

        The journal is in causal order, so that place is known to lie on one side of ``event``. The search gallops
        there from slice to slice, and bisects once it has passed the place.
        """
        own = self._own[q]
        rows = self.events.slice_rows
        low = bisect_left(own.slices, event // rows) if forward else 0
        high = len(own.slices) if forward else bisect_right(own.slices, event // rows)
        stride = 0
        while low < high:
            middle = (low + high) // 2
            at = min(low + stride, middle) if forward else max(high - 1 - stride, middle)
            events = own.in_slice(own.slices[at])
            place = bisect_left(events, True, key=is_beyond(own.slices[at]))
            if 0 < place < len(events):
                return own.count_before(int(events[place]))
            low, high = (at + 1, high) if place else (low, at)
            stride = 2 * stride + 1 if own.slices[at] != event // rows else 0
        return own.count_before(own.slices[low] * rows) if low < len(own.slices) else len(own)

    def count_up_to(self, q: int, seq: int, event: int) -> int:
        """Return how many events of a process have a record number up to ``seq``, which an event knows."""

        def is_beyond(number: int) -> Callable[[int], Any]:
            seqs = self.seq.part(number)
            start = number * self.events.slice_rows
            return lambda other: seqs[other - start] > seq

        return self._count_until(q, is_beyond, event, forward=False) if q < self.width and seq >= 0 else 0

    def count_unaware(self, q: int, event: int) -> int:
        """Return the place of the first event of a process that an event happened before."""
        p = int(self.process[event])
        seq = self.seq[event]

        def knows(number: int) -> Callable[[int], Any]:
            clocks = self._clocks_in(number)
            start = number * self.events.slice_rows
            return lambda other: (clocks[other - start, p] if p < clocks.shape[1] else 0) >= seq

        if q == p:
            return self.rank(event) + 1
        # Supervisor and evaluator may never hear of an event. Their last record tells that without a search.
        own = self._own[q]
        if q in (SUPERVISOR, EVALUATOR) and len(own) and (own[-1] < event or not self.before(event, own[-1])):
            return len(own)
        return self._count_until(q, knows, event, forward=True)

    def past(self, event: int) -> Ints:
        """Return how many events of each process (process,) happened before an event."""
        stops = self._last_past.get(event)
        if stops is None:
            entries = enumerate(self.clock_of(event).tolist())
            stops = np.array([self.count_up_to(q, seq, event) for q, seq in entries], np.int64)
            stops[self.process[event]] = self.rank(event)
            self._last_past = {event: stops}
        return stops.copy()

    def future(self, event: int) -> Ints:
        """Return the place of the first event of each process (process,) that an event happened before."""
        starts = self._last_future.get(event)
        if starts is None:
            starts = np.array([self.count_unaware(q, event) for q in range(self.width)], np.int64)
            self._last_future = {event: starts}
        return starts.copy()

    def closed(self, stops: Ints) -> Ints:
        """Return the greatest consistent cut inside prefixes (process,)."""
        while True:
            lasts = [self.last(q, stop) for q, stop in enumerate(stops.tolist())]
            seqs = np.array([self.seq[last] if last >= 0 else 0 for last in lasts], np.int64)

            def is_beyond(number: int, seqs: Ints = seqs) -> Callable[[int], Any]:
                clocks = self._clocks_in(number)
                start = number * self.events.slice_rows
                return lambda event: (clocks[event - start] > seqs[: clocks.shape[1]]).any()

            allowed = [self._count_until(q, is_beyond, last, forward=False) for q, last in enumerate(lasts)]
            tighter = np.minimum(stops, np.array(allowed, np.int64))
            if (tighter == stops).all():
                return tighter
            stops = tighter

    def at_time(self, time_ns: int) -> Ints:
        """Return the number of events of each process (process,) up to a time on its own clock."""
        return np.array([own.count_until(time_ns) for own in self._own], np.int64)

    def recorded_before(self, count: int) -> Ints:
        """Return the number of events of each process (process,) among the first ``count`` of the journal."""
        return np.array([own.count_before(count) for own in self._own], np.int64)

    def direct_causes(self, event: int) -> list[CausalLink]:
        """Return the direct causes of an event in ascending order: see `workbench.tape.causality.queries`."""
        own = int(self.process[event])
        stops = self.past(event)
        nonzero = np.flatnonzero(stops)
        lasts = [self.last(q, int(stops[q])) for q in nonzero.tolist()]
        precedes_another = self._compare_pairs(lasts).any(0).tolist()
        links = {}
        for q, candidate, is_known in zip(nonzero.tolist(), lasts, precedes_another, strict=True):
            if q == own:
                links[candidate] = PROGRAM_ORDER
            elif not is_known:
                links[candidate] = HEARD
        if self.cause[event] >= 0:
            links[int(self.cause[event])] = MESSAGE
        return [CausalLink(*link) for link in sorted(links.items())]

    def arrows(self, event: int, depth: int) -> Iterator[Arrow]:
        """Return direct causes and effects of an event, then theirs, up to a depth, the nearest first."""
        past = {event}
        future = {event}
        seen = set[tuple[int, int]]()
        for far in range(1, depth + 1):
            arrows = [Arrow(link.event, at, link.how, -far) for at in sorted(past) for link in self.direct_causes(at)]
            yield from (arrow for arrow in arrows if (arrow.cause, arrow.effect) not in seen)
            seen |= {(arrow.cause, arrow.effect) for arrow in arrows}
            past = {arrow.cause for arrow in arrows}
            arrows = [Arrow(at, link.event, link.how, far) for at in sorted(future) for link in self.direct_effects(at)]
            yield from (arrow for arrow in arrows if (arrow.cause, arrow.effect) not in seen)
            seen |= {(arrow.cause, arrow.effect) for arrow in arrows}
            future = {arrow.effect for arrow in arrows}

    def _compare_pairs(self, events: list[int]) -> np.ndarray[Any, np.dtype[np.bool_]]:
        """Return for events of different processes whether one happened after another, (later, earlier)."""
        if not events:
            return np.zeros((0, 0), bool)
        clock_entries = np.stack([self.clock_of(event) for event in events])[:, self.process[events]]
        np.fill_diagonal(clock_entries, -1)
        return np.asarray(clock_entries >= self.seq[events])

    def direct_effects(self, event: int) -> list[CausalLink]:
        """Return the direct effects of an event in ascending order: those that have it among their direct causes."""
        own = int(self.process[event])
        starts = self.future(event)
        reached = np.flatnonzero(starts < self.lengths).tolist()
        firsts = [self._own[q][int(starts[q])] for q in reached]
        follows_another = self._compare_pairs(firsts).any(1).tolist()
        links = {}
        for q, candidate, is_indirect in zip(reached, firsts, follows_another, strict=True):
            if q == own:
                links[candidate] = PROGRAM_ORDER
            elif not is_indirect:
                links[candidate] = HEARD
        for received in self.events.extents["causes"].rows_between(event, event).tolist():
            links[received] = MESSAGE
        return [CausalLink(*link) for link in sorted(links.items())]

    def chain(self, a: int, b: int) -> list[CausalLink]:
        """Return the events by which a reaches b, from a to b, each with its relation to the previous one.

        Of each process only the first event that a reached and the one that the chain leaves from are named.
        """
        if not self.before(a, b):
            other = f"event {b} happened before event {a}" if self.before(b, a) else "they are concurrent"
            raise TapeError(f"event {a} did not happen before event {b}: {'they are one' if a == b else other}")
        chain = []
        at = b
        starts = self.future(a)
        while self.process[at] != self.process[a]:
            first = self._own[self.process[at]][starts[self.process[at]]]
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
        return EventSet(what, self, np.asarray(starts, np.int64), np.asarray(stops, np.int64))

    def cut(self, what: str, stops: Ints, asked: Ints) -> Cut:
        left_out = self.event_set(f"left out of the {what}", stops, np.maximum(asked, stops))
        return Cut(what, self, np.zeros_like(stops), stops, left_out)
