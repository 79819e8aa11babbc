"""Search for a record's row in /events by its process and sequence number (seq), as records name their causes."""

from array import array
from bisect import bisect_left
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

import numpy as np

Ints = np.ndarray[Any, np.dtype[np.int64]]
type StoredSeqs = Callable[[int, int], Sequence[Any]]
"""Function of a range of events that returns their stored columns ``process`` and ``seq``, (event,) each."""

WINDOW_EVENTS = 1 << 16
"""Events that stay in memory."""


class _RisingSeqs(NamedTuple):
    """Consecutive records of one process whose seqs rise: the seq and the event of each, as int64."""

    seqs: array[int]
    events: array[int]


class SeqIndex:
    """Index of the events recorded so far. Those before ``first_event`` are not in memory, but read when needed.

    A process numbers its records upwards, so searching is bisection. If a seq occurs again (a process that lost count),
    another segment of rising seqs begins, and a cause means the newest such event before its effect.

    Without ``read_stored``, all events stay in memory.
    """

    def __init__(self, read_stored: StoredSeqs | None = None) -> None:
        self._read_stored = read_stored
        self._segments_by_process: dict[int, list[_RisingSeqs]] = {}
        self.first_event = 0
        self.highest_seqs: dict[int, int] = {}
        """Highest seq of each process."""
        self._highest_stored_seqs: dict[int, int] = {}  # a cause above it needs no search in the stored columns

    def load(self, event_count: int, highest_seqs: dict[int, int] | None) -> None:
        """Index the latest events of a stored tape. If its highest seqs are unknown, read all events to find them."""
        assert self._read_stored is not None
        if highest_seqs is None:
            self.highest_seqs = {}
            self.first_event = 0
        else:
            self.highest_seqs = dict(highest_seqs)
            self.first_event = max(0, event_count - WINDOW_EVENTS)

        for start in range(self.first_event, event_count, WINDOW_EVENTS):
            stop = min(event_count, start + WINDOW_EVENTS)
            processes, seqs = self._read_stored(start, stop)
            self.add(processes, seqs, first_event=start)
            self.forget_old(stored_events=start + len(seqs))

    def add(self, processes: Ints, seqs: Ints, first_event: int) -> None:
        """Add the next events of the journal.

        Parameters
        ----------
        processes, seqs
            The process that recorded each event, and the record's number within it, (event,). ``seqs`` is int64.
        first_event
            The row of the first of them in /events.
        """
        for process in np.unique(processes).tolist():
            rows = np.flatnonzero(processes == process)
            process_seqs = seqs[rows]
            highest = int(process_seqs.max())
            self.highest_seqs[process] = max(highest, self.highest_seqs.get(process, highest))

            segment_starts = np.flatnonzero(np.diff(process_seqs) <= 0) + 1
            for rising_rows in np.split(rows, segment_starts):
                self._append_rising(process, seqs[rising_rows], events=first_event + rising_rows)

    def _append_rising(self, process: int, seqs: Ints, events: Ints) -> None:
        """Append rising seqs to a process's last segment, or start a new one if they do not continue its rise."""
        segments = self._segments_by_process.setdefault(process, [])
        if not segments or seqs[0] <= segments[-1].seqs[-1]:
            segments.append(_RisingSeqs(seqs=array("q"), events=array("q")))
        segments[-1].seqs.frombytes(seqs.tobytes())
        segments[-1].events.frombytes(events.tobytes())

    def forget_old(self, stored_events: int) -> None:
        """Note that all events so far, ``stored_events`` in number, are stored; keep the last `WINDOW_EVENTS`.

        Older events leave each process's segments of rising seqs, and ``read_stored`` gets them from the tape when they
        are needed. Without that function, all stay.
        """
        self._highest_stored_seqs = dict(self.highest_seqs)
        window_start = stored_events - WINDOW_EVENTS
        if self._read_stored is None or window_start <= self.first_event:
            return

        self.first_event = window_start
        for segments in self._segments_by_process.values():
            for segment in segments:
                old_count = bisect_left(segment.events, window_start)
                del segment.seqs[:old_count]
                del segment.events[:old_count]
            segments[:] = [segment for segment in segments if segment.seqs]

    def find(self, processes: Ints, seqs: Ints, before: Ints) -> Ints:
        """Return the last row of /events with each process and sequence number, int64 (query,); -1 if there is none.

        Parameters
        ----------
        processes, seqs
            The records to find, (query,).
        before
            For each, the event that the result must precede, (query,).
        """
        events = self._find_in_memory(processes, seqs, before)
        if self._read_stored is None or self.first_event == 0:
            return events

        searchable = []
        for query in np.flatnonzero(events < 0).tolist():
            if self._can_be_stored(int(processes[query]), int(seqs[query])):
                searchable.append(query)
        pending = np.array(searchable, np.int64)

        # Search the stored events one window at a time, the newest first.
        for stop in range(self.first_event, 0, -WINDOW_EVENTS):
            if len(pending) == 0:
                break
            start = max(0, stop - WINDOW_EVENTS)
            window = SeqIndex()
            stored_processes, stored_seqs = self._read_stored(start, stop)
            window.add(stored_processes, stored_seqs, first_event=start)
            events[pending] = window.find(processes[pending], seqs[pending], before[pending])
            pending = pending[events[pending] < 0]
        return events

    def _can_be_stored(self, process: int, seq: int) -> bool:
        """Return whether the stored events may include this record, judging by the highest seq of its process."""
        highest = self._highest_stored_seqs.get(process)
        return highest is not None and seq <= highest

    def _find_in_memory(self, processes: Ints, seqs: Ints, before: Ints) -> Ints:
        """Return the last row of /events in memory with each process and seq that precedes row ``before``, or -1."""
        events = np.full(len(seqs), -1, np.int64)
        for process in np.unique(processes).tolist():
            pending = np.flatnonzero(processes == process)
            for segment in reversed(self._segments_by_process.get(process, [])):
                pending = pending[events[pending] < 0]
                segment_seqs = np.frombuffer(segment.seqs, np.int64)
                segment_events = np.frombuffer(segment.events, np.int64)

                positions = np.searchsorted(segment_seqs, seqs[pending])
                positions = np.minimum(positions, len(segment_seqs) - 1)
                candidates = segment_events[positions]
                has_seq = segment_seqs[positions] == seqs[pending]
                is_earlier = candidates < before[pending]
                events[pending] = np.where(has_seq & is_earlier, candidates, -1)
        return events
