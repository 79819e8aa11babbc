"""Participation (merged of all possible contributions), attendance (of the expected), and why others are missing.

See docs/analyse/metrics.md.
"""

from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import TypedDict

import numpy as np
import xarray as xr

from workbench.analysis import spans
from workbench.analysis.fault_times import injected_faults, outside_outages
from workbench.analysis.metrics.lost_work import advice_at
from workbench.analysis.presence import FOREVER, presences
from workbench.analysis.tables import Tables, TableSource, at_rows, last_before, once, or_none, tables_of, variable
from workbench.health.changes import Changes, changes_text
from workbench.protocol.merged_work import ZERO_WEIGHT
from workbench.protocol.records import FIRST_LEARNER, Kind, process_of
from workbench.protocol.syncer.starvation import REMEDIES, classify_reason, propose_remedy
from workbench.tape.slices.merged_work import find_weightless_rows
from workbench.utils.array_type import Array


@dataclass(frozen=True)
class Participation:
    """Participation by merge and learner.

    A learner is ``expected`` if it was healed, connected, not ``faulty`` (under an injected fault) and not
    ``interrupted`` (by an outage from outside that it survived) from the opening of the round to its close. At the
    merge its process was ``alive``, and it was ``reachable`` if connected (heartbeats).
    """

    included: Array
    expected: Array
    faulty: Array
    alive: Array
    reachable: Array
    interrupted: Array

    @property
    def of_possible(self) -> float:
        """Participation: contributions over merges x learners; NaN without merges."""
        return float(self.included.mean()) if self.included.size else float("nan")

    @property
    def per_learner_of_possible(self) -> Array:
        """Share of all merges that hold the learner's contribution, (learner,); NaN without merges."""
        return self.included.sum(0) / (len(self.included) or np.nan)

    @property
    def per_learner(self) -> Array:
        """Included of the expected merges, (learner,); NaN for a learner that was never expected."""
        with np.errstate(invalid="ignore"):
            return (self.included & self.expected).sum(0) / self.expected.sum(0)

    @property
    def share(self) -> float:
        """Attendance: included of the expected, over all merges and learners; NaN if none was ever expected."""
        count = int(self.expected.sum())
        return float((self.included & self.expected).sum() / count) if count else float("nan")


@once
def participation_of(tables: Tables) -> Participation:
    """Return the participation in every merge; contributions of unexpected learners do not count."""
    merges = tables.effective_merges
    there = presences(tables)
    included = np.zeros((len(merges["event"]), len(there)), bool)
    known = merges["included"][:, : len(there)]
    included[:, : known.shape[1]] = known
    opened, closed = windows(tables)
    expected, faulty, alive, reachable, interrupted = (np.zeros_like(included) for _ in range(5))
    for learner, presence in enumerate(there):
        faulty[:, learner] = spans.touches(injected_faults(tables).spans(process_of(learner)), opened, closed)
        interrupted[:, learner] = spans.touches(_find_interruptions(tables, learner), opened, closed)
        is_unharmed = ~faulty[:, learner] & ~interrupted[:, learner]
        expected[:, learner] = spans.contains(presence.expected, opened, closed) & is_unharmed
        alive[:, learner] = spans.inside(presence.alive, tables.merged_ns)
        reachable[:, learner] = spans.inside(presence.connected, tables.merged_ns)
    return Participation(included, expected, faulty, alive, reachable, interrupted)


def _find_interruptions(tables: Tables, learner: int) -> Array:
    """Return the spans in which a learner's process lived through an outage from outside, (span, 2) [ns]."""
    outages = [outage for outage in outside_outages(tables) if outage.process == process_of(learner)]
    return spans.union([(outage.start_ns, outage.ended_ns or outage.until_ns(FOREVER)) for outage in outages])


def windows(tables: Tables) -> tuple[Array, Array]:
    """Return when the round of each merge was opened and closed [ns], (merge,) each.

    It was first opened in its epoch; the time of the merge counts if that is not recorded.
    """
    merges = tables["merges"]
    merged = tables.merged_ns
    openings = tables.events_of(Kind.ROUND_OPENED)
    return (
        first_opened_ns(tables, openings, merges["epoch"], merges["round"], merged),
        np.where(merges["commit_ns"] >= 0, merges["commit_ns"], merged),
    )


def first_opened_ns(tables: Tables, openings: Array, epochs: Array, rounds: Array, unknown_ns: Array) -> Array:
    """Return when rounds were first opened in their epochs [ns]; ``unknown_ns`` where that is not recorded.

    ``openings`` are the events that opened these rounds, and may include those of others.
    """
    events = tables.events
    keys = [events[name][openings] for name in ("epoch", "round")]
    # counted from the end of the journal, the first opening is the last one
    first = last_before(keys, events.count - openings, [epochs, rounds], np.full(len(rounds), events.count + 1))
    return at_rows(events["time_ns"][openings], first, unknown_ns)


INCLUDED = "included"
UNEXPECTED_BUT_INCLUDED = "included_unexpected"
ABSENCES = ("down", "fault", "disconnected", "outage", "healing")
"""Reasons why a learner was not expected: no process; an injected fault; no connection; a hang or the start of a
silence; not healed yet."""
UNANSWERED = "unanswered"
UNKNOWN = "unknown"
type Key = tuple[int, int, int]
"""(epoch, round, learner)."""
ABSENCES_AT_ONCE = 2048


def standings(tables: Tables, masks: Participation) -> Array:
    """Return the standing of every learner at every merge as a word.

    That is ``included``; ``included_unexpected`` (a contribution of a learner that was not expected); one of `ABSENCES`
    (not expected, not included); else the reason for which an expected learner was left out: that of its dropped
    FRAGMENT (``late``, ``pull_limit``, …), of its refusal, ``unanswered`` (pulled, nothing came), that which
    GRACE_ENDED names (``not_fresh``, ``base_behind``, …), ``zero_weight``, or ``unknown`` where no record tells.
    """
    words = np.array([INCLUDED, UNEXPECTED_BUT_INCLUDED, *ABSENCES], object)
    cases = [masks.included & masks.expected, masks.included, ~masks.alive, masks.faulty, ~masks.reachable]
    cases.append(masks.interrupted)
    standing = words[np.select(cases, np.arange(len(cases), dtype=np.int8), len(cases))]
    without, learners = np.nonzero(masks.expected & ~masks.included)
    epochs, rounds = (tables["merges"][name][without] for name in ("epoch", "round"))
    for start in range(0, len(without), ABSENCES_AT_ONCE):
        part = slice(start, start + ABSENCES_AT_ONCE)
        reasons = _reasons(tables, np.unique(rounds[part]))
        keys = zip(epochs[part].tolist(), rounds[part].tolist(), learners[part].tolist(), strict=True)
        standing[without[part], learners[part]] = [reasons.get(key, UNKNOWN) for key in keys]

    weightless = find_weightless_rows(tables.sliced, np.unique(without))
    merge, learner = (tables.sliced["contributions"][name][weightless] for name in ("merge", "learner"))
    is_expected = masks.expected[merge, learner]
    standing[merge[is_expected], learner[is_expected]] = ZERO_WEIGHT
    return standing


def _reasons(tables: Tables, rounds: Array) -> dict[Key, str]:
    """Return why learners are in no merge of some rounds.

    An answer outweighs a pull without one, and that outweighs what GRACE_ENDED names.
    """
    events = tables.events
    details = tables.details.read(events.of_rounds(Kind.GRACE_ENDED, rounds))
    columns = (events[name][np.fromiter(details, np.int64)].tolist() for name in ("epoch", "round"))
    named = {
        (epoch, round_, int(learner)): str(why)
        for epoch, round_, detail in zip(*columns, details.values(), strict=True)
        for learner, why in (detail.get("left_out") or {}).items()
    }
    kinds = (Kind.PULL_SENT, Kind.REFUSAL_ARRIVED, Kind.FRAGMENT_DROPPED)
    pulled, refused, dropped = (_words(tables, kind, rounds) for kind in kinds)
    buffered = dict.fromkeys(_words(tables, Kind.FRAGMENT_BUFFERED, rounds), "late")
    waiting = {key: why for key, why in named.items() if why == "not_its_turn"}  # these are always pulled
    return named | dict.fromkeys(pulled, UNANSWERED) | buffered | refused | dropped | waiting


def _words(tables: Tables, kind: Kind, rounds: Array) -> dict[Key, str]:
    """Return the reason of the last record of a kind for each learner and each of some rounds."""
    events = tables.events
    at = tables.events.of_rounds(kind, rounds)
    at = at[events["reason"][at] != "duplicate"]
    epoch = events["epoch"][at]
    round_ = events["round"][at]
    learner = events["peer"][at] - FIRST_LEARNER
    keys = zip(epoch.tolist(), round_.tolist(), learner.tolist(), strict=True)
    return dict(zip(keys, events["reason"][at].tolist(), strict=True))


def counts(standing: Array) -> list[dict[str, int]]:
    """Return the number of each learner's standings, by learner; they add up to the number of merges."""
    return [dict(Counter(standing[:, learner].tolist()).most_common()) for learner in range(standing.shape[1])]


def participation_over_time(tables: Tables, masks: Participation, bins: int) -> tuple[Array, Array, Array]:
    """Return the participation in the merges of each bin.

    These are the included of the expected by learner (learner, bin) and over all (bin,), NaN where none was expected in
    any merge; and the mean number of learners in a merge (bin,), NaN where there was none.
    """
    where = tables.bin_of(bins, tables.merged_ns)
    both, expected = (
        np.array([np.bincount(where[of_learner], minlength=bins) for of_learner in mask.T]).reshape(-1, bins)
        for mask in (masks.included & masks.expected, masks.expected)
    )
    with np.errstate(invalid="ignore"):
        return (
            both / expected,
            both.sum(0) / expected.sum(0),
            np.bincount(where, masks.included.sum(1), bins) / np.bincount(where, minlength=bins),
        )


def participation(source: TableSource) -> xr.Dataset:
    """Return which learners took part in each merge, with participation rates and counts of learners.

    Returns
    -------
    xarray.Dataset
        ``included``, ``expected`` (merge, learner); ``of_possible``, ``of_possible_per_learner`` (learner):
        participation, the contributions over merges x learners; ``attendance``, ``attendance_per_learner``
        (learner): the contributions over the expected ones;
        ``alive``, ``reachable`` and ``contributed`` (merge), the numbers of learners.
    """
    tables = tables_of(source)
    masks = participation_of(tables)
    both = ("merge", "learner")
    return xr.Dataset(
        {
            "included": variable(both, masks.included, "contribution is in the merge"),
            "expected": variable(both, masks.expected, "whether the learner is healed, connected and free of faults"),
            "of_possible": variable(
                (), masks.of_possible, "participation: merged contributions divided by (merges x learners)"
            ),
            "of_possible_per_learner": variable(
                "learner", masks.per_learner_of_possible, "participation: share of all merges that include the learner"
            ),
            "attendance": variable((), masks.share, "attendance: share of the expected contributions that were merged"),
            "attendance_per_learner": variable(
                "learner", masks.per_learner, "attendance: share of the expected contributions that were merged"
            ),
            "alive": variable("merge", masks.alive.sum(1), "learners whose process is running"),
            "reachable": variable("merge", masks.reachable.sum(1), "learners that are connected"),
            "contributed": variable("merge", masks.included.sum(1), "learners in the merge"),
        },
        coords={
            "learner": np.arange(masks.included.shape[1]),
            **{name: ("merge", tables["merges"][name]) for name in ("round", "fragment", "version")},
        },
    )


BINS = 20
"""Parts of the run for the shares over time."""


class ParticipationCounts(TypedDict):
    """The counts and shares that `report` gives both for the run and for each learner."""

    merges: int
    of_possible: float | None
    contributed: int
    attendance: float | None
    expected: int
    included: int
    left_out: dict[str, int]
    not_expected: dict[str, int]


class LearnerParticipation(ParticipationCounts):
    """The counts of one learner, and its attendance in each part of the run."""

    learner: int
    left_out_count: int
    included_unexpected: int
    not_expected_count: int
    alive: int
    reachable: int
    over_time: list[float | None]


class ParticipationOverTime(TypedDict):
    """Attendance and contributors in each part of the run between ``edges_s``."""

    edges_s: list[float]
    attendance: list[float | None]
    contributors: list[float | None]


class ParticipationSummary(ParticipationCounts):
    """The part of `report` that an overview holds."""

    possible: int
    remedies: dict[str, str]
    remedy_settings: dict[str, Changes]
    over_time: ParticipationOverTime


class ParticipationReport(ParticipationSummary):
    """The result of `report`, which explains its keys."""

    by_learner: list[LearnerParticipation]


def report(source: TableSource) -> ParticipationReport:
    """Report participation (``of_possible``) and ``attendance``, with the counts behind them.

    ``left_out`` counts the causes for which expected learners were left out, in the syncer's words, with ``remedies``
    and their settings; ``not_expected`` does so for the other learners. ``over_time`` holds None where nobody was
    expected.

    For each learner ``merges`` = ``included`` + ``left_out_count`` + ``included_unexpected`` + ``not_expected_count``;
    ``alive``, ``reachable`` and ``contributed`` are numbers of merges.
    """
    tables = tables_of(source)
    masks = participation_of(tables)
    standing = standings(tables, masks)
    standing_counts = counts(standing)
    by_time, share, contributors = participation_over_time(tables, masks, BINS)
    learners = [
        _of_learner(learner, learner_counts, masks, by_time[learner])
        for learner, learner_counts in enumerate(standing_counts)
    ]
    left_out = _sum(row["left_out"] for row in learners)
    advice = {}
    for cause in (cause for cause in left_out if cause in REMEDIES):
        most_affected = int(np.argmax([row["left_out"].get(cause, 0) for row in learners]))
        advice[cause] = advice_for(tables, standing, most_affected, cause)
    # Programs rely on these entries, so a cause without a diagnosis keeps the general proposal of earlier releases.
    config = tables.config
    proposals = {cause: settings or propose_remedy(cause, config, config.lead)[1] for cause, settings in advice.items()}
    return {
        "merges": len(masks.included),
        "of_possible": or_none(masks.of_possible),
        "possible": masks.included.size,
        "contributed": int(masks.included.sum()),
        "attendance": or_none(masks.share),
        "expected": int(masks.expected.sum()),
        "included": int((masks.included & masks.expected).sum()),
        "left_out": left_out,
        "not_expected": _sum(row["not_expected"] for row in learners),
        "remedies": {cause: changes_text(settings) for cause, settings in advice.items()},
        "remedy_settings": {cause: settings for cause, settings in proposals.items() if settings},
        "by_learner": learners,
        "over_time": {
            "edges_s": tables.since_began(tables.edges_ns(BINS)).tolist(),
            "attendance": list(map(or_none, share)),
            "contributors": list(map(or_none, contributors)),
        },
    }


def _of_learner(
    learner: int, standing_counts: Mapping[str, int], masks: Participation, attendance_over_time: Array
) -> LearnerParticipation:
    not_expected = {reason: standing_counts[reason] for reason in ABSENCES if reason in standing_counts}
    left_out = Counter[str]()
    known = (INCLUDED, UNEXPECTED_BUT_INCLUDED, *ABSENCES)
    for reason, count in standing_counts.items():
        if reason not in known:
            left_out[classify_reason(reason)] += count
    return {
        "learner": learner,
        "merges": len(masks.included),
        "of_possible": or_none(masks.per_learner_of_possible[learner]),
        "expected": int(masks.expected[:, learner].sum()),
        "included": standing_counts.get(INCLUDED, 0),
        "attendance": or_none(masks.per_learner[learner]),
        "left_out": dict(left_out.most_common()),
        "left_out_count": left_out.total(),
        "included_unexpected": standing_counts.get(UNEXPECTED_BUT_INCLUDED, 0),
        "not_expected": not_expected,
        "not_expected_count": sum(not_expected.values()),
        "alive": int(masks.alive[:, learner].sum()),
        "reachable": int(masks.reachable[:, learner].sum()),
        "contributed": int(masks.included[:, learner].sum()),
        "over_time": list(map(or_none, attendance_over_time)),
    }


def _sum(parts: Iterable[Mapping[str, int]]) -> dict[str, int]:
    return dict(sum(map(Counter, parts), Counter[str]()).most_common())


def advice_for(tables: Tables, standing: Array, learner: int, cause: str) -> Changes:
    """Return the advice for a learner at the median of the merges from which a cause kept it out.

    ``standing`` (merge, learner) is from `standings`.
    """
    words = standing[:, learner]
    merges = np.flatnonzero(np.isin(words, [word for word in set(words) if classify_reason(word) == cause]))
    return advice_at(tables, int(merges[len(merges) // 2]), learner, cause) if len(merges) else {}
