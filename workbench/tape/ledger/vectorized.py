"""Token ledger of a whole tape: at its end, and its totals at any event.

For the end, ordinary cycles are booked together, all else record by record. A cycle of a (learner, fragment) lies
between two folds. In an ordinary one a single contribution was merged, which began at the first fold; all counters
agree, and the learner's process went on. Its tokens are merged up to the capture and overwritten behind it, whatever
the other records say. In a healthy run nearly all cycles are ordinary.
"""

from __future__ import annotations

import math
from bisect import bisect_left
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any, NamedTuple

import numpy as np
import xarray as xr
from msgspec.structs import replace

from workbench.protocol.records import FIRST_LEARNER, Kind, Record
from workbench.tape.ledger.book import BLENDED, OVERWRITTEN, LedgerError
from workbench.tape.ledger.book import MERGED as FATE_MERGED
from workbench.tape.ledger.incremental import MOVES, Ledger
from workbench.tape.schema import MERGED
from workbench.tape.store.to_records import own_events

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


Array = np.ndarray[Any, Any]
Columns = Mapping[str, Array]


class LedgerTables(NamedTuple):
    """Tables of a run that its ledger is made from.

    ``events`` has ``reason`` as words, and ``of`` returns the events of some kinds, ascending. ``details`` are those of
    GRACE_ENDED, STATE_ADOPTED and SYNCER_STARTED by event, ``merges`` the events of the merges.
    """

    events: Columns
    of: Callable[..., Array]
    details: Mapping[int, dict[str, Any]]
    contributions: Columns
    merges: Array
    folds: Columns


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


def ledger_history(movements: LedgerTables, learners: int, sizes: Sequence[int]) -> LedgerHistory:
    """Run the ledger over a whole tape."""
    ledger = Ledger(learners, sizes)
    events, fates = [], [ledger.counts()[1:]]
    for event, record in moving_records(movements, movements.of(*FATED)):
        ledger.apply(record)
        if record.kind != Kind.STEP_ENDED and (now := ledger.counts()[1:]) != fates[-1]:
            events.append(event)
            fates.append(now)
    process, tokens = movements.events["process"], movements.events["tokens"]
    steps, joins = movements.of(Kind.STEP_ENDED), movements.of(Kind.LEARNER_JOINED)
    steps = steps[(process[steps] >= FIRST_LEARNER) & (tokens[steps] >= 0)]
    reports = joins[tokens[joins] > 0]
    steps = np.insert(steps, np.searchsorted(steps, reports), reports)
    return LedgerHistory(np.array(events, np.int64), fates, steps, np.r_[0, np.cumsum(tokens[steps])], ledger)


def totals_at(tree: xr.DataTree, event: int) -> dict[str, float]:
    """Return the run totals ``tokens_*`` just after an event; without a manifest all fragments weigh the same."""
    history: LedgerHistory = tree.wb.kept(_history_of_tape)
    return history.at(event)


def _history_of_tape(tree: xr.DataTree) -> LedgerHistory:
    own = own_events(tree)
    sizes = fragment_sizes(tree) or [1] * max(1, int(own["fragment"].max(initial=-1)) + 1)
    movements = LedgerTables(
        {name: own[name] for name in _FIELDS} | {"reason": np.array(own.words, object)[own["reason"]]},
        lambda *kinds: np.flatnonzero(np.isin(own["kind"], kinds)),
        {event: detail for kind in _DETAILED for event, detail in own.details(kind).items()},
        {name: tree["contributions"].dataset[name].values for name in _OF_CONTRIBUTIONS},
        tree["merges"].dataset["event"].values,
        {name: tree["folds"].dataset[name].values for name in ("event", "reference")},
    )
    return ledger_history(movements, len(tree.wb.learners), sizes)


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


_OF_CONTRIBUTIONS = ("fate", "merge", "learner", "step", "c_tokens")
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
_LISTS = {"learners": "learner", "steps_captured": "step", "c_tokens": "c_tokens"}


def moving_records(movements: LedgerTables, wanted: Array) -> Iterator[tuple[int, Record]]:
    """Yield the ``wanted`` events, ascending, with their records as the ledger needs them."""
    folds = movements.folds
    is_wanted = np.isin(folds["event"], wanted)
    folded = zip(folds["event"][is_wanted].tolist(), folds["reference"][is_wanted].tolist(), strict=True)
    known: dict[int, dict[str, Any]] = {
        **movements.details,
        **_merge_details(movements.contributions, movements.merges, wanted),
        **{event: {"reference": reference} for event, reference in folded},
    }
    columns = [movements.events[name][wanted].tolist() for name in _FIELDS]
    nothing: dict[str, Any] = {}
    for event, kind, process, *rest in zip(wanted.tolist(), *columns, strict=True):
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


def _merge_details(contributions: Columns, merges: Array, wanted: Array) -> dict[int, dict[str, Any]]:
    rows = np.flatnonzero((contributions["fate"] == MERGED) & (contributions["merge"] >= 0))
    rows = rows[np.lexsort((contributions["learner"][rows], contributions["merge"][rows]))]
    numbers = np.flatnonzero(np.isin(merges, wanted))
    starts, stops = (np.searchsorted(contributions["merge"][rows], numbers, side) for side in ("left", "right"))
    columns = {key: contributions[name][rows].tolist() for key, name in _LISTS.items()}
    return {
        event: {key: values[start:stop] for key, values in columns.items()}
        for event, start, stop in zip(merges[numbers].tolist(), starts.tolist(), stops.tolist(), strict=True)
    }


OF_PEER = (Kind.LEARNER_JOINED, Kind.LEARNER_LOST, Kind.PROCESS_ENDED)
"""Events of a learner's process that other processes recorded."""
OF_CYCLE = {
    "peer": (Kind.PULL_SENT, Kind.REFUSAL_ARRIVED),
    "process": (Kind.FRAGMENT_CAPTURED, Kind.UPDATE_FOLDED),
}
"""Events that move nothing beyond their own cycle, by the column that names the learner."""


class _StepIndex:
    """Steps of all learners, ordered by learner and time; ``total`` holds the learner's tokens up to and with each."""

    def __init__(self, movements: LedgerTables) -> None:
        process, rows = movements.events["process"], movements.of(Kind.STEP_ENDED)
        self.event = rows[np.argsort(process[rows].astype(np.int16), kind="stable")]  # of short ones in linear time
        columns = (movements.events[name][self.event].astype(np.int64) for name in ("process", "step", "tokens"))
        process, self.number, self.tokens = columns
        self.learner = process - FIRST_LEARNER
        if not len(rows) or self.learner[0] < 0 or self.tokens.min() < 0:
            raise LedgerError("there are no steps, or one that is no learner's")
        self.width = len(movements.events["kind"]) + 1
        self.keys = self.learner * self.width + self.event
        so_far = np.r_[0, np.cumsum(self.tokens)]
        self.total = so_far[1:] - so_far[np.searchsorted(self.learner, self.learner)]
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

    def __init__(self, movements: LedgerTables, fragments: int) -> None:
        self.movements = movements
        self.fragments = fragments
        self.steps = _StepIndex(movements)
        events, folds = movements.events, movements.of(Kind.UPDATE_FOLDED)
        learner, fragment = events["process"][folds].astype(np.int64) - FIRST_LEARNER, events["fragment"][folds]
        if not len(folds) or learner.min() < 0 or not 0 <= fragment.min() <= fragment.max() < fragments:
            raise LedgerError("there are no folds, or one of an unknown fragment")
        order = np.argsort(learner * fragments + fragment, kind="stable")
        learner, self.event, self.book = learner[order], folds[order], (learner * fragments + fragment)[order]
        self.keys = self.book * self.steps.width + self.event
        base, value, tokens, step = (events[n][self.event] for n in ("base_version", "value", "tokens", "step"))
        corrected = events["reason"][self.event] == "delay_corrected"
        reference = movements.folds["reference"][np.searchsorted(movements.folds["event"], self.event)]
        total = self.steps.total_after(learner, step, self.event)
        end = np.where(corrected, self.steps.total_after(learner, reference, self.event), total)
        start = np.where(np.diff(self.book, prepend=-1) == 0, np.r_[0, end[:-1]], 0)
        self.start = np.r_[start, 0]
        self.end = np.r_[end, 0]
        self.merged = np.zeros(len(end) + 1, np.int64)
        self.alpha = np.r_[np.where(corrected, 0.0, value), 0.0]
        self.ordinary = np.r_[(base >= 0) & (end > start) & (tokens == total - start), False]
        self._only_of_whole_processes()
        self._only_with_one_contribution()
        goes_on = self.ordinary[1:] & (np.diff(self.book, append=-1) == 0)
        last = np.flatnonzero(self.ordinary[:-1] & ~goes_on)
        self.lasts = dict(zip(self.event[last].tolist(), self.end[last].tolist(), strict=True))
        """End of each last of successive ordinary cycles, by event."""

    def of(self, book: Array, event: Array) -> Array:
        """Return the cycle in which an event of a book lies; the last row for none."""
        cycle = np.searchsorted(self.keys, book * self.steps.width + event)
        return np.where(np.r_[self.book, -1][cycle] == book, cycle, len(self.book))

    def _only_of_whole_processes(self) -> None:
        movements, events = self.movements, self.movements.events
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
        merged_rows = np.flatnonzero((rows["fate"] == MERGED) & (rows["merge"] >= 0))
        merge = rows["merge"][merged_rows]
        if (np.bincount(merge, rows["c_tokens"][merged_rows], len(merges)) != events["tokens"][merges]).any():
            raise LedgerError("a merge does not count the tokens of its contributions")
        cycle, high = self._captured(rows["learner"][merged_rows], rows, merged_rows, "c_tokens", merges[merge])
        self.ordinary &= np.bincount(cycle, minlength=len(self.ordinary)) == 1
        self.ordinary[cycle[high > self.end[cycle]]] = False
        self.merged[cycle] = high
        self.taken = merged_rows, cycle
        captured = self.movements.of(Kind.FRAGMENT_CAPTURED)
        self._captured(events["process"][captured] - FIRST_LEARNER, events, captured, "tokens", captured)

    def _captured(
        self, learner: Array, columns: Columns, rows: Array, tokens: str, event: Array
    ) -> tuple[Array, Array]:
        """Return the cycle of each contribution and the learner's tokens at its end."""
        learner = learner.astype(np.int64)
        book = learner * self.fragments + columns["fragment"][rows]
        high, cycle = self.steps.total_after(learner, columns["step"][rows], event), self.of(book, event)
        low = high - columns[tokens][rows]
        self.ordinary[cycle[(low != self.start[cycle]) | (high <= low)]] = False
        before = np.searchsorted(self.keys, book * self.steps.width + event) - 1
        self.ordinary[before[low < self.end[before]]] = False  # it looks into the cycle before
        return cycle, high

    def outside(self, learners: int) -> Iterator[tuple[int, Record]]:
        """Yield what the ledger has to see one by one: all but steps and what lies in ordinary cycles."""
        movements = self.movements
        events = self.movements.events
        merges = self.movements.merges
        moves_tokens = np.zeros(len(events["kind"]), bool)
        apart = {Kind.STEP_ENDED, Kind.GRACE_ENDED, Kind.MERGED, *OF_CYCLE["peer"], *OF_CYCLE["process"]}
        moves_tokens[movements.of(*(MOVES.keys() - apart))] = True
        moves_tokens[self.steps.jumps] = True
        moves_tokens[[event for event, detail in movements.details.items() if detail.get("left_out")]] = True
        for who, kinds in OF_CYCLE.items():
            own = movements.of(*kinds)
            book = (events[who][own].astype(np.int64) - FIRST_LEARNER) * self.fragments + events["fragment"][own]
            moves_tokens[own] = ~self.ordinary[self.of(book, own)]
        for learner in range(learners):
            book = learner * self.fragments + events["fragment"][merges].astype(np.int64)
            moves_tokens[merges[~self.ordinary[self.of(book, merges)]]] = True
        moves_tokens[list(self.lasts)] = True
        rows, cycle = self.taken
        rest = {name: movements.contributions[name][rows[~self.ordinary[cycle]]] for name in _OF_CONTRIBUTIONS}
        for event, record in moving_records(movements._replace(contributions=rest), np.flatnonzero(moves_tokens)):
            if record.kind == Kind.MERGED:
                record = replace(record, tokens=sum(record.detail["c_tokens"]))
            yield event, record


def whole_ledger(movements: LedgerTables, learners: int, sizes: Sequence[int]) -> Ledger:
    """Return the ledger at the end of a run."""
    if not any(detail.get("cut") for detail in movements.details.values()):
        with suppress(LedgerError):  # then each record is looked at
            ledger = Ledger(learners, sizes)
            _book(ledger, _FoldCycles(movements, len(sizes)))
            ledger.check()
            return ledger
    ledger = Ledger(learners, sizes)
    for _, record in moving_records(movements, movements.of(*MOVES)):
        ledger.apply(record)
    return ledger


def _book(ledger: Ledger, cycles: _FoldCycles) -> None:
    """Book what lies outside of ordinary cycles record by record, then all these cycles together."""
    steps, ordinary = cycles.steps, cycles.ordinary
    keys, done = memoryview(steps.keys), np.searchsorted(steps.learner, np.arange(ledger.learners)).tolist()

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
    merged, rest = cycles.merged - cycles.start, cycles.end - cycles.merged
    for own_cycles in np.split(ordinary_rows, np.flatnonzero(np.diff(cycles.book[ordinary_rows])) + 1):
        if len(own_cycles):
            learner, fragment = divmod(int(cycles.book[own_cycles[0]]), cycles.fragments)
            book, alphas = ledger.accounts[learner].books[fragment], cycles.alpha[own_cycles]
            book.add(FATE_MERGED, "", int(merged[own_cycles].sum()))
            for alpha in np.unique(alphas).tolist():
                fate, key = (BLENDED, alpha) if alpha > 0 else (OVERWRITTEN, "")
                book.add(fate, key, int(rest[own_cycles][alphas == alpha].sum()))
