"""The tracks of the timeline of a running run, from its `RunHistory`. Their size depends on the window alone."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from itertools import groupby

import numpy as np

from workbench.analysis.merge_reasons import FAULT_PHRASES
from workbench.analysis.metrics.logged_series import sorted_names
from workbench.analysis.tables import Array
from workbench.dashboard.live.history import RunHistory
from workbench.dashboard.live.loss_curve import END, START, binned_means
from workbench.dashboard.live.merge_log import LiveMerge
from workbench.dashboard.live.spans import DOWN, LiveFaultSpan
from workbench.effects.findings import fault_incident
from workbench.protocol.records import SYNCER, learner_of
from workbench.views.lines import covered
from workbench.views.status import fault_name
from workbench.views.timeline.explanation import cause_lines
from workbench.views.timeline.logged import logged_lines
from workbench.views.timeline.model import (
    HEAT_MAP_FROM,
    SYNCER_LANE,
    FaultSpan,
    LearnerLane,
    MergeExplanation,
    MergeTrack,
    TimelineData,
    TrackLine,
    add_groups,
    plain,
    thinned_merges_text,
)
from workbench.views.timeline.staleness import add_staleness

MERGES_MAX = 320
"""Most merges that are drawn."""
STEPS_MAX = 1600
"""Most steps that are drawn one by one."""
LOSS_POINTS = 240
STALENESS_MARKS_MAX = 640
BUSY_CELLS = 3200
"""Most bins of all lanes together, where steps are aggregated."""
BUSY_BINS_MAX = 400
"""Most bins of one lane."""
MARKED_MERGES_MAX = 160
"""Most merges for which lanes get a mark of each contribution; there is no room for more."""
PHRASES = {**FAULT_PHRASES, DOWN: "its process ended"}

Window = tuple[float, float]


def live_tracks(
    history: RunHistory,
    window: Window,
    now_s: float,
    notes: Mapping[int, str],
    explained: int = MERGES_MAX,
    logged: str = "",
) -> TimelineData:
    """Return what the timeline draws of a running run; times are seconds from the start of training.

    Parameters
    ----------
    window
        The part that the tracks cover.
    notes
        A word beside each learner's name, such as its state, in the order of the lanes.
    explained
        Number of the newest merges in the window that get their reasons.
    logged
        Name of the logged value that is shown; by default the first.
    """
    origin_s = history.began_s or 0.0
    low_s = window[0] + origin_s
    high_s = window[1] + origin_s
    merges = [merge for merge in history.merges.since(low_s, before=1) if merge.time_s <= high_s]
    groups = _groups(merges)
    drawn = [min(group, key=lambda merge: len(merge.learners)) for group in groups]
    track = _merge_track(drawn, origin_s, explained)
    thinned = ""
    if len(drawn) < len(merges):
        thinned = thinned_merges_text(len(drawn), len(merges))
        add_groups(
            track,
            starts=np.cumsum([0, *map(len, groups[:-1])]),
            time_s=[merge.time_s - origin_s for merge in merges],
            count=[len(merge.learners) for merge in merges],
            missing=[len(merge.absences) for merge in merges],
            staleness=[max(merge.staleness, default=math.nan) for merge in merges],
        )
    validation = np.array(history.validation.points, float).reshape(-1, 2)
    validation = validation[max(int(np.searchsorted(validation[:, 0], low_s)) - 1, 0) :]
    losses = binned_means(*history.steps.losses(low_s, high_s), _bin_width_s(window, LOSS_POINTS))
    lanes = _lanes(history, drawn, (low_s, high_s), notes)
    work = history.staleness.collect_work(merges, (low_s, high_s), origin_s)
    merges_s = np.array([merge.time_s - origin_s for merge in merges])
    add_staleness(lanes, work, merges_s, history.staleness.fragments, STALENESS_MARKS_MAX)
    return {
        **outline(history, now_s),
        "window": window,
        "learners": sorted(history.merges.members.union(notes)),
        "loss": _line(*losses, origin_s),
        "validation": _line(validation[:, 0], validation[:, 1], origin_s),
        "logged": logged_lines(
            sorted_names(history.logged.points), lambda name: history.logged.series(name, origin_s), window, logged
        ),
        "merges": track,
        "lanes": lanes,
        "thinned": thinned,
    }


def outline(history: RunHistory, now_s: float) -> TimelineData:
    """Return what covers the whole run: its span, the overview, faults and changes; without lanes."""
    origin_s = history.began_s or 0.0
    return {
        "span": (0.0, now_s),
        "learners": [],
        "lanes": [],
        "overview": _line(*history.overview.line(), origin_s),
        "faults": [_fault(span, origin_s) for span in history.faults.spans],
        "changes": [{**change, "t": round(change["t"] - origin_s, 4)} for change in history.changes],
    }


def _line(times_s: Array, values: Array, origin_s: float) -> TrackLine:
    return {"t": plain(times_s - origin_s, 3), "y": plain(values)}


def _bin_width_s(window: Window, bins_max: int) -> float:
    """Return a power of two, so that bins stay where they are while the window moves or grows."""
    return float(2.0 ** math.ceil(math.log2(max(window[1] - window[0], 1e-3) / bins_max)))


def _groups(merges: Sequence[LiveMerge]) -> list[list[LiveMerge]]:
    """Return at most `MERGES_MAX` groups of neighbours, which stay as the window moves; the newest merge is alone."""
    if len(merges) <= MERGES_MAX:
        return [[merge] for merge in merges]
    size = 2 ** math.ceil(math.log2(len(merges) / (MERGES_MAX - 2)))
    groups = groupby(merges[:-1], lambda merge: merge.row // size)
    return [*(list(group) for _, group in groups), [merges[-1]]]


def _merge_track(merges: Sequence[LiveMerge], origin_s: float, explained: int) -> MergeTrack:
    first_explained = len(merges) - explained
    return {
        "number": [merge.row for merge in merges],
        "t": [round(merge.time_s - origin_s, 6) for merge in merges],
        "quorum": [round(merge.quorum_s - origin_s, 3) for merge in merges],
        "grace_end": [round(merge.quorum_s + merge.grace_s - origin_s, 3) for merge in merges],
        "count": [len(merge.learners) for merge in merges],
        "staleness": [max(merge.staleness, default=None) for merge in merges],
        "missing": [[absence.learner for absence in merge.absences] for merge in merges],
        "why": [explanation(merge, origin_s) if at >= first_explained else None for at, merge in enumerate(merges)],
    }


def explanation(merge: LiveMerge, origin_s: float) -> MergeExplanation:
    """Return a sentence for each cause of an absence, faults first."""
    causes = {
        absence.learner: " and ".join(_cause(span, origin_s) for span in absence.faults[-2:]) or absence.reason
        for absence in sorted(merge.absences, key=lambda absence: not absence.faults)
    }
    return {"lines": cause_lines(causes)}


def _cause(span: LiveFaultSpan, origin_s: float) -> str:
    phrase = PHRASES.get(span.kind, f"the fault {span.kind} was injected")
    time_s = span.start_s - origin_s
    return f"{phrase} at {time_s:.1f} s" if time_s >= 0 else f"{phrase} before training began"


def _fault(span: LiveFaultSpan, origin_s: float) -> FaultSpan:
    learner = SYNCER_LANE if span.process == SYNCER else learner_of(span.process)
    start, end, back = plain(np.array([span.start_s, span.end_s, span.back_s]) - origin_s)
    name = fault_name(span.kind, span.process)
    is_askable = span.kind != DOWN or span.process != SYNCER
    incident = fault_incident(span.kind, span.process, round(span.start_s * 1e9)) if is_askable else ""
    return {
        "learner": learner,
        "name": name,
        "key": f"{span.kind}:{learner}",
        "start": start,
        "end": end,
        "back": back,
        "incident": incident,
    }


def _lanes(
    history: RunHistory, merges: Sequence[LiveMerge], window: Window, notes: Mapping[int, str]
) -> list[LearnerLane]:
    """Return the lanes of a window on the run's clock."""
    origin_s = history.began_s or 0.0
    steps = {learner: history.steps.of(learner, window[0]) for learner in notes}
    steps = {learner: rows[rows[:, START] <= window[1]] for learner, rows in steps.items()}
    is_heat_map = len(notes) >= HEAT_MAP_FROM
    is_binned = is_heat_map or sum(map(len, steps.values())) > STEPS_MAX
    lanes: list[LearnerLane] = []
    for learner, note in notes.items():
        lane: LearnerLane = {"learner": learner, "note": note}
        if is_binned:
            lane["busy"] = plain(_busy(steps[learner], window, min(BUSY_CELLS // len(notes), BUSY_BINS_MAX)), 1)
        else:
            lane["start"], lane["end"] = (plain(steps[learner][:, column] - origin_s, 3) for column in (START, END))
        if not is_heat_map and len(merges) <= MARKED_MERGES_MAX:
            _mark_contributions(lane, history, merges, window)
        lanes.append(lane)
    return lanes


def _busy(steps: Array, window: Window, bins: int) -> Array:
    """Return the share of time in steps, in equal bins of the window."""
    edges_s = np.linspace(*window, max(bins, 20) + 1)
    return covered(steps[:, START], steps[:, END], edges_s)


def _mark_contributions(lane: LearnerLane, history: RunHistory, merges: Sequence[LiveMerge], window: Window) -> None:
    origin_s = history.began_s or 0.0
    learner = lane["learner"]
    own = [merge for merge in merges if learner in merge.learners]
    merged_s = np.array([merge.time_s for merge in own], float)
    captured_s = np.array([merge.captured_s[merge.learners.index(learner)] for merge in own], float)
    dropped_s = [
        at_s for at_s, sender in history.merges.dropped if sender == learner and window[0] <= at_s <= window[1]
    ]
    lane["merged"] = plain(merged_s - origin_s, 3)
    lane["sent"] = plain(np.where(np.isfinite(captured_s), captured_s, merged_s) - origin_s, 3)
    lane["dropped"] = plain(np.array(dropped_s[-MARKED_MERGES_MAX:]) - origin_s, 3)
