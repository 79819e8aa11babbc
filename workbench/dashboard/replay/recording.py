"""A tape on a page: its events by number, the steps of the cursor, the data at it."""

from collections.abc import Iterable
from functools import cached_property
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
import xarray as xr

from workbench.analysis.merge_reasons import Why
from workbench.analysis.tables import tables_of
from workbench.analysis.timelines import TimeAxis, timeline
from workbench.dashboard.components.event_text import NOTABLE
from workbench.protocol.records import STEERED, Kind, Record, process_of
from workbench.tape import TapeError, open_tape
from workbench.tape.causality.index import Arrow
from workbench.tape.causality.queries import MEANINGS, RECORDED, index_of
from workbench.tape.causality.run_state import Moment
from workbench.tape.ledger.vectorized import totals_at
from workbench.tape.slices.columns import joined
from workbench.tape.slices.events import EventSeries
from workbench.tape.slices.merged_work import read_included

AROUND = 16
"""Events listed before and after the cursor."""
LINKS_MAX = 6
"""Most direct causes, and most direct effects, that are named."""
COLUMNS = (
    "kind",
    "process",
    "incarnation",
    "seq",
    "time_ns",
    "peer",
    "fragment",
    "round",
    "version",
    "step",
    "steps",
    "value",
    "setting",
)
"""Columns of the tape that a record of `Recording.record` has."""
STEPS = ("event", "round", "merge", "fault", "exclusion")
"""Steps of the cursor. An exclusion is a merge without some learner, or a dropped contribution."""
PLACES = {"round": Kind.ROUND_OPENED, "merge": Kind.MERGED, "fault": Kind.FAULT_INJECTED}
LISTED = {
    "notable": tuple(NOTABLE),
    "merges": (Kind.MERGED,),
    "faults": (Kind.FAULT_INJECTED, Kind.FAULT_ENDED),
    "exclusions": (Kind.MERGED, Kind.FRAGMENT_DROPPED),
    "everything": tuple(Kind),
}
"""Kinds in each list of events; of merges, the exclusions have only those without some learner."""
PAST = "past"
FUTURE = "future"
BESIDE = "beside"
NOW = "now"

Ints = np.ndarray[Any, np.dtype[np.int64]]


class EventDetails(NamedTuple):
    """Data of an event.

    event: the cursor
    held: the event whose causal past and future are shown: the one at the cursor, or one that is held while it moves
    moment: at the cursor
    rows: events around the cursor, each with its relation to the held one: ``past``, ``future``, ``beside`` (neither),
      ``now``
    why: the merge at the held event, or the last one before it; None before the first
    why_unexplained: reason that this tape cannot explain merges, empty if it can
    counts: events in the past of the held one, in its future, in neither
    arrows: arrows from direct causes to direct effects around the held event, up to the requested depth
    mark: origin of the event at the cursor: recorded, re_simulated or recomputed
    """

    event: int
    held: int
    moment: Moment
    rows: list[tuple[int, str]]
    why: Why | None
    why_unexplained: str
    counts: tuple[int, int, int]
    arrows: list[Arrow]
    mark: str

    @property
    def links(self) -> list[tuple[str, int, str]]:
        """Some direct causes and effects of the held event: ``cause`` or ``effect``, the event, the relation."""
        causes = [("cause", arrow.cause, arrow.how) for arrow in self.arrows if arrow.depth == -1]
        effects = [("effect", arrow.effect, arrow.how) for arrow in self.arrows if arrow.depth == 1]
        return causes[-LINKS_MAX:] + effects[:LINKS_MAX]


class Recording:
    """Tape of a run, as pages read it. Raises TapeError: the tape cannot be read, or has no event.

    Only the slices around the cursor are read, except for `time_s`, `column`, `places`, `timeline` and `count_tokens`.

    path: folder of a run
    tape: its tape, if that is open already
    count: events
    """

    def __init__(self, path: Path, tape: xr.DataTree | None = None) -> None:
        self.path = path
        if tape is None:
            tape = open_tape(path)
            tape.name = path.name
        self.tape = tape
        self._tables = tables_of(tape)
        self._events = self._tables.events
        self.count = self._events.count
        if not self.count:
            raise TapeError(f"the tape of {path.name} has no events yet; wait until the run has started")
        self._timelines: dict[str, TimeAxis] = {}
        self._index = index_of(self.tape)
        self._totals_counted = False
        self.seconds(self.count - 1)  # a damaged tape fails here, where a page expects it

    def seconds(self, event: int) -> float:
        """Return the time of an event on the clock of its process, from the start of training [s]."""
        return float(self._tables.since_began(self._events["time_ns"][event]))

    @cached_property
    def time_s(self) -> np.ndarray[Any, np.dtype[np.float64]]:
        """`seconds` of all events, (event,)."""
        return np.asarray(self._tables.since_began(self.column("time_ns")), float)

    def count_tokens(self) -> None:
        """Count the tokens by fate, for `tokens`, in about a second for some hundred thousand events."""
        totals_at(self.tape, self.count - 1)
        self._totals_counted = True

    def tokens(self, event: int) -> dict[str, float] | None:
        """Return the totals ``tokens_*`` just after an event; None before they are counted."""
        return totals_at(self.tape, event) if self._totals_counted else None

    def timeline(self, name: str) -> TimeAxis:
        if name not in self._timelines:
            self._timelines[name] = timeline(self.tape, name, self.time_s)
        return self._timelines[name]

    def record(self, event: int) -> Record:
        """Return an event as it was journaled, with the columns and details that its sentence needs."""
        values = {name: self._events[name][event].item() for name in COLUMNS}
        detail = self._tables.sliced.detail(event)
        if values["kind"] == Kind.MERGED:
            (included,) = read_included(self._tables.sliced, np.array([self.merge_of(event)]))
            detail = detail | {"learners": np.flatnonzero(included).tolist()}
        return Record(**values, reason=str(self._events["reason"][event]), detail=detail)

    def round_of(self, event: int) -> int:
        return int(self._events["round"][event])

    def merge_of(self, event: int) -> int:
        """Return the merge of an event, or the last merge before it; -1 before the first."""
        return self.series("merge").count_before(event + 1) - 1

    def series(self, by: str) -> EventSeries:
        """Return the events of one of `PLACES`."""
        return self._events.of_kind(PLACES[by])

    def step(self, event: int, by: str, forward: bool, learner: int = -1) -> int:
        """Return the next or previous event of a kind, or in a learner's lane; the same event if there is none."""
        if by == "event" or (by == "lane" and learner < 0):
            return min(max(event + (1 if forward else -1), 0), self.count - 1)
        if by == "exclusion":
            nearest = self._listed_beside(event + 1 if forward else event, "exclusions", -1, 1, forward)
            return nearest[0] if nearest else event
        series = self._events.of_process(process_of(learner)) if by == "lane" else self.series(by)
        at = series.count_before(event + 1) if forward else series.count_before(event) - 1
        return series[at] if 0 <= at < len(series) else event

    def places(self, by: str) -> Ints:
        """Return all events of a kind that the cursor may step to."""
        if by == "exclusion":
            return joined([self._listed_in(number, "exclusions", -1) for number in range(self._events.slices)])
        return self._events.of(PLACES[by])

    def column(self, name: str) -> Any:
        """Return a whole column of /events."""
        return self._tables["events"][name]

    def at_time(self, time_s: float) -> int:
        """Return the last event at a time."""
        return max(self._events.everything.count_until(time_s, "right", self._tables.since_began) - 1, 0)

    def picked(self, name: str, x: float) -> int:
        """Return the event at a place of a figure: a merge, or the last at a time; -1 for none."""
        merges = self.series("merge")
        if name == "contributions":
            return merges[int(x)] if 0 <= x < len(merges) else -1
        if name == "staleness":
            return merges[int(np.abs(self._tables["merges"]["round"] - x).argmin())] if len(merges) else -1
        return self.at_time(x)

    def event_details(
        self, event: int, held: int = -1, show: str = "notable", learner: int = -1, depth: int = 1
    ) -> EventDetails:
        """Return all data of a cursor, in milliseconds after the first call.

        event: the cursor
        held: the event whose past and future are shown; -1 for the one at the cursor
        show: kinds of events to list
        learner: list events of this learner and the syncer only; -1: of all
        depth: length of the chains of causes and effects that arrows show, at least 1
        """
        held = event if held < 0 else min(held, self.count - 1)
        past = self._index.past(held)
        future = self._index.future(held)
        rows = [(other, self._relation(other, held, past, future)) for other in self._around(event, show, learner)]
        counts = int(past.sum()), int((self._index.lengths - future).sum())
        beside = max(0, self.count - sum(counts) - 1)
        merge = self.merge_of(held)
        why_unexplained = str(self.tape.wb.unsupported.get("why", ""))
        why = self.tape.wb.why(merge) if merge >= 0 and not why_unexplained else None
        mark = MEANINGS[int(self._marks[event]) if "parent" in self.tape.attrs else RECORDED]
        arrows = self.tape.wb.arrows(held, max(depth, 1))
        return EventDetails(
            event, held, self.tape.wb.at(event), rows, why, why_unexplained, (*counts, beside), arrows, mark
        )

    @cached_property
    def _marks(self) -> Ints:
        return np.asarray(self.tape.wb.marks().values)

    def _around(self, event: int, show: str, learner: int) -> list[int]:
        before, after = (self._listed_beside(event, show, learner, AROUND, forward) for forward in (False, True))
        return sorted({*before, event, *after})

    def _listed_beside(self, event: int, show: str, learner: int, most: int, forward: bool) -> list[int]:
        """Return the nearest listed events from an event on, or before it, the nearest first."""
        here = event // self._events.slice_rows
        nearest = list[int]()
        numbers: Iterable[int] = range(here, self._events.slices) if forward else range(here, -1, -1)
        for number in numbers:
            listed = self._listed_in(number, show, learner)
            beside = listed[listed >= event] if forward else listed[listed < event][::-1]
            nearest += beside[: most - len(nearest)].tolist()
            if len(nearest) == most:
                break
        return nearest

    def _listed_in(self, number: int, show: str, learner: int) -> Ints:
        """Return the listed events of a slice; with a learner, only its own and the merges."""
        events = self._events
        start = number * self._events.slice_rows
        listed = events.of(*LISTED[show], start=start, stop=start + events.slice_rows)
        is_merge = events["kind"][listed] == Kind.MERGED
        is_kept = np.ones(len(listed), bool)
        if show == "notable":  # a policy may change a setting at every merge
            is_kept &= events["reason"][listed] != STEERED
        if show == "exclusions":
            rows = self.series("merge").count_before(start) + np.arange(is_merge.sum())
            is_kept[is_merge] = ~read_included(self._tables.sliced, rows).all(1)
        if learner >= 0:
            process = process_of(learner)
            is_kept &= is_merge | (events["process"][listed] == process) | (events["peer"][listed] == process)
        return listed[is_kept]

    def _relation(self, other: int, event: int, past: Ints, future: Ints) -> str:
        process = self._index.process[other]
        rank = self._index.rank(other)
        if other == event:
            return NOW
        if rank < past[process]:
            return PAST
        return FUTURE if rank >= future[process] else BESIDE
