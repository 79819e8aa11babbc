"""Search among the events of a tape by kind, process and round, in the slices that may hold them."""

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import cached_property, lru_cache, partial
from itertools import pairwise
from typing import Any

import numpy as np

from workbench.protocol.records import SYNCER, Kind
from workbench.tape.slices.columns import KEPT_SLICES, NO_ROWS, Ints, SlicedTable, joined
from workbench.tape.slices.extents import EXTENTS, LOWEST, Extent, Scale

RARE_SHARE = 256
"""A kind is rare in a slice if at most one in so many rows has it. Values of such events stay in memory: analyses look
up faults and joins again and again, all over the run."""

type StoredExtents = Callable[[str, SlicedTable], Ints | None]
"""Function that returns a stored extent of a table by name; None if there is none."""


class EventSeries:
    """Some events in journal order, indexed by their place among these.

    Parameters
    ----------
    events : SlicedEvents
    counts : array of int
        Number of them in each slice, (slice,).
    latest_ns : callable
        Returns the latest time among them in each slice, (slice,) [ns].
    in_slice : callable
        Returns those of a slice, ascending.

    Attributes
    ----------
    slices : list of int
        Slices that hold any.
    """

    def __init__(
        self, events: SlicedEvents, counts: Ints, latest_ns: Callable[[], Ints], in_slice: Callable[[int], Ints]
    ) -> None:
        self._events = events
        self._latest_ns = latest_ns
        self.in_slice = in_slice
        self._before: list[int] = [0, *np.cumsum(counts).tolist()]
        self.slices: list[int] = np.flatnonzero(counts).tolist()
        self._until_in = lru_cache(KEPT_SLICES)(self._running_latest)

    def __len__(self) -> int:
        return self._before[-1]

    def __getitem__(self, place: int) -> int:
        place = range(len(self))[place]
        number = bisect_right(self._before, place) - 1
        return int(self.in_slice(number)[place - self._before[number]])

    def count_before(self, event: int) -> int:
        """Return how many of them come before an event."""
        number = max(event, 0) // self._events.slice_rows
        if number >= self._events.slices:
            return len(self)
        if self._before[number] == self._before[number + 1]:
            return self._before[number]
        return self._before[number] + int(self.in_slice(number).searchsorted(event))

    @cached_property
    def _until_ns(self) -> Ints:
        """Latest time before each slice, and after the last, (slice + 1,) [ns]."""
        return np.maximum.accumulate(np.concatenate([[LOWEST], self._latest_ns()]))

    def _running_latest(self, number: int) -> Ints:
        time_ns = self._events["time_ns"][self.in_slice(number)]
        return np.maximum(np.maximum.accumulate(time_ns), self._until_ns[number])

    def until_ns(self, place: int) -> int:
        """Return the latest time up to a place [ns], which never falls, unlike the times of events."""
        number = bisect_right(self._before, place) - 1
        return int(self._until_in(number)[place - self._before[number]])

    def all_until_ns(self, places: Ints) -> Ints:
        """Return `until_ns` of several places."""
        numbers = np.searchsorted(self._before, places, "right") - 1
        until_ns = np.zeros(len(places), np.int64)
        for number in np.unique(numbers).tolist():
            here = numbers == number
            until_ns[here] = self._until_in(number)[places[here] - self._before[number]]
        return until_ns

    def count_until(self, time: float, side: Any = "right", scale: Scale = lambda time_ns: time_ns) -> int:
        """Return how many have an `until_ns` up to a time, or with the ``side`` "left" below it.

        ``scale`` converts times [ns] to the unit of ``time``.
        """
        at = int(np.searchsorted(scale(self._until_ns[1:][self.slices]), time, side))
        if at == len(self.slices):
            return len(self)
        number = self.slices[at]
        return self._before[number] + int(np.searchsorted(scale(self._until_in(number)), time, side))


class SlicedEvents(SlicedTable):
    """The table /events. Searches return numbers of events, and -1 for none."""

    def __init__(
        self,
        sources: Mapping[Any, Any],
        words: Sequence[str] | None = None,
        stored: StoredExtents = lambda name, table: None,
    ) -> None:
        super().__init__(sources, "kind", words)
        self.extents = {
            name: Extent(self, spec, stored(name, self)) for name, spec in EXTENTS.items() if spec.table == "events"
        }
        self._kinds: dict[int, EventSeries] = {}
        self._processes: dict[int, EventSeries] = {}
        self._rare_rows = lru_cache(None)(self._find_rare_rows)
        self._rare_matches: dict[tuple[Any, ...], Ints] = {}
        self._frequent_matches = lru_cache(KEPT_SLICES)(lambda number: dict[tuple[Any, ...], Ints]())
        self._by_process = lru_cache(KEPT_SLICES)(self._split_by_process)
        self._by_round = lru_cache(KEPT_SLICES)(self._sort_by_round)

    def _rare_rows_of(self, name: str) -> Callable[[int], Ints] | None:
        return None if name in ("kind", "clock") else self._rare_rows

    def _is_rare(self, count: Any) -> Any:
        return count * RARE_SHARE <= self.slice_rows

    def _find_rare_rows(self, number: int) -> Ints:
        kinds = self.extents["kinds"]
        is_rare = np.append(self._is_rare(kinds.counts[number]), False)
        return np.flatnonzero(is_rare.take(np.maximum(kinds.groups_in(number), -1)))

    @cached_property
    def width(self) -> int:
        """Number of processes, up to the last that has an event."""
        return int(np.flatnonzero(self.extents["processes"].counts.any(0)).max(initial=-1)) + 1

    def highest(self, extent: str, initial: int) -> int:
        """Return the highest key of one of `EXTENTS`, at least ``initial``."""
        return int(self.extents[extent].highest.max(initial=initial))

    def latest_ns(self, *kinds: Kind) -> int:
        """Return the latest time of any event of some kinds [ns], at least 0."""
        return int(self.extents["kinds"].highest[:, list(kinds)].max(initial=0))

    @cached_property
    def began_ns(self) -> int:
        """Start of rounds [ns]; before it the first join of a learner, or the first event, or 0."""
        for kind in (Kind.ROUNDS_BEGAN, Kind.LEARNER_JOINED):
            if len(series := self.of_kind(kind)):
                return int(self["time_ns"][series[0]])
        return int(self["time_ns"][0]) if self.count else 0

    @cached_property
    def everything(self) -> EventSeries:
        """All events."""
        extent = self.extents["processes"]
        rows = self.slice_rows
        counts = np.minimum(self.count - rows * np.arange(self.slices), rows)
        return EventSeries(
            self, counts, lambda: extent.highest.max(1), lambda number: number * rows + np.arange(counts[number])
        )

    def of_kind(self, kind: int) -> EventSeries:
        if kind not in self._kinds:
            extent = self.extents["kinds"]
            in_slice = partial(self._matching, kind=kind, equal=())
            self._kinds[kind] = EventSeries(self, extent.counts[:, kind], lambda: extent.highest[:, kind], in_slice)
        return self._kinds[kind]

    def of_process(self, process: int) -> EventSeries:
        if process not in self._processes:
            extent = self.extents["processes"]
            own = slice(process, process + 1)
            self._processes[process] = EventSeries(
                self,
                extent.counts[:, own].sum(1),
                lambda: extent.highest[:, own].max(1, initial=LOWEST),
                partial(self._of_process_in, process=process),
            )
        return self._processes[process]

    def _of_process_in(self, number: int, process: int) -> Ints:
        if not self._may_hold(number, process):
            return NO_ROWS
        if not self._is_rare(self.extents["processes"].counts[number, process]):
            return self._by_process(number)[process]
        if (number, process) not in self._rare_matches:
            self._rare_matches[number, process] = self._by_process(number)[process].copy()
        return self._rare_matches[number, process]

    def _split_by_process(self, number: int) -> dict[int, Ints]:
        process = self["process"].part(number)
        order = np.argsort(process.astype(np.int16), kind="stable")  # of short numbers in linear time
        bounds = np.searchsorted(process[order], np.arange(self.width + 1)).tolist()
        order += number * self.slice_rows
        return {q: order[start:stop] for q, (start, stop) in enumerate(pairwise(bounds))}

    def of(self, *kinds: int, start: int = 0, stop: int | None = None) -> Ints:
        """Return the events of some kinds from ``start`` up to ``stop``, ascending."""
        stop = self.count if stop is None else stop
        events = joined(list(self.parts_of(*kinds, start=start, stop=stop)))
        return events[events.searchsorted(start) : events.searchsorted(stop)]

    def parts_of(self, *kinds: int, start: int = 0, stop: int | None = None) -> Iterator[Ints]:
        """Yield the events of some kinds, ascending, for each slice that has any and meets ``start`` to ``stop``."""
        first = start // self.slice_rows
        last = ((self.count if stop is None else stop) - 1) // self.slice_rows
        counts = self.extents["kinds"].counts[first : last + 1, list(kinds)]
        for number in (first + np.flatnonzero(counts.any(1))).tolist():
            parts = [self._matching(number, kind, ()) for kind in kinds]
            yield parts[0] if len(parts) == 1 else np.sort(joined(parts))

    def _matching(self, number: int, kind: int, equal: tuple[tuple[str, Any], ...]) -> Ints:
        """Return the events of a slice that have a kind, and these values in these columns."""
        count = self.extents["kinds"].counts[number, kind]
        if not count:
            return NO_ROWS
        matches = self._rare_matches if self._is_rare(count) else self._frequent_matches(number)
        key = number, kind, equal
        if key not in matches:
            if equal:
                name, value = equal[-1]
                candidates = self._matching(number, kind, equal[:-1])
                events = candidates[self[name][candidates] == value]
            else:
                events = np.flatnonzero(self["kind"].part(number) == int(kind)) + number * self.slice_rows
            events.flags.writeable = False  # callers share it
            matches[key] = events
        return matches[key]

    def _may_hold(self, number: int, process: int | None) -> bool:
        counts = self.extents["processes"].counts
        return process is None or (process < counts.shape[1] and counts[number, process] > 0)

    def last(self, kind: int, stop: int, **equal: Any) -> int:
        """Return the last event before ``stop`` that has a kind, and these values in these columns."""
        numbers = self.of_kind(kind).slices
        wanted = tuple(equal.items())
        for at in reversed(range(bisect_right(numbers, (stop - 1) // self.slice_rows))):
            if self._may_hold(numbers[at], equal.get("process")):
                events = self._matching(numbers[at], kind, wanted)
                if place := events.searchsorted(stop):
                    return int(events[place - 1])
        return -1

    def first(self, kind: int, start: int, stop: int | None = None, **equal: Any) -> int:
        """Return the first event from ``start`` up to ``stop`` that has a kind, and these values in these columns."""
        stop = self.count if stop is None else stop
        numbers = self.of_kind(kind).slices
        wanted = tuple(equal.items())
        first_slice = start // self.slice_rows
        last_slice = (stop - 1) // self.slice_rows
        for at in range(bisect_left(numbers, first_slice), bisect_right(numbers, last_slice)):
            if self._may_hold(numbers[at], equal.get("process")):
                events = self._matching(numbers[at], kind, wanted)
                if (place := events.searchsorted(start)) < events.searchsorted(stop):
                    return int(events[place])
        return -1

    def of_round(self, round_: int) -> Ints:
        """Return the syncer's events of a round, ascending."""
        parts = []
        for number in self.extents["rounds"].slices_between(round_, round_):
            events, rounds = self._by_round(number)
            parts.append(events[rounds.searchsorted(round_) : rounds.searchsorted(round_, "right")])
        return joined(parts)

    def of_rounds(self, kind: int, rounds: Ints) -> Ints:
        """Return the events of one of the syncer's kinds that belong to some rounds, ascending."""
        numbers = self.extents["rounds"].slices_between(int(rounds.min()), int(rounds.max())) if len(rounds) else []
        parts = (self._matching(number, kind, ()) for number in numbers)
        return joined([events[np.isin(self["round"][events], rounds)] for events in parts])

    def _sort_by_round(self, number: int) -> tuple[Ints, Ints]:
        rows = np.flatnonzero(self["process"].part(number) == SYNCER)
        rounds = self["round"].part(number)[rows]
        order = np.argsort(rounds, kind="stable")
        return rows[order] + number * self.slice_rows, rounds[order]
