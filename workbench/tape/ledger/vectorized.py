"""Token ledger of a whole tape: at its end, and its totals at any event.

For the end, ordinary cycles are booked together, all else record by record. A cycle of a (learner, fragment) lies
between two folds. In an ordinary one a single contribution was merged, which began at the first fold; all counters
agree, and the learner's process went on. Its tokens are merged up to the capture and overwritten behind it, whatever
the other records say. In a healthy run nearly all cycles are ordinary.

The tape is booked segment by segment. The first and the last cycle of a segment are never ordinary.
"""

import math
from bisect import bisect_left
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from copy import replace
from functools import partial
from typing import Any, NamedTuple, cast

import numpy as np
import xarray as xr

from workbench.protocol.details import Detail
from workbench.protocol.records import FIRST_LEARNER, UNKNOWN_ALPHA, Kind, Record, keeps_steps
from workbench.tape.ledger.book import BLENDED, OVERWRITTEN, LedgerError, blend_key
from workbench.tape.ledger.book import MERGED as FATE_MERGED
from workbench.tape.ledger.incremental import MOVES, Ledger
from workbench.tape.schema import MERGED
from workbench.tape.slices.columns import KEPT_SLICES
from workbench.tape.slices.details import DetailsOf
from workbench.tape.slices.events import SlicedEvents
from workbench.tape.slices.tape import SlicedTape, sliced
from workbench.utils.array_type import Array

FATED = (
    Kind.STEP_ENDED,
    Kind.UPDATE_FOLDED,
    Kind.MERGED,
    Kind.STATE_ADOPTED,
    Kind.LEARNER_JOINED,
    Kind.LEARNER_LOST,
    Kind.PROCESS_ENDED,
    Kind.SYNCER_STARTED,
    Kind.RUN_ENDED,
    Kind.ROUND_ABORTED,
)
"""Kinds that process tokens or decide their fate; the others in `MOVES` give reasons, or check."""
_DETAILED = (Kind.STATE_ADOPTED, Kind.SYNCER_STARTED)


Columns = Mapping[str, Array]


class LedgerTables(NamedTuple):
    """Segment of a run's tables that its ledger is made from.

    ``events`` are those of the whole tape, and ``of`` returns the segment's events of some kinds, ascending.
    ``details`` are those of GRACE_ENDED, STATE_ADOPTED and SYNCER_STARTED by event, ``merges`` the events of the
    segment's merges. ``contributions`` are those that they list, whose column ``merge`` indexes ``merges``.
    """

    events: SlicedEvents
    of: Callable[..., Array]
    details: Mapping[int, Detail]
    contributions: Columns
    merges: Array
    folds: Columns


def segments(tape: SlicedTape, details_of: DetailsOf) -> Iterator[LedgerTables]:
    """Yield a tape in segments of as many slices as its columns keep in memory."""
    events = tape.events
    length = KEPT_SLICES * tape.events.slice_rows
    for start in range(0, events.count, length):
        of = partial(events.of, start=start, stop=start + length)
        details = dict(details_of(of(*_DETAILED)))
        for event, detail in details_of(of(Kind.GRACE_ENDED)).items():
            if detail.get("left_out"):
                details[event] = {"left_out": {int(learner): str(why) for learner, why in detail["left_out"].items()}}
        first = events.of_kind(Kind.MERGED).count_before(start)
        merges = of(Kind.MERGED)
        rows = tape.extent("merged").rows_between(first, first + len(merges) - 1)
        rows = rows[tape["contributions"]["fate"][rows] == MERGED]
        contributions = {name: tape["contributions"][name][rows] for name in _OF_CONTRIBUTIONS}
        contributions["merge"] = contributions["merge"] - first
        fold_rows = slice(*map(events.of_kind(Kind.UPDATE_FOLDED).count_before, (start, start + length)))
        folds = {name: tape["folds"][name][fold_rows] for name in ("event", "reference")}
        yield LedgerTables(events, of, details, contributions, merges, folds)


class LedgerHistory(NamedTuple):
    """Totals at any event: the ledger ran once, and they were kept at each change.

    At ``events`` tokens got a fate, or another one; ``fates`` holds the counts before the first of them, and after
    each. ``processed`` holds the tokens before the first of the ``steps``, and after each; a join that reports
    unrecorded steps counts as one.
    """

    events: Array
    fates: list[tuple[int, ...]]
    steps: Array
    processed: Array
    ledger: Ledger

    def at(self, event: int) -> dict[str, float]:
        """Return the run totals ``tokens_*`` just after an event."""
        processed = int(self.processed[np.searchsorted(self.steps, event, "right")])
        fates = self.fates[int(np.searchsorted(self.events, event, "right"))]
        return self.ledger.totals_of((processed, *fates))


def ledger_history(tape: SlicedTape, details_of: DetailsOf, learners: int, sizes: Sequence[int]) -> LedgerHistory:
    """Run the ledger over a whole tape."""
    ledger = Ledger(learners, sizes)
    events = []
    fates = [ledger.counts()[1:]]
    for movements in segments(tape, details_of):
        for event, record in moving_records(movements, movements.of(*FATED)):
            ledger.apply(record)
            if record.kind != Kind.STEP_ENDED and (now := ledger.counts()[1:]) != fates[-1]:
                events.append(event)
                fates.append(now)
    steps = tape.events.of(Kind.STEP_ENDED, Kind.LEARNER_JOINED)
    kind, process, tokens = (tape.events[name][steps] for name in ("kind", "process", "tokens"))
    counts = np.where(kind == Kind.STEP_ENDED, (process >= FIRST_LEARNER) & (tokens >= 0), tokens > 0)
    return LedgerHistory(np.array(events, np.int64), fates, steps[counts], np.r_[0, np.cumsum(tokens[counts])], ledger)


def totals_at(tree: xr.DataTree, event: int) -> dict[str, float]:
    """Return the run totals ``tokens_*`` just after an event; without a manifest all fragments weigh the same."""
    history: LedgerHistory = tree.wb.kept(_history_of_tape)
    return history.at(event)


def _history_of_tape(tree: xr.DataTree) -> LedgerHistory:
    tape = sliced(tree)
    sizes = fragment_sizes(tree) or [1] * (tape.events.highest("fragments", 0) + 1)
    return ledger_history(tape, tape.details.read, len(tree.wb.learners), sizes)


def fragment_sizes(tree: xr.DataTree) -> list[int] | None:
    """Return the elements of each fragment from a tape's model manifest, None without one."""
    manifest = tree.attrs.get("manifest")
    tensors: list[Any] = list(manifest.values()) if isinstance(manifest, Mapping) else list(manifest or ())
    if not tensors or not all(isinstance(t, Mapping) and "fragment" in t and "shape" in t for t in tensors):
        return None
    sizes = [0] * (max(int(tensor["fragment"]) for tensor in tensors) + 1)
    for tensor in tensors:
        sizes[int(tensor["fragment"])] += math.prod(int(n) for n in tensor["shape"])
    return sizes if min(sizes) > 0 else None


_OF_CONTRIBUTIONS = ("merge", "learner", "fragment", "step", "c_tokens", "weight")
RECORDS_AT_ONCE = 8192
_FIELDS = (
    "kind",
    "process",
    "peer",
    "fragment",
    "round",
    "version",
    "base_version",
    "step",
    "tokens",
    "value",
    "reason",
)
_LISTS = {"learners": "learner", "steps_captured": "step", "c_tokens": "c_tokens", "weights": "weight"}


def moving_records(movements: LedgerTables, wanted: Array) -> Iterator[tuple[int, Record]]:
    """Yield the ``wanted`` events, ascending, with their records as the ledger needs them."""
    folds = movements.folds
    is_wanted = np.isin(folds["event"], wanted)
    folded = zip(folds["event"][is_wanted].tolist(), folds["reference"][is_wanted].tolist(), strict=True)
    known: dict[int, Detail] = {
        **movements.details,
        **_merge_details(movements.contributions, movements.merges, wanted),
        **{event: {"reference": reference} for event, reference in folded},
    }
    nothing: Detail = {}
    for event, kind, process, *rest in _rows(movements.events, wanted):
        peer, fragment, round_, version, base, step, tokens, value, reason = rest
        record = Record(
            kind,
            process,
            incarnation=0,
            seq=0,
            time_ns=0,
            peer=peer,
            fragment=fragment,
            round=round_,
            version=version,
            base_version=base,
            step=step,
            tokens=tokens,
            value=value,
            reason=reason,
            detail=known.get(event, nothing),
        )
        yield event, record


def _rows(events: SlicedEvents, wanted: Array) -> Iterator[tuple[Any, ...]]:
    """Yield some events with their `_FIELDS` as plain values."""
    for start in range(0, len(wanted), RECORDS_AT_ONCE):
        part = wanted[start : start + RECORDS_AT_ONCE]
        yield from zip(part.tolist(), *(events[name][part].tolist() for name in _FIELDS), strict=True)


def _merge_details(contributions: Columns, merges: Array, wanted: Array) -> dict[int, Detail]:
    rows = np.lexsort((contributions["learner"], contributions["merge"]))
    numbers = np.flatnonzero(np.isin(merges, wanted))
    starts, stops = (np.searchsorted(contributions["merge"][rows], numbers, side) for side in ("left", "right"))
    columns = {key: contributions[name][rows].tolist() for key, name in _LISTS.items()}
    details = {
        event: {key: values[start:stop] for key, values in columns.items()}
        for event, start, stop in zip(merges[numbers].tolist(), starts.tolist(), stops.tolist(), strict=True)
    }
    return cast("dict[int, Detail]", details)


OF_PEER = (Kind.LEARNER_JOINED, Kind.LEARNER_LOST, Kind.PROCESS_ENDED)
"""Events of a learner's process that other processes recorded."""
OF_CYCLE = {
    "peer": (Kind.PULL_SENT, Kind.REFUSAL_ARRIVED),
    "process": (Kind.FRAGMENT_CAPTURED, Kind.UPDATE_FOLDED),
}
"""Events that move nothing beyond their own cycle, by the column that names the learner."""


class _StepIndex:
    """Steps of all learners, ordered by learner and time.

    ``total`` holds the learner's tokens up to and with each, of which ``earlier`` (learner,) came before the segment.
    """

    def __init__(self, movements: LedgerTables, earlier: Array) -> None:
        process = movements.events["process"]
        rows = movements.of(Kind.STEP_ENDED)
        self.event = rows[np.argsort(process[rows].astype(np.int16), kind="stable")]  # of short ones in linear time
        columns = (movements.events[name][self.event].astype(np.int64) for name in ("process", "step", "tokens"))
        process, self.number, self.tokens = columns
        self.learner = process - FIRST_LEARNER
        if not len(rows) or self.learner[0] < 0 or self.tokens.min() < 0:
            raise LedgerError("there are no steps, or one that is no learner's")
        self.width = movements.events.count + 1
        self.keys = self.learner * self.width + self.event
        so_far = np.r_[0, np.cumsum(self.tokens)]
        self.total = so_far[1:] - so_far[np.searchsorted(self.learner, self.learner)] + earlier[self.learner]
        new = (np.diff(self.number, prepend=-1) != 1) | (np.diff(self.learner, prepend=-1) != 0)
        self.jumps = self.event[new]
        """Steps whose number does not follow from the one before."""

    def total_after(self, learner: Array, step: Array, event: Array) -> Array:
        """Return the tokens after an own step, as known at each event; -1 if a jump lies between."""
        last = np.searchsorted(self.keys, learner * self.width + event) - 1
        row = np.clip(last - self.number[last] + step, 0, last)
        exists = (last >= 0) & (self.learner[row] == learner) & (self.number[row] == step)
        return np.where(exists, self.total[row], -1)


class _FoldCycles:
    """Cycles of all books, one for each fold, ordered by book and time.

    ``book`` is (learner, fragment) as one number, ``event`` the fold that ends the cycle. The interval lies between the
    learner's tokens ``start`` and ``end``, and those up to ``merged`` were merged. The fold keeps the part ``alpha`` of
    the own weights. All but the first two have one more row, for events behind the last fold.
    """

    def __init__(self, movements: LedgerTables, fragments: int, earlier_tokens: Array) -> None:
        self.movements = movements
        self.fragments = fragments
        self.steps = _StepIndex(movements, earlier_tokens)
        events = movements.events
        folds = movements.of(Kind.UPDATE_FOLDED)
        learner = events["process"][folds].astype(np.int64) - FIRST_LEARNER
        fragment = events["fragment"][folds]
        if not len(folds) or learner.min() < 0 or not 0 <= fragment.min() <= fragment.max() < fragments:
            raise LedgerError("there are no folds, or one of an unknown fragment")
        order = np.argsort(learner * fragments + fragment, kind="stable")
        self.event = folds[order]
        self.book = (learner * fragments + fragment)[order]
        learner = learner[order]
        self.keys = self.book * self.steps.width + self.event
        base, value, tokens, step = (events[n][self.event] for n in ("base_version", "value", "tokens", "step"))
        corrected = keeps_steps(events["reason"][self.event], value)
        reference = movements.folds["reference"][np.searchsorted(movements.folds["event"], self.event)]
        total = self.steps.total_after(learner, step, self.event)
        end = np.where(corrected, self.steps.total_after(learner, reference, self.event), total)
        start = np.where(np.diff(self.book, prepend=-1) == 0, np.r_[0, end[:-1]], 0)
        self.start = np.r_[start, 0]
        self.end = np.r_[end, 0]
        self.merged = np.zeros(len(end) + 1, np.int64)
        self.alpha = np.r_[np.where(corrected, 0.0, value), 0.0]
        self.ordinary = np.r_[(base >= 0) & (end > start) & (tokens == total - start), False]
        is_last = np.diff(self.book, append=-1) != 0
        self.ordinary[:-1] &= ~is_last  # a contribution of the next segment may look into it
        self._only_of_whole_processes()
        self._only_with_one_contribution()
        goes_on = self.ordinary[1:] & ~is_last
        last = np.flatnonzero(self.ordinary[:-1] & ~goes_on)
        self.lasts = dict(zip(self.event[last].tolist(), self.end[last].tolist(), strict=True))
        """End of each last of successive ordinary cycles, by event."""

    def of(self, book: Array, event: Array) -> Array:
        """Return the cycle in which an event of a book lies; the last row for none."""
        cycle = np.searchsorted(self.keys, book * self.steps.width + event)
        return np.where(np.r_[self.book, -1][cycle] == book, cycle, len(self.book))

    def _only_of_whole_processes(self) -> None:
        movements = self.movements
        events = self.movements.events
        interruptions = (
            ("peer", movements.of(*OF_PEER)),
            ("process", movements.of(Kind.STATE_ADOPTED)),
            ("process", self.steps.jumps),
        )
        for who, broken in interruptions:
            learner = events[who][broken].astype(np.int64) - FIRST_LEARNER
            for p in range(self.fragments):
                self.ordinary[self.of(learner * self.fragments + p, broken)] = False

    def _only_with_one_contribution(self) -> None:
        """Leave those ordinary in which one contribution was merged; all that were captured begin at the last fold."""
        rows = self.movements.contributions
        merges = self.movements.merges
        events = self.movements.events
        merge = rows["merge"]
        if (np.bincount(merge, rows["c_tokens"], len(merges)) != events["tokens"][merges]).any():
            raise LedgerError("a merge does not count the tokens of its contributions")
        cycle, high = self._captured(rows["learner"], rows["fragment"], rows["step"], rows["c_tokens"], merges[merge])
        self.ordinary &= np.bincount(cycle, minlength=len(self.ordinary)) == 1
        self.ordinary[cycle[high > self.end[cycle]]] = False
        self.ordinary[cycle[rows["weight"] == 0]] = False
        self.merged[cycle] = high
        self.of_contributions = cycle
        captured = self.movements.of(Kind.FRAGMENT_CAPTURED)
        process, fragment, step, tokens = (events[name][captured] for name in ("process", "fragment", "step", "tokens"))
        self._captured(process - FIRST_LEARNER, fragment, step, tokens, captured)

    def _captured(
        self, learner: Array, fragment: Array, step: Array, tokens: Array, event: Array
    ) -> tuple[Array, Array]:
        """Return the cycle of each contribution and the learner's tokens at its end."""
        learner = learner.astype(np.int64)
        book = learner * self.fragments + fragment
        high = self.steps.total_after(learner, step, event)
        cycle = self.of(book, event)
        low = high - tokens
        self.ordinary[cycle[(low != self.start[cycle]) | (high <= low)]] = False
        before = np.searchsorted(self.keys, book * self.steps.width + event) - 1
        self.ordinary[before[low < self.end[before]]] = False  # it looks into the cycle before
        return cycle, high

    def outside(self, learners: int) -> Iterator[tuple[int, Record]]:
        """Yield what the ledger has to see one by one: all but steps and what lies in ordinary cycles."""
        movements = self.movements
        events = self.movements.events
        merges = self.movements.merges
        apart = {Kind.STEP_ENDED, Kind.GRACE_ENDED, Kind.MERGED, *OF_CYCLE["peer"], *OF_CYCLE["process"]}
        named = [event for event, detail in movements.details.items() if detail.get("left_out")]
        moving = [movements.of(*(MOVES.keys() - apart)), self.steps.jumps, np.array([*named, *self.lasts], np.int64)]
        for who, kinds in OF_CYCLE.items():
            own = movements.of(*kinds)
            book = (events[who][own].astype(np.int64) - FIRST_LEARNER) * self.fragments + events["fragment"][own]
            moving.append(own[~self.ordinary[self.of(book, own)]])
        fragment = events["fragment"][merges].astype(np.int64)
        for learner in range(learners):
            moving.append(merges[~self.ordinary[self.of(learner * self.fragments + fragment, merges)]])
        is_rest = ~self.ordinary[self.of_contributions]
        rest = {name: values[is_rest] for name, values in movements.contributions.items()}
        for event, record in moving_records(movements._replace(contributions=rest), np.unique(np.concatenate(moving))):
            if record.kind == Kind.MERGED:
                record = replace(record, tokens=sum(record.detail["c_tokens"]))
            yield event, record


def whole_ledger(tape: SlicedTape, details_of: DetailsOf, learners: int, sizes: Sequence[int]) -> Ledger:
    """Return the ledger at the end of a run."""
    if not any(detail.get("cut") for detail in details_of(tape.events.of(Kind.SYNCER_STARTED)).values()):
        with suppress(LedgerError):  # then each record is looked at
            ledger = Ledger(learners, sizes)
            for movements in segments(tape, details_of):
                _book_segment(ledger, movements)
            ledger.check()
            return ledger
    ledger = Ledger(learners, sizes)
    for movements in segments(tape, details_of):
        _book_records(ledger, movements)
    return ledger


def _book_records(ledger: Ledger, movements: LedgerTables) -> None:
    for _, record in moving_records(movements, movements.of(*MOVES)):
        ledger.apply(record)


def _book_segment(ledger: Ledger, movements: LedgerTables) -> None:
    earlier_tokens = np.array([account.total for account in ledger.accounts], np.int64)
    try:
        cycles = _FoldCycles(movements, len(ledger.sizes), earlier_tokens)
    except LedgerError:
        _book_records(ledger, movements)
    else:
        _book(ledger, cycles)


def _book(ledger: Ledger, cycles: _FoldCycles) -> None:
    """Book what lies outside of ordinary cycles record by record, then all these cycles together."""
    steps = cycles.steps
    ordinary = cycles.ordinary
    keys = memoryview(steps.keys)
    done = np.searchsorted(steps.learner, np.arange(ledger.learners)).tolist()

    def add_steps(learner: int, event: int) -> None:
        """Add a learner's steps before an event."""
        stop = bisect_left(keys, learner * steps.width + event, done[learner])
        if stop > done[learner]:
            ledger.add_steps(learner, steps.tokens[done[learner] : stop])
            done[learner] = stop

    for event, record in cycles.outside(ledger.learners):
        own = record.process - FIRST_LEARNER
        for learner in {own, record.peer - FIRST_LEARNER, *record.detail.get("learners", ())}:
            if 0 <= learner < len(done):
                add_steps(learner, event)
        if event in cycles.lasts:
            ledger.accounts[own].books[record.fragment].cross(cycles.lasts[event])
        else:
            ledger.apply(record)
        if record.kind == Kind.STEP_ENDED:
            done[own] += 1
    for learner in range(ledger.learners):
        add_steps(learner, steps.width - 1)
    ordinary_rows = np.flatnonzero(ordinary)
    merged = cycles.merged - cycles.start
    rest = cycles.end - cycles.merged
    for own_cycles in np.split(ordinary_rows, np.flatnonzero(np.diff(cycles.book[ordinary_rows])) + 1):
        if len(own_cycles):
            learner, fragment = divmod(int(cycles.book[own_cycles[0]]), cycles.fragments)
            book = ledger.accounts[learner].books[fragment]
            alphas = cycles.alpha[own_cycles]
            book.add(FATE_MERGED, "", int(merged[own_cycles].sum()))
            for alpha in np.unique(alphas).tolist():
                fate, key = (BLENDED, blend_key(alpha)) if alpha > 0 or alpha == UNKNOWN_ALPHA else (OVERWRITTEN, "")
                book.add(fate, key, int(rest[own_cycles][alphas == alpha].sum()))
