"""Search for the event of a (process, seq), as records name their causes."""

from __future__ import annotations

from array import array
from bisect import bisect_left
from collections.abc import Callable, Sequence
from typing import Any

import numpy as np

Ints = np.ndarray[Any, np.dtype[np.int64]]
StoredSeqs = Callable[[int, int], Sequence[Any]]
"""Function of a range of events that returns their stored columns ``process`` and ``seq``, (event,) each."""

WINDOW_EVENTS = 1 << 16
"""Events that stay in memory."""


class SeqIndex:
    """Index of the events recorded so far; those before ``first_event`` are searched in the ``stored`` columns.

    A process numbers its records upwards, so searching is bisection. If a seq occurs again (a process that lost count),
    another run of rising numbers begins, and the newest event before the asking one is meant.
    """

    def __init__(self, stored: StoredSeqs | None = None) -> None:
        self._stored = stored
        self._runs: dict[int, list[tuple[array[int], array[int]]]] = {}
        self.first_event = 0
        self.highest: dict[int, int] = {}
        """Highest seq of each process."""
        self._highest_stored: dict[int, int] = {}  # a cause above it needs no search in the stored columns

    def load(self, events: int, highest: dict[int, int] | None) -> None:
        """Take up so many stored events. Without their ``highest`` seqs, all are read once to find these."""
        assert self._stored is not None
        self.highest = dict(highest or {})
        self.first_event = 0 if highest is None else max(0, events - WINDOW_EVENTS)
        for start in range(self.first_event, events, WINDOW_EVENTS):
            processes, seqs = self._stored(start, min(events, start + WINDOW_EVENTS))
            self.add(processes, seqs, start)
            self.forget_old(start + len(seqs))

    def add(self, processes: Ints, seqs: Ints, first_event: int) -> None:
        """Add events ``first_event``, ``first_event + 1``, … in journal order."""
        for process in np.unique(processes).tolist():
            process_rows = np.flatnonzero(processes == process)
            highest = int(seqs[process_rows].max())
            self.highest[process] = max(highest, self.highest.get(process, highest))
            runs = self._runs.setdefault(process, [])
            for part in np.split(process_rows, np.flatnonzero(np.diff(seqs[process_rows]) <= 0) + 1):
                if not runs or runs[-1][0][-1] >= seqs[part[0]]:
                    runs.append((array("q"), array("q")))
                known, events = runs[-1]
                known.frombytes(seqs[part].tobytes())
                events.frombytes((first_event + part).tobytes())

    def forget_old(self, stored_events: int) -> None:
        """Keep only the last `WINDOW_EVENTS` of so many stored events in memory."""
        self._highest_stored = dict(self.highest)
        if self._stored is None or stored_events - WINDOW_EVENTS <= self.first_event:
            return
        self.first_event = stored_events - WINDOW_EVENTS
        for runs in self._runs.values():
            for known, events in runs:
                old = bisect_left(events, self.first_event)
                del known[:old], events[:old]
            runs[:] = [run for run in runs if run[0]]

    def find(self, processes: Ints, seqs: Ints, before: Ints) -> Ints:
        """Return the event of each (process, seq) recorded before event ``before``, -1 if there is none."""
        result = self._find_in_memory(processes, seqs, before)
        if self._stored is None or not self.first_event:
            return result
        unknown = np.flatnonzero(result < 0).tolist()
        rows = np.array([row for row in unknown if self._may_exist(int(processes[row]), int(seqs[row]))], np.int64)
        for stop in range(self.first_event, 0, -WINDOW_EVENTS):
            if not len(rows):
                break
            start = max(0, stop - WINDOW_EVENTS)
            older = SeqIndex()
            stored_processes, stored_seqs = self._stored(start, stop)
            older.add(stored_processes, stored_seqs, start)
            result[rows] = older.find(processes[rows], seqs[rows], before[rows])
            rows = rows[result[rows] < 0]
        return result

    def _may_exist(self, process: int, seq: int) -> bool:
        return process in self._highest_stored and seq <= self._highest_stored[process]

    def _find_in_memory(self, processes: Ints, seqs: Ints, before: Ints) -> Ints:
        result = np.full(len(seqs), -1, np.int64)
        for process in np.unique(processes).tolist():
            process_rows = np.flatnonzero(processes == process)
            for known, events in reversed(self._runs.get(process, [])):
                process_rows = process_rows[result[process_rows] < 0]
                at = np.minimum(np.searchsorted(np.frombuffer(known, np.int64), seqs[process_rows]), len(known) - 1)
                event = np.frombuffer(events, np.int64)[at]
                is_match = (np.frombuffer(known, np.int64)[at] == seqs[process_rows]) & (event < before[process_rows])
                result[process_rows] = np.where(is_match, event, -1)
        return result
