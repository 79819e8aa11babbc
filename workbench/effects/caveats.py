"""Checks of an effect's arms against each other and against the recording."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

import numpy as np

from workbench.config.combinations import ALWAYS
from workbench.effects.store import FINISHED, UNCHANGED, ArmCurve, Pair
from workbench.protocol.records import Kind
from workbench.replay.what_if.assumptions import assumptions
from workbench.replay.what_if.measured import MeasuredRun
from workbench.replay.what_if.plan import SIMULATE, Plan
from workbench.utils.caveat import Caveat

LOSS_GAP_MAX = 0.1
"""Share of the recorded loss by which all unchanged arms may miss it, beyond their own spread."""


def caveats_of(plan: Plan, measured: MeasuredRun, pairs: Mapping[int, Pair]) -> Iterator[Caveat]:
    """Yield what the arms assume, and what is doubtful about them."""
    parent, config = plan.parent, plan.changes.config
    arms = [arm for pair in pairs.values() for arm in pair.values()]
    controls = [pair[UNCHANGED] for pair in pairs.values() if pair[UNCHANGED].outcome == FINISHED]
    fork_s = max(0, plan.fork_ns - parent.began_ns) / 1e9
    time_s = fork_s + max((arm.points[-1].time_s for arm in arms if arm.points), default=0.0)
    if plan.is_changed:
        yield from assumptions(measured, parent.config, plan.changes, plan.faults, time_s)
    if plan.fork_ns and (reasons := [arm.reason for arm in arms if arm.route == SIMULATE]):
        yield Caveat("simulated_past", f"the arms fork from a simulated past, not the recorded one: {reasons[0]}")
    if config.period * parent.config.fragments != parent.config.period * config.fragments:
        yield Caveat(
            "other_merges",
            "the arms make other numbers of steps for each merge; compare their curves at equal tokens or equal time",
        )
    if len(controls) > 1 and len({arm.points[-1].loss for arm in controls}) == 1:
        yield Caveat(
            "same_data",
            "all pairs came out the same, so they are one sample: the batches ignore the seed, or the horizon ends "
            "before new ones are merged",
        )
    if controls:
        yield from _against_the_recording(plan, controls)


def _against_the_recording(plan: Plan, controls: list[ArmCurve]) -> Iterator[Caveat]:
    """Yield a caveat if the unchanged arms are no samples of the recorded run, at the last merge that all evaluated."""
    recorded = {record.steps: record.value for record in plan.parent.records if record.kind == Kind.EVALUATED}
    curves = [{point.merges: point.loss for point in arm.points[1:] if point.loss is not None} for arm in controls]
    if plan.parent.config.trigger != ALWAYS or not (shared := set(recorded).intersection(*curves)):
        return
    merges = max(shared)
    losses = np.array([curve[merges] for curve in curves])
    if abs(losses - recorded[merges]).min() > LOSS_GAP_MAX * abs(recorded[merges]) + np.ptp(losses):
        yield Caveat(
            "unlike_recording",
            f"after {merges:,} merges the unchanged arms have a loss of {losses.mean():.3g}, but the run had "
            f"{recorded[merges]:.3g}; does the seed choose the task, and not only the batches?",
        )
