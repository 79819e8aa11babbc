"""Checks of an effect's arms against each other and against the recording."""

from collections import Counter
from collections.abc import Iterator, Mapping

import numpy as np

from workbench.analysis.metrics.exclusions import make_guard_caveat
from workbench.config.capabilities import makes_batches
from workbench.config.combinations import ALWAYS
from workbench.effects.codes import AT_END_OF_SUBJECT
from workbench.effects.design import Design, changes_steps_per_merge, find_fork_s
from workbench.effects.incidents import changes_settings
from workbench.effects.spans import list_shared_interventions_ns
from workbench.effects.store import CHANGED, FINISHED, UNCHANGED, ArmCurve, Pair, list_arms
from workbench.health.failure_text import describe_skipped_merges
from workbench.protocol.divergence import FAILED
from workbench.protocol.records import Kind
from workbench.protocol.syncer.budget import REACHED
from workbench.replay.what_if.assumptions import find_policy_caveats, find_rules_caveats, list_assumptions
from workbench.replay.what_if.incidents.live_changes import read_live_changes
from workbench.replay.what_if.parent import ParentRun
from workbench.replay.what_if.plan import SIMULATE, WhatIfPlan
from workbench.replay.what_if.side_effects import side_effect_caveats
from workbench.replay.what_if.timing.measured import MeasuredRun
from workbench.reporting.caveat import Caveat
from workbench.utils.formatting import plural

TOKENS_GAP_MAX = 0.1
"""Share by which the arms' tokens may differ without a caveat; short arms differ by single steps."""
LOSS_GAP_MAX = 0.1
"""Share of the recorded loss by which all unchanged arms may miss it, beyond their own spread."""


def find_caveats(
    plan: WhatIfPlan, design: Design, measured: MeasuredRun, pairs: Mapping[int, Pair]
) -> Iterator[Caveat]:
    """Yield what the arms assume, and what is doubtful about them, in the order in which it is printed.

    Parameters
    ----------
    plan, design : WhatIfPlan, Design
        The question.
    measured : MeasuredRun
        The model of time with which the arms were simulated.
    pairs : mapping of int to Pair
        The trained pairs, which may be none.
    """
    arms = list_arms(pairs.values())
    unchanged_arms = [pair[UNCHANGED] for pair in pairs.values() if pair[UNCHANGED].outcome == FINISHED]
    longest_arm_s = max((arm.points[-1].time_s for arm in arms if arm.points), default=0.0)
    arms_end_s = find_fork_s(plan) + longest_arm_s

    if design.while_it_lasted:
        yield from _check_later_interventions(plan, design)
    if plan.is_changed:
        if pairs:
            yield from _check_horizon(plan, design)
        yield from list_assumptions(measured, plan.parent, plan.changes, plan.incidents, arms_end_s)
        yield from find_policy_caveats(plan)
        yield from side_effect_caveats(plan)

    if all(arm.route == SIMULATE for arm in arms):  # an earlier release may have stored others, under the run's rules
        yield from find_rules_caveats(plan.parent)
    yield from _check_start_params(pairs)
    yield from _check_way_to_fork(plan, arms)
    yield from _check_parts_and_guards(arms)
    yield from _check_equal_work(plan, pairs)
    yield from _check_fresh_data(plan.parent, unchanged_arms)

    if arms:
        arms_end_ns = _convert_to_tape_ns(plan, arms_end_s)
        yield from _check_devices(arms)
        yield from _check_overridden_settings(plan, arms_end_ns)
        yield from _check_unreached_incidents(plan, arms_end_ns)
        yield from _check_failed_run(plan.parent)
    if unchanged_arms:
        yield from _check_against_recording(plan.parent, unchanged_arms)


def _check_later_interventions(plan: WhatIfPlan, design: Design) -> Iterator[Caveat]:
    """Yield a caveat if other faults or live changes fall between the fork and the last merge of the arms."""
    end_ns = plan.parent.began_ns + design.last_merge_s * 1e9
    count = sum(plan.fork_ns < time_ns < end_ns for time_ns in list_shared_interventions_ns(plan))
    if count:
        yield Caveat("later_intervention", f"the mean also covers {plural(count, 'later intervention')} in both arms")


def _check_horizon(plan: WhatIfPlan, design: Design) -> Iterator[Caveat]:
    """Yield a caveat unless the arms reach the planned end of the run, or cover just the time that faults lasted."""
    if design.to_the_end:
        return
    run_has_finished = _find_end_reason(plan.parent) in REACHED
    if design.while_it_lasted and run_has_finished and design.reaches_end_of_tape:
        return
    if design.ends_at == AT_END_OF_SUBJECT and not changes_settings(plan):
        return
    yield Caveat("short_horizon", "the effect may fade or reverse later: the pairs stop before the run's end")


def _check_start_params(pairs: Mapping[int, Pair]) -> Iterator[Caveat]:
    """Yield a caveat if the two arms of some pairs began with different params."""
    # In the run's own environment an arm stops unless it has the tape's params, so this needs another one.
    unequal_pairs = sum(pair[CHANGED].start_digest != pair[UNCHANGED].start_digest for pair in pairs.values())
    if unequal_pairs:
        yield Caveat(
            "unequal_fork",
            f"in {unequal_pairs} of the {len(pairs)} pairs the two arms did not start from equal weights, so their "
            "difference is not due to the change alone",
        )


def _check_way_to_fork(plan: WhatIfPlan, arms: list[ArmCurve]) -> Iterator[Caveat]:
    """Yield a caveat if arms had to simulate the run's past, and one if a script could not be restored at the fork."""
    has_past = bool(plan.fork_ns)
    reasons = [arm.reason for arm in arms if arm.route == SIMULATE]
    if has_past and reasons:
        yield Caveat("simulated_past", f"the pairs start from a simulated state, not the recorded one: {reasons[0]}")

    restore_failures = [arm.unrestored for arm in arms if arm.unrestored]
    if restore_failures:
        yield Caveat(
            "from_the_start",
            "each arm was trained from the start of the run, which gives the right answer but takes longer: "
            f"{restore_failures[0]}",
        )


def _check_parts_and_guards(arms: list[ArmCurve]) -> Iterator[Caveat]:
    """Yield a caveat each if merges were skipped in some arms, if a part failed, and if guards excluded learners."""
    skips_by_arm = [Counter(arm.skipped_merges) for arm in arms if arm.skipped_merges]
    if skips_by_arm:
        skips = describe_skipped_merges(sum(skips_by_arm, Counter[str]()))
        yield Caveat("merges_skipped", f"{skips} in {len(skips_by_arm)} of the {len(arms)} arms")

    arms_with_failures = sum(arm.part_failures > 0 for arm in arms)
    if arms_with_failures:
        yield Caveat(
            "part_failed",
            f"a merge rule or another part failed in {arms_with_failures} of the {len(arms)} arms, which can skip "
            "rounds or contributions",
        )

    arms_with_exclusions = sum(bool(arm.exclusions) for arm in arms)
    if arms_with_exclusions:
        exclusions = [exclusion for arm in arms for exclusion in arm.exclusions]
        yield make_guard_caveat(f"{arms_with_exclusions} of the {len(arms)} arms", exclusions)


def _check_equal_work(plan: WhatIfPlan, pairs: Mapping[int, Pair]) -> Iterator[Caveat]:
    """Yield a caveat if equal merges do not mean equal work: by design, or by the tokens of the finished pairs."""
    if changes_steps_per_merge(plan):
        yield Caveat(
            "other_merges",
            "the two runs of a pair take different numbers of steps per merge; compare their curves at equal "
            "tokens or equal time",
        )
        return
    if not plan.changes.values:  # the tokens that an incident takes are part of its cost
        return

    finished_pairs = [pair for pair in pairs.values() if pair[CHANGED].outcome == pair[UNCHANGED].outcome == FINISHED]
    changed_tokens = sum(pair[CHANGED].points[-1].tokens for pair in finished_pairs)
    unchanged_tokens = sum(pair[UNCHANGED].points[-1].tokens for pair in finished_pairs)
    if not unchanged_tokens:
        return
    tokens_ratio = changed_tokens / unchanged_tokens
    if abs(tokens_ratio - 1) > TOKENS_GAP_MAX:
        yield Caveat(
            "unequal_tokens",
            f"with the change, training takes {tokens_ratio:.2f} times the tokens after the fork; "
            "loss_difference_at_equal_tokens corrects for that",
        )


def _check_fresh_data(parent: ParentRun, unchanged_arms: list[ArmCurve]) -> Iterator[Caveat]:
    """Yield a caveat if the pairs seem to have the same batches, so that they are no independent samples."""
    final_losses = {arm.points[-1].loss for arm in unchanged_arms}
    if len(unchanged_arms) > 1 and len(final_losses) == 1:
        yield Caveat(
            "same_data",
            "all pairs are identical, so they count as one sample: the batches ignore the seed, or the horizon ends "
            "before new batches are merged",
        )
        return

    # The built-in loader follows the seed, although it has few batches to choose from at the end of an epoch.
    if not makes_batches(parent.config) and _repeats_batches(unchanged_arms):
        yield Caveat("same_data", "the batches ignore the seed, so the interval omits data-order noise")


def _repeats_batches(unchanged_arms: list[ArmCurve]) -> bool:
    """Return whether most learners have the same loss in several pairs, at a step whose batch should differ.

    Each arm is from a different pair. The loss is the training loss of one step soon after the fork.

    Equal batches do not give equal losses in all pairs, since a fold may come before that step in some of them. So it
    is enough that a learner's n losses take at most ceil(n / 2) values.
    """
    learners = {learner for arm in unchanged_arms for learner in arm.fresh_losses}
    repeating_learners = 0
    for learner in learners:
        losses = [arm.fresh_losses[learner] for arm in unchanged_arms if learner in arm.fresh_losses]
        distinct_max = (len(losses) + 1) // 2
        if len(losses) > 1 and len(set(losses)) <= distinct_max:
            repeating_learners += 1
    return 2 * repeating_learners > len(learners)


def _check_devices(arms: list[ArmCurve]) -> Iterator[Caveat]:
    distinct_clauses = dict.fromkeys(clause for arm in arms for clause in arm.device_differences)
    if distinct_clauses:
        yield Caveat("other_device", f"arms were not computed exactly as the run was: {'; '.join(distinct_clauses)}")


def _check_overridden_settings(plan: WhatIfPlan, arms_end_ns: int) -> Iterator[Caveat]:
    """Yield a caveat for the first live change of the run that sets a key of the question again, within the arms."""
    if plan.changes.is_twin:  # an arm with another method does not repeat the run's live changes
        return
    for change in read_live_changes(plan.parent):
        is_in_arms = change not in plan.incidents.removed_changes and plan.fork_ns <= change.time_ns < arms_end_ns
        shared_keys = change.values.keys() & plan.changes.values.keys()
        if is_in_arms and shared_keys:
            yield Caveat("changed_again", f"the setting is later overridden by the run's own {change.name.stored}")
            return


def _check_unreached_incidents(plan: WhatIfPlan, arms_end_ns: int) -> Iterator[Caveat]:
    """Yield a caveat if the arms end before a fault or live change that the question adds or leaves out."""
    times_ns = list(plan.incidents.added_ns)
    times_ns += [fault.time_ns for fault in plan.incidents.removed_faults]
    times_ns += [change.time_ns for change in plan.incidents.removed_changes]
    count = sum(time_ns > arms_end_ns for time_ns in times_ns)
    if count:
        yield Caveat(
            "after_the_horizon", f"the pairs end before {count} of the faults and changes that you asked about"
        )


def _check_failed_run(parent: ParentRun) -> Iterator[Caveat]:
    end_reason = _find_end_reason(parent)
    if end_reason in FAILED:
        yield Caveat("run_failed", f"the run {end_reason} after its last merge; the pairs end before that")


def _check_against_recording(parent: ParentRun, unchanged_arms: list[ArmCurve]) -> Iterator[Caveat]:
    """Yield a caveat if the unchanged arms are no samples of the recorded run, at the last merge that all evaluated.

    That is so if even the nearest arm misses the recorded loss by `LOSS_GAP_MAX` of it plus the range of the arms.
    """
    if parent.config.trigger != ALWAYS:  # an arm's merges include the rounds that a trigger declines
        return
    recorded_curve = {record.steps: record.value for record in parent.records if record.kind == Kind.EVALUATED}
    arm_curves = []
    for arm in unchanged_arms:
        points_after_fork = arm.points[1:]
        arm_curves.append({point.merges: point.loss for point in points_after_fork if point.loss is not None})
    shared_merges = set(recorded_curve).intersection(*arm_curves)
    if not shared_merges:
        return

    merges = max(shared_merges)
    recorded_loss = recorded_curve[merges]
    arm_losses = np.array([curve[merges] for curve in arm_curves])
    smallest_gap = abs(arm_losses - recorded_loss).min()
    if smallest_gap > LOSS_GAP_MAX * abs(recorded_loss) + np.ptp(arm_losses):
        yield Caveat(
            "unlike_recording",
            f"after {merges:,} merges the unchanged arms have a loss of {arm_losses.mean():.3g}, but the run had "
            f"{recorded_loss:.3g}; does the seed choose the task, and not only the batches?",
        )


def _convert_to_tape_ns(plan: WhatIfPlan, time_s: float) -> int:
    """Return a time of the arms [s from the start of training] on the tape's clock, plus downtime after the fork."""
    later_resumes = [resume for resume in plan.parent.resumes if resume.resumed_ns > plan.fork_ns]
    downtime_ns = sum(resume.resumed_ns - resume.lost_ns for resume in later_resumes)
    return plan.parent.began_ns + int(time_s * 1e9) + downtime_ns


def _find_end_reason(parent: ParentRun) -> str | None:
    """Return why the run last ended, even if it was resumed since; None if it never has."""
    reasons = (record.reason for record in reversed(parent.records) if record.kind == Kind.RUN_ENDED)
    return next(reasons, None)
