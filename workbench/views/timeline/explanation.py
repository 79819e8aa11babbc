"""The explanation of a merge, and the causal past and future of an event, as a timeline shows them."""

from collections.abc import Mapping, Sequence
from typing import Any

import numpy as np
import xarray as xr

from workbench.analysis.merge_reasons import describe_early_pull, why
from workbench.analysis.tables import tables_of
from workbench.config.settings_text import describe_settings
from workbench.protocol.records import FIRST_LEARNER, SYNCER, learner_of
from workbench.tape.causality.queries import index_of
from workbench.tape.causality.state_at import index_tape_states
from workbench.views import tape_text
from workbench.views.timeline.model import SYNCER_LANE, TIME_DECIMALS, AbsenceText, EventCone, MergeExplanation

LINES_MAX = 8
"""Most causes that are kept for one merge."""
NOT_CONNECTED = "not_connected"
CAUSES = tape_text.REASONS | dict.fromkeys((NOT_CONNECTED, "down", "disconnected"), "it was not connected")
DECIDING_KEYS = {
    "not_fresh": ("grace",),
    "not_ready": ("grace", "eligibility"),
    "stale": ("max_staleness",),
    "not_its_turn": ("quorum",),
}
"""The settings behind each reason for an absence that has any."""


def cause_text(reason: str, settings: Mapping[str, Any]) -> str:
    """Return why a learner is not in a merge, given the stored code ``reason`` and the settings in force.

    The settings that decided it, if there are any, follow in brackets.

    >>> cause_text("not_fresh", {"grace": "none"})
    'the round did not wait (grace = none)'
    >>> cause_text("not_fresh", {"grace": "fixed", "grace_s": 0.05})
    'the grace window closed first (grace = 50 ms)'
    """
    text = CAUSES.get(reason, tape_text.word(reason))
    deciding = {key: settings[key] for key in DECIDING_KEYS.get(reason, ()) if key in settings}
    if not deciding:
        return text

    grace = deciding.get("grace")
    if grace == "none":
        text = "the round did not wait"
    elif grace is not None:
        text = "the grace window closed first"
    if grace == "fixed":
        deciding["grace_s"] = settings["grace_s"]
    return f"{text} ({describe_settings(deciding)})"


def cause_lines(causes: Mapping[int, str]) -> list[AbsenceText]:
    """Group absent learners by their ``causes``, and return a line for each of the first `LINES_MAX` groups."""
    learners_by_cause: dict[str, list[int]] = {}
    for learner, cause in causes.items():
        learners_by_cause.setdefault(cause, []).append(learner)

    lines: list[AbsenceText] = []
    for cause, learners in learners_by_cause.items():
        learners.sort()
        subject = tape_text.labels(learners)
        if len(learners) > 1:  # a cause speaks of one learner
            subject += " (each)"
        lines.append({"learners": learners, "text": f"Without {subject}: {cause}."})
    return lines[:LINES_MAX]


def early_pull_lines(learners: Sequence[int]) -> list[AbsenceText]:
    """Return the line about contributors that the syncer asked ahead of the round, as it does slow or far ones.

    The list is empty if there are none.
    """
    if not learners:
        return []
    return [{"learners": list(learners), "text": describe_early_pull(learners)}]


def explain_merge(tape: xr.DataTree, merge: int, first: int = -1, with_cone: bool = True) -> MergeExplanation:
    """Say why each absent learner is not in a merge, and which weight each contribution has.

    Parameters
    ----------
    tape : xarray.DataTree
    merge : int
        A row of /merges.
    first : int
        A learner whose reason comes first, so that it is never left out; -1 for none. Faults come next.
    with_cone : bool
        Whether to add the merge's causal past and future, which take most of the time.
    """
    reasons = why(tape, merge)
    # An absence has a ``reason``, which is a code, and a ``cause`` in words only if a fault or an outage explains it.
    absent = sorted(reasons.missed, key=lambda missed: (missed.learner != first, not missed.cause))

    # The reasons quote the settings that were in force when the first absence was decided.
    deciding_events = [missed.decided for missed in absent if missed.reason in DECIDING_KEYS and not missed.cause]
    settings = {}
    if deciding_events:
        versioned_settings = index_tape_states(tape).settings(min(deciding_events))
        if versioned_settings:  # None if the tape holds no configuration
            settings = versioned_settings.in_force()
    causes = {missed.learner: missed.cause or cause_text(missed.reason, settings) for missed in absent}

    explanation: MergeExplanation = {
        "lines": cause_lines(causes) + early_pull_lines(reasons.pulled_early),
        # The logs of another trainer give no weights.
        "taken": [(row.learner, round(row.weight, 3), row.steps) for row in reasons.taken if np.isfinite(row.weight)],
    }
    if with_cone:
        explanation["cone"] = build_cone(tape, reasons.event)
    reported = [(row.learner, row.rule_weight, row.steps) for row in reasons.taken if row.rule_weight is not None]
    add_rule_weights(explanation, reported, reasons.is_rule_silent)
    return explanation


def add_rule_weights(
    explanation: MergeExplanation, reported: Sequence[tuple[int, float, int]], is_rule_silent: bool
) -> None:
    """Make an explanation show the weights that the merge rule has reported, or say that it reported none.

    Parameters
    ----------
    explanation : MergeExplanation
        It is changed in place.
    reported : sequence of tuple
        The learner, the weight and the local steps of each contribution; empty without a report.
    is_rule_silent : bool
        Whether the rule may have used other weights than the syncer's, without reporting them.
    """
    if reported:
        explanation["rule"] = "reported"
        # Rounded to digits, not decimals, so that only a learner that was left out has 0.
        explanation["taken"] = [(learner, float(f"{weight:.3g}"), steps) for learner, weight, steps in reported]
    elif is_rule_silent:
        explanation["rule"] = "silent"


def build_cone(tape: xr.DataTree, event: int, depth: int = 0) -> EventCone:
    """Return how far the causal past and future of an event reach in each lane.

    Parameters
    ----------
    tape : xarray.DataTree
    event : int
        Its number on the tape.
    depth : int
        Length of the chains of causes and effects that get arrows. With 0 there are none.
    """
    index = index_of(tape)
    tables = tables_of(tape)
    past_counts = index.past(event)  # by process, how many of its events lie in the past
    future_starts = index.future(event)  # by process, the place of its first event in the future

    def to_seconds(time_ns: int) -> float:
        return round(float(tables.since_began(time_ns)), TIME_DECIMALS)

    cone: EventCone = {"reach": []}
    for process in np.flatnonzero(index.lengths).tolist():
        lane = _find_lane(process)
        if lane is None:
            continue
        events = index.events.of_process(process)
        past_count = int(past_counts[process])
        past_until_s = None
        if past_count > 0:
            past_until_s = to_seconds(events.until_ns(past_count - 1))
        future_start = int(future_starts[process])
        future_from_s = None
        if future_start < len(events):
            future_from_s = to_seconds(events.until_ns(future_start))
        cone["reach"].append((lane, past_until_s, future_from_s))

    if depth > 0:
        cone["arrows"] = []
        for arrow in tape.wb.arrows(event, depth):
            cause_lane = _find_lane(int(index.process[arrow.cause]))
            effect_lane = _find_lane(int(index.process[arrow.effect]))
            if cause_lane is not None and effect_lane is not None:
                cause_s, effect_s = map(to_seconds, tables.events["time_ns"][[arrow.cause, arrow.effect]])
                cone["arrows"].append((cause_s, cause_lane, effect_s, effect_lane))
    return cone


def _find_lane(process: int) -> int | None:
    """Return the lane of a process; the supervisor and the evaluator have none."""
    if process == SYNCER:
        return SYNCER_LANE
    if process < FIRST_LEARNER:
        return None
    return learner_of(process)
