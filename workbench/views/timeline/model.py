"""Data of a timeline, as plain values that JSON can hold. Times are seconds from the start of training."""

from typing import Any, Literal, NotRequired, TypedDict

import numpy as np

HEAT_MAP_FROM = 17
"""Number of learners from which lanes fold into a heat map."""
SYNCER_LANE = -1
"""Stands for the syncer where a learner is expected."""
TIME_DECIMALS = 6
"""Decimals of the times of merges, to which the cursor snaps."""

Window = tuple[float, float]
"""Start and end of a part of a run [s]."""


class TrackLine(TypedDict):
    """Values ``y`` at rising times ``t``; None is a gap."""

    t: list[float]
    y: list[float | None]


class LoggedLine(TrackLine):
    """A logged value; the line is empty if it was not asked for."""

    name: str


class AbsenceText(TypedDict):
    """One cause for which learners are not in a merge, or are in it through an early pull, as a sentence."""

    learners: list[int]
    text: str


class EventCone(TypedDict):
    """Causal past and future of an event.

    Attributes
    ----------
    reach
        For each lane: its learner, the time of its last event in the past, and the time of its first in the future.
        A time is None if there is no such event.
    arrows
        For each direct cause: its time and learner, and the time and learner of its effect.
    """

    reach: list[tuple[int, float | None, float | None]]
    arrows: NotRequired[list[tuple[float, int, float, int]]]


class MergeExplanation(TypedDict):
    """The reasons that a merge holds what it holds.

    Attributes
    ----------
    lines
        One for each cause, faults first.
    taken
        Learner, its weight (0 to 1) and its local steps, for each contribution.
    rule
        ``reported`` if those weights are the merge rule's own; ``silent`` if it may have used others.
    """

    lines: list[AbsenceText]
    rule: NotRequired[Literal["reported", "silent"]]
    taken: NotRequired[list[tuple[int, float, int]]]
    cone: NotRequired[EventCone]


class MergeTrack(TypedDict):
    """Merges in order of time, a list entry for each.

    Attributes
    ----------
    number
        Its row of /merges, as `tape.wb.why` takes it.
    event
        Its number on the tape.
    opened, quorum, grace_end
        When its round was opened, and when its grace window began and ended.
    count, missing
        How many learners are in it, and which are not.
    left_out
        Those in it to which the merge rule reported a weight of 0; absent if no merge has any.
    staleness
        The highest of its contributions [versions].
    staleness_max, count_mean, missing_mean
        Only if merges are thinned: aggregates over the group of neighbours for which each merge stands.
    group_t
        The time of the first of those neighbours.
    """

    number: list[int]
    t: list[float]
    count: list[int]
    event: NotRequired[list[int]]
    opened: NotRequired[list[float]]
    quorum: NotRequired[list[float | None]]
    grace_end: NotRequired[list[float | None]]
    missing: NotRequired[list[list[int]]]
    left_out: NotRequired[list[list[int]]]
    staleness: NotRequired[list[float | None]]
    staleness_max: NotRequired[list[float | None]]
    count_mean: NotRequired[list[float]]
    missing_mean: NotRequired[list[float]]
    group_t: NotRequired[list[float]]
    why: NotRequired[list[MergeExplanation | None]]


class MergeFacts(TypedDict):
    """One merge, with the keys of `MergeTrack`."""

    number: int
    t: float
    count: int
    missing: list[int]
    left_out: NotRequired[list[int]]


class StalenessMarks(TrackLine):
    """Staleness of contributions [versions]. If they are thinned, each value is the mean of ``count`` of them."""

    count: NotRequired[list[int]]


class LaneStaleness(TypedDict):
    """Staleness of a learner's contributions, at the times at which they were merged or dropped.

    Attributes
    ----------
    absent_since
        Time from which none of its work arrives in the window; None if it still does at the end.
    """

    merged: StalenessMarks
    dropped: StalenessMarks
    absent_since: float | None


class LearnerLane(TypedDict):
    """The steps and contributions of a learner.

    Attributes
    ----------
    start, end
        Its steps.
    busy
        In place of steps that are too many: the share of time in steps, in equal bins of the window.
    sent, merged
        Capture and merge of its merged contributions.
    dropped
        Arrival of contributions that were not merged.
    note
        A word beside its name, such as its state.
    """

    learner: int
    start: NotRequired[list[float]]
    end: NotRequired[list[float]]
    busy: NotRequired[list[float]]
    sent: NotRequired[list[float]]
    merged: NotRequired[list[float]]
    dropped: NotRequired[list[float]]
    staleness: NotRequired[LaneStaleness]
    note: NotRequired[str]


class FaultSpan(TypedDict):
    """A fault: it acts from ``start`` to ``end``, and its target is ``back`` in merges later; None: not yet.

    Attributes
    ----------
    key
        Its name in a what-if, as ``kill:1``.
    event
        Its injection on the tape.
    incident
        The identifier of this one fault, with which "What if not?" asks for its effect.
    outcome
        The merges that its target missed and the phases of its recovery, in words.
    """

    learner: int
    name: str
    key: str
    start: float
    end: float | None
    back: float | None
    event: NotRequired[int]
    incident: NotRequired[str]
    outcome: NotRequired[str]


class SettingChange(TypedDict):
    """A live change of settings, named as ``merge = mean``; one that the syncer made itself has no ``incident``."""

    t: float
    name: str
    incident: NotRequired[str]
    outcome: NotRequired[str]


class EffectTrack(TypedDict):
    """The cost of a fault or a change; most fields are those of a `workbench.effects.findings.EffectFinding`.

    Attributes
    ----------
    t
        Where a proposed change acts, as long as it has no band.
    remarks
        A few words each that stay beside the ``summary``, also in a collapsed row.
    table_html
        Its table and forest plot, from `workbench.views.result.table_html`; never read from a run's files.
    again
        Label of the button that would improve the answer; "" if nothing would.
    is_open, status
        Whether a server is computing it, and how far that is or why it stopped.
    """

    incident: str
    name: NotRequired[str]
    t: NotRequired[float]
    sentence: NotRequired[str]
    summary: NotRequired[str]
    remarks: NotRequired[list[str]]
    is_whole: NotRequired[bool]
    while_it_lasted: NotRequired[bool]
    is_outdated: NotRequired[bool]
    interim: NotRequired[str]
    table_html: NotRequired[str]
    notes: NotRequired[list[str]]
    basis: NotRequired[str]
    level: NotRequired[float]
    caveats: NotRequired[list[str]]
    pairs: NotRequired[int]
    horizon: NotRequired[int]
    band: NotRequired[dict[str, list[Any]]]
    again: NotRequired[str]
    is_open: NotRequired[bool]
    status: NotRequired[str]


class TimelineData(TypedDict):
    """All that a timeline draws.

    Attributes
    ----------
    span
        The whole run, which ``overview`` (training loss), ``faults``, ``changes`` and ``effects`` cover. Of very many
        faults, a tape gives only those in the window.
    window
        The part that the other tracks cover.
    loss, validation
        Training and validation loss.
    logged
        Each value that the run logged, in the order of the menu.
    skipped
        Times of skipped merges in the window; of very many, only some.
    merged_shares
        By learner, the share of its tokens that were merged in the whole run; None before its first step.
    left_out_shares
        By learner, the part of that share which the merge rule left out; absent if it left out nothing.
    thinned
        How the window was thinned; "" if it is complete.
    why_unexplained
        Why this tape cannot explain merges; "" if it can.
    """

    span: tuple[float, float]
    learners: list[int]
    lanes: list[LearnerLane]
    window: NotRequired[tuple[float, float]]
    overview: NotRequired[TrackLine]
    loss: NotRequired[TrackLine]
    validation: NotRequired[TrackLine]
    logged: NotRequired[list[LoggedLine]]
    merges: NotRequired[MergeTrack]
    skipped: NotRequired[list[float]]
    faults: NotRequired[list[FaultSpan]]
    changes: NotRequired[list[SettingChange]]
    effects: NotRequired[list[EffectTrack]]
    merged_shares: NotRequired[list[float | None]]
    left_out_shares: NotRequired[list[float | None]]
    thinned: NotRequired[str]
    why_unexplained: NotRequired[str]


class WhatIfLine(TypedDict):
    """A what-if, drawn as a second line.

    Attributes
    ----------
    count
        The number of learners in each of its merges.
    """

    name: str
    verdict: str
    caveats: list[str]
    loss: NotRequired[TrackLine]
    validation: NotRequired[TrackLine]
    count: NotRequired[TrackLine]


def round_for_json(values: Any, decimals: int = 4) -> list[Any]:
    """Return numbers as a rounded list, with None for those that are not finite.

    >>> round_for_json([0.123456, float("nan"), float("inf")], 2)
    [0.12, None, None]
    """
    numbers = np.asarray(values, float)
    rounded = numbers.round(decimals)
    is_finite = np.isfinite(numbers)
    if not is_finite.all():
        rounded = np.where(is_finite, rounded, None)  # type: ignore[call-overload]
    return [*rounded.tolist()]
