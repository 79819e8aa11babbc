"""The tracks of the timeline of a running run, from its `RunHistory`. Their size depends on the window alone."""

import math
from collections.abc import Mapping, Sequence
from functools import lru_cache, partial

import numpy as np

from workbench.analysis.merge_reasons import FAULT_PHRASES
from workbench.analysis.metrics.logged_series import sorted_names
from workbench.dashboard.live.history import RunHistory
from workbench.dashboard.live.loss_curve import binned_means
from workbench.dashboard.live.merge_log import LiveMerge
from workbench.dashboard.live.spans import LiveFaultSpan
from workbench.utils.array_type import Array
from workbench.views.lines import measure_covered_shares
from workbench.views.timeline.builder import (
    ContributionTimes,
    LearnerSteps,
    MergeSeries,
    TrackBuilder,
    build_fault_span,
    choose_bin_width_s,
    describe_thinning,
)
from workbench.views.timeline.explanation import add_rule_weights, cause_lines, early_pull_lines
from workbench.views.timeline.logged import logged_lines
from workbench.views.timeline.model import (
    HEAT_MAP_FROM,
    TIME_DECIMALS,
    FaultSpan,
    LearnerLane,
    MergeExplanation,
    MergeTrack,
    TimelineData,
    Window,
    round_for_json,
)
from workbench.views.timeline.staleness import add_staleness

MERGES_MAX = 320
"""Most merges that are drawn."""
MARKED_MERGES_MAX = 160
"""Most merges for which lanes get a mark of each contribution; there is no room for more."""
STEPS_MAX = 1600
BUSY_CELLS = 3200
BUSY_BINS_MAX = 400
LOSS_POINTS = 240
STALENESS_MARKS_MAX = 640
FAULTS_NAMED = 2
"""Most faults that are named as the cause of one absence."""


def live_tracks(
    history: RunHistory,
    window: Window,
    now_s: float,
    notes: Mapping[int, str],
    explained: int = MERGES_MAX,
    logged: str = "",
) -> TimelineData:
    """Return what the timeline draws of a running run.

    Parameters
    ----------
    history : RunHistory
    window : tuple of float
        The part that the tracks cover [s from the start of training].
    now_s : float
        End of the run so far [s from the start of training].
    notes : mapping of int to str
        A word beside each learner's name, such as its state, in the order of the lanes.
    explained : int
        Number of the newest merges in the window that get their reasons.
    logged : str
        Name of the logged value that is drawn; by default the first.
    """
    origin_s = history.origin_s
    builder = _make_builder(origin_s)
    start_s = window[0] + origin_s  # the history is on the run's clock
    end_s = window[1] + origin_s

    # With one earlier merge, lines reach the left edge.
    merges = [merge for merge in history.merges.list_since(start_s, earlier=1) if merge.time_s <= end_s]
    series = _collect_series(merges)
    group_starts = _group_by_row(merges)
    track = builder.build_merge_track(series, group_starts, partial(_describe_merges, merges, origin_s, explained))

    drawn_rows = set(track["number"])
    drawn_merges = [merge for merge in merges if merge.row in drawn_rows]
    lanes = _build_lanes(history, drawn_merges, (start_s, end_s), notes)
    work = history.staleness.collect_work(merges, (start_s, end_s), origin_s)
    add_staleness(lanes, work, series.time_s - origin_s, history.staleness.fragments, STALENESS_MARKS_MAX)

    step_ends_s, losses = history.steps.read_losses(start_s, end_s)
    bin_width_s = choose_bin_width_s(window[1] - window[0], LOSS_POINTS)
    read_logged_series = partial(history.logged.read_series, origin_s=origin_s)
    return {
        **outline(history, now_s),
        "window": window,
        "learners": sorted(history.merges.members.union(notes)),
        "loss": builder.build_line(*binned_means(step_ends_s, losses, bin_width_s)),
        "validation": builder.build_validation_line(*history.validation.read_since(start_s)),
        "logged": logged_lines(sorted_names(history.logged.points), read_logged_series, window, logged),
        "merges": track,
        "skipped": [round(time_s - origin_s, 3) for time_s in history.skipped_s if start_s <= time_s <= end_s],
        "lanes": lanes,
        "thinned": describe_thinning(len(drawn_merges), len(merges)),
    }


def outline(history: RunHistory, now_s: float) -> TimelineData:
    """Return what covers the whole run, up to ``now_s`` of training: its span, the overview, faults and changes."""
    origin_s = history.origin_s
    return {
        "span": (0.0, now_s),
        "learners": [],
        "lanes": [],
        "overview": _make_builder(origin_s).build_line(*history.overview.read_means()),
        "faults": [_build_fault(span, origin_s) for span in history.faults.spans],
        "changes": [{**change, "t": round(change["t"] - origin_s, 4)} for change in history.changes],
    }


def _make_builder(origin_s: float) -> TrackBuilder:
    """Return a builder with less detail than a tape's, because each tab gets its tracks anew every second."""
    return TrackBuilder(
        steps_max=STEPS_MAX,
        busy_cells=BUSY_CELLS,
        busy_bins_min=20,
        busy_bins_max=BUSY_BINS_MAX,
        busy_decimals=1,
        time_decimals=3,
        merge_time_decimals=3,
        origin_s=origin_s,
    )


def _collect_series(merges: Sequence[LiveMerge]) -> MergeSeries:
    return MergeSeries(
        time_s=np.array([merge.time_s for merge in merges], float),
        learner_count=np.array([len(merge.learners) for merge in merges], int),
        missing_count=np.array([len(merge.absences) for merge in merges], int),
        staleness=np.array([merge.staleness_max for merge in merges], float),
    )


def _group_by_row(merges: Sequence[LiveMerge]) -> Array:
    """Return the index at which each of at most `MERGES_MAX` groups of neighbours starts, (group,).

    Groups start at the rows that a power of two divides, so they stay as the window moves. The newest merge is alone.
    """
    if len(merges) <= MERGES_MAX:
        return np.arange(len(merges))
    whole_groups_max = MERGES_MAX - 2  # the window's edge cuts one group, and the newest merge makes another
    group_size = 2 ** math.ceil(math.log2(len(merges) / whole_groups_max))
    groups = np.array([merge.row for merge in merges[:-1]]) // group_size
    _, group_starts = np.unique(groups, return_index=True)
    return np.append(group_starts, len(merges) - 1)


def _describe_merges(merges: Sequence[LiveMerge], origin_s: float, explained: int, indices: Array) -> MergeTrack:
    """Return the track of the merges at some indices, with the reasons of the last ``explained`` of them."""
    drawn = [merges[index] for index in indices.tolist()]
    reasons: list[MergeExplanation | None] = [None] * len(drawn)
    for index in range(max(len(drawn) - explained, 0), len(drawn)):
        reasons[index] = explain_absences(drawn[index], origin_s)
    track: MergeTrack = {
        "number": [merge.row for merge in drawn],
        "t": round_for_json([merge.time_s - origin_s for merge in drawn], TIME_DECIMALS),
        "quorum": round_for_json([merge.quorum_s - origin_s for merge in drawn], decimals=3),
        "grace_end": round_for_json([merge.quorum_s + merge.grace_s - origin_s for merge in drawn], decimals=3),
        "count": [len(merge.learners) for merge in drawn],
        "staleness": [merge.staleness_max for merge in drawn],
        "missing": [merge.absent_learners for merge in drawn],
        "why": reasons,
    }
    left_out = [merge.left_out for merge in drawn]
    if any(left_out):
        track["left_out"] = left_out
    return track


def explain_absences(merge: LiveMerge, origin_s: float) -> MergeExplanation:
    """Return a sentence for each cause of an absence, faults first. Training began at ``origin_s``."""
    faults = {}
    other_causes = {}
    for absence in merge.absences:
        if absence.faults:
            phrases = [_describe_fault(span, origin_s) for span in absence.faults[-FAULTS_NAMED:]]
            faults[absence.learner] = " and ".join(phrases)
        else:
            other_causes[absence.learner] = absence.reason
    explanation: MergeExplanation = {"lines": cause_lines(faults | other_causes) + early_pull_lines(merge.pulled_early)}
    add_rule_weights(explanation, merge.reported, merge.is_rule_silent)
    return explanation


def _describe_fault(span: LiveFaultSpan, origin_s: float) -> str:
    phrase = FAULT_PHRASES.get(span.kind, f"the fault {span.kind} was injected")
    if span.start_s < origin_s:
        return f"{phrase} before training began"
    return f"{phrase} at {span.start_s - origin_s:.1f} s"


def _build_fault(span: LiveFaultSpan, origin_s: float) -> FaultSpan:
    start_s, end_s, back_s = round_for_json(np.array([span.start_s, span.end_s, span.back_s]) - origin_s)
    injected_ns = round(span.start_s * 1e9)
    return build_fault_span(
        span.kind, span.process, injected_ns, start_s=start_s, end_s=end_s, back_s=back_s, shard=span.shard
    )


def _build_lanes(
    history: RunHistory, drawn_merges: Sequence[LiveMerge], window: Window, notes: Mapping[int, str]
) -> list[LearnerLane]:
    """Return a lane for each learner in ``notes``, over a window on the run's clock."""
    builder = _make_builder(history.origin_s)
    steps = [history.steps.read_steps(learner, window) for learner in notes]
    lanes = builder.build_lanes(steps, partial(_measure_busy_shares, window))
    has_room_for_marks = len(lanes) < HEAT_MAP_FROM and len(drawn_merges) <= MARKED_MERGES_MAX
    for lane in lanes:
        learner = lane["learner"]
        lane["note"] = notes[learner]
        if has_room_for_marks:
            builder.mark_contributions(lane, _collect_contribution_times(history, learner, drawn_merges, window))
    return lanes


def _measure_busy_shares(window: Window, steps: LearnerSteps, bins: int) -> Array:
    """Return the share of time in steps, in equal bins of a window, (bin,). The steps must not overlap."""
    return measure_covered_shares(steps.start_s, steps.end_s, _divide_window(*window, bins))


@lru_cache(maxsize=1)  # all lanes have the same bins
def _divide_window(start_s: float, end_s: float, bins: int) -> Array:
    """Return the edges of equal bins [s], (bin + 1,)."""
    return np.linspace(start_s, end_s, bins + 1)


def _collect_contribution_times(
    history: RunHistory, learner: int, merges: Sequence[LiveMerge], window: Window
) -> ContributionTimes:
    """Return a learner's contributions to some merges, and its newest drops in a window on the run's clock."""
    captured_s = []
    merged_s = []
    for merge in merges:
        if learner in merge.learners:
            captured_s.append(merge.captured_s[merge.learners.index(learner)])
            merged_s.append(merge.time_s)
    dropped_s = history.merges.list_drop_times(learner, window)
    return ContributionTimes(
        captured_s=np.array(captured_s, float),
        merged_s=np.array(merged_s, float),
        dropped_s=np.array(dropped_s[-MARKED_MERGES_MAX:], float),
    )
