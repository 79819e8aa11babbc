"""``tree.wb.at``: the state of every process at any event, without arithmetic.

Everything is found by bisection in the records of each process. Indices are built at the first call and kept.
"""

from __future__ import annotations

from typing import Any, NamedTuple

import numpy as np
import xarray as xr

from workbench.config import RunConfig, from_toml
from workbench.protocol.records import EVALUATOR, RENEWED, SUPERVISOR, SYNCER, Kind, learner_of, process_of
from workbench.protocol.settings import VersionedSettings, fixed_settings_of, settings_book_of
from workbench.protocol.syncer.membership import REMOVED
from workbench.protocol.syncer.state import RoundState
from workbench.tape.causality.index import Ints
from workbench.tape.causality.run_state import LearnerAtMoment, Moment, RoundAtMoment
from workbench.tape.errors import TapeError
from workbench.tape.ledger.vectorized import totals_at
from workbench.tape.store.to_records import ProcessEventIndex, own_events

CORRECTED = "delay_corrected"
"""Rule whose folds do not reset the counters to 0."""


class _LearnerHistory(NamedTuple):
    """Steps of one learner, and its counters just after every fold.

    ``steps`` holds their places among its own events, ``tokens`` the sum up to and with each, after a leading 0.
    ``after`` holds, by place of a fold, the steps and tokens that the fragment's counters held after it; others held
    none.
    """

    steps: Ints
    tokens: Ints
    after: dict[int, tuple[int, int]]


class LearnerStateIndex:
    """State of all learners of a tape at any moment."""

    def __init__(self, tree: xr.DataTree, fragments: int) -> None:
        self.events: ProcessEventIndex = own_events(tree)
        self.fragments = fragments
        self._histories: dict[int, _LearnerHistory] = {}
        self._merged = _merged_versions(tree)
        self._initial, self._renewed = (
            self.events.words.index(word) if word in self.events.words else -1 for word in ("initial", RENEWED)
        )

    def at(self, m: int, stops: Ints, versions: tuple[int, ...], faults: tuple[str, ...]) -> LearnerAtMoment:
        """Return learner m's state when each process had made this many records (process,) and fragments had these
        versions.
        """
        own, q = self.events, process_of(m)
        stop = int(stops[q]) if q < len(stops) else 0
        adopted = own.last(q, Kind.STATE_ADOPTED, stop, reason=self._initial)
        step = own.last(q, Kind.STEP_ENDED, stop)
        folds = [own.last(q, Kind.UPDATE_FOLDED, stop, fragment=p) for p in range(self.fragments)]
        folds = [place if place > adopted else -1 for place in folds]
        history = self._history(q)
        num_steps = int(np.searchsorted(history.steps, stop))
        renewed = own.last(q, Kind.STATE_ADOPTED, stop, reason=self._renewed) if self._renewed >= 0 else -1
        counters = [
            self._counters(history, max(place, adopted, renewed), place if place > renewed else -1, num_steps)
            for place in folds
        ]
        applied = own.last(q, Kind.SETTING_APPLIED, stop)
        merged = [_newest(self._merged, m, p, version) for p, version in enumerate(versions)]
        syncer, supervisor = int(stops[SYNCER]), int(stops[SUPERVISOR])
        joined, lost = (own.last(SYNCER, kind, syncer, peer=q) for kind in (Kind.LEARNER_JOINED, Kind.LEARNER_LOST))
        connected = joined > max(lost, own.last(SYNCER, Kind.SYNCER_STARTED, syncer))
        added = own.places(SYNCER, Kind.LEARNER_ADDED, peer=q)
        started, ended = (
            own.last(SUPERVISOR, kind, supervisor, peer=q) for kind in (Kind.PROCESS_STARTED, Kind.PROCESS_ENDED)
        )
        return LearnerAtMoment(
            learner=m,
            alive=started > ended if started >= 0 else connected,
            connected=connected,
            healed=bool(folds) and min(folds) >= 0 and step > self._first_complete(q, adopted, stop),
            stalled=connected and self._is_stalled(q, stops, joined, step),
            quarantined=self._is_quarantined(q, syncer),
            faults=faults,
            process_number=int(own.value("value", SYNCER, joined)) if joined >= 0 else -1,
            incarnation=int(own.value("version", SYNCER, joined)) if joined >= 0 else 0,
            n=max(0, int(own.value("step", q, max(step, adopted)))) if max(step, adopted) >= 0 else 0,
            g=self._global_step(q, adopted, step, folds),
            base=tuple(int(own.value("version", q, place)) if place >= 0 else -1 for place in folds),
            c_steps=tuple(steps for steps, _ in counters),
            c_tokens=tuple(tokens for _, tokens in counters),
            last_merged=tuple(version for version, _ in merged),
            steps=num_steps,
            tokens=int(history.tokens[num_steps]),
            merged=sum(count for _, count in merged),
            loss=float(own.value("value", q, step)) if step >= 0 else float("nan"),
            revision=max(0, int(own.value("setting", q, applied))) if applied > adopted else 0,
            expected=not len(added) or int(added[0]) < syncer,
            removed=lost >= 0 and own.reason(SYNCER, lost) == REMOVED,
        )

    def _history(self, q: int) -> _LearnerHistory:
        if q not in self._histories:
            self._histories[q] = _history_of(self.events, q)
        return self._histories[q]

    @staticmethod
    def _counters(history: _LearnerHistory, since: int, fold: int, num_steps: int) -> tuple[int, int]:
        """Return the counters of a fragment: the rest after its last fold, or 0 at the adoption, plus the
        steps since.
        """
        first = int(np.searchsorted(history.steps, since))
        steps, tokens = history.after.get(fold, (0, 0))
        return steps + num_steps - first, tokens + int(history.tokens[num_steps] - history.tokens[first])

    def _first_complete(self, q: int, adopted: int, stop: int) -> int:
        """Return the place of the fold that completed all fragments for the first time in this incarnation."""
        own = self.events
        firsts = []
        for p in range(self.fragments):
            places = own.places(q, Kind.UPDATE_FOLDED, fragment=p)
            at = int(np.searchsorted(places, adopted, "right"))
            firsts.append(int(places[at]) if at < len(places) else stop)
        return max(firsts, default=stop)

    def _global_step(self, q: int, adopted: int, step: int, folds: list[int]) -> int:
        own = self.events
        g = int(own.value("global_step", q, step)) + 1 if step > adopted else 0
        rounds = [int(own.value("round", q, place)) for place in folds if place > step]
        return max([g, *rounds])

    def _is_stalled(self, q: int, stops: Ints, joined: int, step: int) -> bool:
        own = self.events
        stalled = own.last(SYNCER, Kind.LEARNER_STALLED, int(stops[SYNCER]), peer=q)
        if stalled <= joined:
            return False
        return step < 0 or own.event(q, step) < own.event(SYNCER, stalled)

    def _is_quarantined(self, q: int, stop: int) -> bool:
        own = self.events
        place = own.last(SYNCER, Kind.SETTING_CHANGED, stop, peer=q)
        if place < 0:
            return False
        values = own.details(Kind.SETTING_CHANGED).get(own.event(SYNCER, place), {}).get("values", {})
        return bool(values.get("quarantined", False))


def _history_of(own: ProcessEventIndex, q: int) -> _LearnerHistory:
    steps = own.places(q, Kind.STEP_ENDED)
    rows = own.index.rows[q] if q < len(own.index.rows) else np.zeros(0, np.int64)
    tokens = np.concatenate([[0], np.cumsum(own["tokens"][rows[steps]])])
    numbers = own["step"][rows[steps]]
    corrected = own.words.index(CORRECTED) if CORRECTED in own.words else -2
    folds = own.places(q, Kind.UPDATE_FOLDED, reason=corrected)
    columns = [own[name][rows[folds]].tolist() for name in ("step", "steps", "tokens")]
    references: dict[int, int] = own.tree.wb.kept(_reference_of_folds) if len(folds) else {}
    after: dict[int, tuple[int, int]] = {}
    for place, n, c_steps, c_tokens in zip(folds.tolist(), *columns, strict=True):
        after[place] = (c_steps, c_tokens)
        reference = references.get(int(rows[place]), -1)
        if reference >= 0:
            upto, since = np.searchsorted(steps, place), np.searchsorted(numbers, reference, "right")
            after[place] = min(c_steps, n - reference), min(c_tokens, int(tokens[upto] - tokens[since]))
    return _LearnerHistory(steps, tokens, after)


def _reference_of_folds(tree: xr.DataTree) -> dict[int, int]:
    folds = tree["folds"].dataset
    return dict(zip(folds["event"].values.tolist(), folds["reference"].values.tolist(), strict=True))


Merged = dict[tuple[int, int], Ints]
"""Versions of a fragment with work of a learner in ascending order, by (learner, fragment)."""


def _merged_versions(tree: xr.DataTree) -> Merged:
    rows, merges = tree["contributions"].dataset, tree["merges"].dataset
    merge = rows["merge"].values
    inside = np.flatnonzero(merge >= 0)
    versions = merges["version"].values[merge[inside]]
    learners, fragments = rows["learner"].values[inside], rows["fragment"].values[inside]
    order = np.lexsort((versions, fragments, learners))
    learners = learners[order]
    fragments = fragments[order]
    versions = versions[order].astype(np.int64)
    firsts = np.flatnonzero(np.r_[True, (np.diff(learners) != 0) | (np.diff(fragments) != 0)][: len(order)])
    keys = zip(learners[firsts].tolist(), fragments[firsts].tolist(), strict=True)
    return dict(zip(keys, np.split(versions, firsts[1:]), strict=True)) if len(order) else {}


def _newest(merged: Merged, m: int, p: int, version: int) -> tuple[int, int]:
    """Return the newest version up to one with work of a learner, -1 for none, and their number."""
    own = merged.get((m, p))
    count = 0 if own is None else int(np.searchsorted(own, version, "right"))
    return (int(own[count - 1]) if own is not None and count else -1), count


__all__ = ["at"]


def at(tree: xr.DataTree, event: int | None = None, time_s: float | None = None) -> Moment:
    """Return the state of every process just after an event was recorded.

    Parameters
    ----------
    event : int, optional
        Index in /events; negative counts from the end.
    time_s : float, optional
        Instead of an event: the last one that was recorded by this time of the syncer [s from the start of training].

    Raises
    ------
    TapeError
        Unless exactly one of both is given, or where there is no such event.
    """
    scrubber: MomentIndex = tree.wb.kept(MomentIndex)
    if (event is None) == (time_s is None):
        raise TapeError("a moment is one event or one time; type at(41), at(event=-1) or at(time_s=12.5)")
    return scrubber.at(scrubber.index.checked(event) if event is not None else scrubber.event_at(float(time_s or 0.0)))


class MomentIndex:
    def __init__(self, tree: xr.DataTree) -> None:
        self.tree = tree
        self.events = own_events(tree)
        self.index = self.events.index
        self.config: RunConfig | None = from_toml(tree.attrs["config"]) if tree.attrs.get("config") else None
        named = int(self.events["fragment"].max(initial=-1)) + 1
        self.fragments = self.config.fragments if self.config is not None else named
        self.learners = LearnerStateIndex(tree, self.fragments)
        self.rounds = RoundStateIndex(self.events)
        self.learner_ids = tree.wb.learners
        if self.index.count:
            self.at(self.index.count - 1)  # reads every column and sorts every kind, once

    def event_at(self, time_s: float) -> int:
        """Return the last event before the syncer's first record after a time from the start of training."""
        at_ns = self.events.began_ns + round(time_s * 1e9)
        stop = int(np.searchsorted(self.index.times[SYNCER], at_ns, "right")) if self.index.count else 0
        if not stop:
            raise TapeError(
                f"nothing was recorded by {time_s:g} s from the start of training; type a later time, at(0) is the "
                "first event"
            )
        later = stop < self.index.lengths[SYNCER]
        return int(self.index.rows[SYNCER][stop]) - 1 if later else self.index.count - 1

    def at(self, event: int) -> Moment:
        """Return the state just after an event."""
        own = self.events
        stops = self._stops(event)
        stop = int(stops[SYNCER])
        last = own.event(SYNCER, stop - 1) if stop else event
        versions = tuple(self._version(p, stop) for p in range(self.fragments))
        faults = self._faults(int(stops[SUPERVISOR]), int(own["time_ns"][: event + 1][-1]))
        ended = own.last(SYNCER, Kind.RUN_ENDED, stop)
        book, settings = self._settings(stop)
        return Moment(
            event=event,
            time_s=(int(own["time_ns"][last]) - own.began_ns) * 1e-9,
            recorded=self.index.event_set(f"recorded up to event {event}", np.zeros_like(stops), stops),
            syncer_starts=own.count(SYNCER, Kind.SYNCER_STARTED, stop),
            began=own.last(SYNCER, Kind.ROUNDS_BEGAN, stop) >= 0,
            ended=own.reason(SYNCER, ended) if ended >= 0 else "",
            versions=versions,
            merges=own.count(SYNCER, Kind.MERGE_COMMITTED, stop),
            rounds=self.rounds.at(stop),
            learners=tuple(
                self.learners.at(m, stops, versions, faults.get(process_of(m), ())) for m in self.learner_ids
            ),
            quorum_lost=own.last(SYNCER, Kind.QUORUM_LOST, stop) > own.last(SYNCER, Kind.QUORUM_REGAINED, stop),
            revision=book.revision if book is not None else 0,
            settings=settings,
            validation=self._validation(int(stops[EVALUATOR])),
            _ledger=lambda event: totals_at(self.tree, event),
        )

    def _stops(self, event: int) -> Ints:
        """Return how many records each process had made; the first three processes are always present."""
        stops = self.index.recorded_before(event + 1)
        return np.concatenate([stops, np.zeros(max(0, EVALUATOR + 1 - len(stops)), np.int64)])

    def _version(self, p: int, stop: int) -> int:
        place = self.events.last(SYNCER, Kind.MERGE_COMMITTED, stop, fragment=p)
        return int(self.events.value("version", SYNCER, place)) if place >= 0 else 0

    def _validation(self, stop: int) -> tuple[int, float] | None:
        place = self.events.last(EVALUATOR, Kind.EVALUATED, stop)
        if place < 0:
            return None
        return int(self.events.value("steps", EVALUATOR, place)), float(self.events.value("value", EVALUATOR, place))

    def _faults(self, stop: int, now_ns: int) -> dict[int, tuple[str, ...]]:
        """Return the kinds of faults that act on each process: started with an effect, neither ended nor over."""
        own, active = self.events, dict[int, tuple[str, ...]]()
        begun, over = own.details(Kind.FAULT_INJECTED), own.details(Kind.FAULT_ENDED)
        places = own.places(SUPERVISOR, Kind.FAULT_INJECTED)
        ended = own.places(SUPERVISOR, Kind.FAULT_ENDED)
        numbers = {over.get(own.event(SUPERVISOR, place), {}).get("fault") for place in ended[ended < stop].tolist()}
        for place in places[places < stop].tolist():
            detail = begun.get(own.event(SUPERVISOR, place), {})
            until = int(detail.get("until_ns", 0))
            if detail.get("effect", 1) and detail.get("fault", -1) not in numbers and (until < 0 or until > now_ns):
                process = int(own.value("peer", SUPERVISOR, place))
                active[process] = (*active.get(process, ()), own.reason(SUPERVISOR, place))
        return active

    def _settings(self, stop: int) -> tuple[VersionedSettings | None, dict[str, Any]]:
        if self.config is None:
            return None, {}
        own, config = self.events, self.config
        book, fixed = settings_book_of(config), fixed_settings_of(config)
        details = own.details(Kind.SETTING_CHANGED)
        places = own.places(SYNCER, Kind.SETTING_CHANGED)
        for place in places[places < stop].tolist():
            values = details.get(own.event(SYNCER, place), {}).get("values", {})
            if "quarantined" not in values:
                book.apply(values, fixed)
        return book, book.in_force()


_STATES = {
    Kind.ROUND_OPENED: RoundState.OPEN,
    Kind.ROUND_RESTARTED: RoundState.OPEN,
    Kind.ROUND_READY: RoundState.READY,
    Kind.QUORUM_REACHED: RoundState.GRACE,
    Kind.GRACE_ENDED: RoundState.PULLING,
    Kind.MERGED: RoundState.COMMITTING,
}
_ANSWERS = {
    Kind.PULL_SENT: "asked",
    Kind.FRAGMENT_ARRIVED: "arrived",
    Kind.FRAGMENT_DROPPED: "dropped",
    Kind.REFUSAL_ARRIVED: "refused",
}
GUARD = "guard"
"""Reason for dropping a fragment that has arrived."""
_NO_ANSWERS = ("duplicate", "gone", "incarnation")
_CLOSES = (Kind.MERGE_COMMITTED, Kind.ROUND_SKIPPED, Kind.ROUND_ABORTED)


class RoundStateIndex:
    """State of all rounds of a tape at any moment.

    ``opened`` and ``closed`` hold the places, among the syncer's events, where each round was opened and closed (beyond
    all places: never).
    """

    def __init__(self, events: ProcessEventIndex) -> None:
        self.events = events
        rows = events.index.rows[SYNCER] if events.index.rows else np.zeros(0, np.int64)
        kinds, self._numbers = events["kind"][rows], events["round"][rows]
        is_relevant = np.isin(kinds, [*_STATES, *_ANSWERS, *_CLOSES]) & (events["fragment"][rows] >= 0)
        places = np.flatnonzero(is_relevant)
        self._kinds = kinds
        self._order = places[np.argsort(self._numbers[places], kind="stable")]
        self._sorted = self._numbers[self._order]
        self.opened = np.flatnonzero(kinds == Kind.ROUND_OPENED)
        closes = np.flatnonzero(np.isin(kinds, _CLOSES) & (events["fragment"][rows] >= 0))
        self.closed = self._first_after(self.opened, closes, len(rows))

    def _first_after(self, opened: Ints, closes: Ints, never: int) -> Ints:
        """Return the first closing of the same round after each opening."""
        width = never + 1
        keys = np.sort(self._numbers[closes] * width + closes)
        at = np.searchsorted(keys, self._numbers[opened] * width + opened)
        next_keys = np.append(keys, -1)[np.minimum(at, len(keys))]
        return np.where((next_keys >= 0) & (next_keys // width == self._numbers[opened]), next_keys % width, never)

    def at(self, stop: int) -> tuple[RoundAtMoment, ...]:
        """Return the open rounds when the syncer had made this many records."""
        upto = int(np.searchsorted(self.opened, stop))
        return tuple(self._round(int(self.opened[i]), stop) for i in np.flatnonzero(self.closed[:upto] >= stop))

    def _round(self, opened: int, stop: int) -> RoundAtMoment:
        t = int(self._numbers[opened])
        begin, end = np.searchsorted(self._sorted, t), np.searchsorted(self._sorted, t, "right")
        state, answers = RoundState.OPEN, dict[int, str]()
        for place in self._order[begin:end].tolist():
            kind = Kind(self._kinds[place])
            if not opened <= place < stop:
                continue
            state = _STATES.get(kind, state)
            if kind == Kind.ROUND_RESTARTED:
                answers.clear()
            elif kind in _ANSWERS:
                self._answer(answers, kind, place)
        own = self.events
        return RoundAtMoment(
            round=t,
            fragment=int(own.value("fragment", SYNCER, opened)),
            version=int(own.value("version", SYNCER, opened)),
            revision=int(own.value("setting", SYNCER, opened)),
            state=state.name,
            since_s=(own.value("time_ns", SYNCER, opened) - own.began_ns) * 1e-9,
            answers=dict(sorted(answers.items())),
        )

    def _answer(self, answers: dict[int, str], kind: Kind, place: int) -> None:
        """Note the answer to a PULL; a fragment of another incarnation, or a second one, does not count."""
        learner = learner_of(self.events.value("peer", SYNCER, place))
        dropped = kind == Kind.FRAGMENT_DROPPED
        wanted = "arrived" if dropped and self.events.reason(SYNCER, place) == GUARD else "asked"
        if dropped and (answers.get(learner) != wanted or self.events.reason(SYNCER, place) in _NO_ANSWERS):
            return
        answers[learner] = _ANSWERS[kind]
