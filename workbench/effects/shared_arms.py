"""Unchanged arms that one question takes from the stored pairs of others at its fork.

An arm is taken only if training it again would give the same bits.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import compress
from pathlib import Path

import msgspec

from workbench.algorithms.digest import digest
from workbench.analysis.run_sets.records import LOSS_GROWTH_MAX
from workbench.effects.design import Design
from workbench.effects.store import FINISHED, ArmCurve, ArmMetric, ArmSpec, read_unchanged_arms
from workbench.replay.what_if.plan import WhatIfPlan
from workbench.tape.validity import DEVICES, changed_inputs
from workbench.training.devices.environment import fingerprint
from workbench.utils.environ import user_environment


def specify_unchanged_arm(plan: WhatIfPlan, design: Design) -> ArmSpec:
    """Return what decides the unchanged arms of a question on this machine, beside their inputs."""
    parent = plan.parent
    # The model of time is measured on the part of the tape that was read, and both arms need the same model.
    tape = parent.header["run_id"], parent.omitted, parent.first_input, len(parent.records), parent.ended_ns
    left_out = plan.faults.gone if plan.question.calibrates else []
    identity = tape, plan.fork_ns, plan.route, left_out, _describe_rounding()
    return ArmSpec(
        fork=f"{digest(repr(identity).encode()):016x}",
        last_merge=design.last_merge,
        to_the_end=design.to_the_end,
        eval_every=design.eval_every,
    )


def _describe_rounding() -> list[tuple[str, str]]:
    """Return what may change the last bits without outdating a pair. The two arms of a pair must agree in it."""
    host = fingerprint(device=False)
    flags = [item for item in user_environment().items() if item[0].startswith(("XLA_", "JAX_", "OPENBLAS_"))]
    return [(name, host[name]) for name in ("machine", "cpu_features", "visible_cores")] + sorted(flags)


def find_shared_arms(
    run: Path, plan: WhatIfPlan, design: Design, numbers: Iterable[int], devices: str
) -> dict[int, ArmCurve]:
    """Return the unchanged arms of those of the pairs with these ``numbers`` for which a valid one is stored."""
    spec = specify_unchanged_arm(plan, design)
    # The horizon decides whether a script is restored at the fork, and a rollback passes the same merges twice.
    may_shorten = not (plan.parent.config.script.command or plan.parent.losses or design.to_the_end)
    shared = {}
    for number in numbers:
        for stored in read_unchanged_arms(run, number, spec.fork):
            if stored.outcome != FINISHED or stored.route != plan.route or not stored.inputs:
                continue
            if stored.spec != spec and not may_shorten:
                continue
            arm = stored if stored.spec == spec else _shorten_arm(stored, design)
            if arm is not None and not changed_inputs(arm.inputs, {DEVICES: devices}):
                shared[number] = msgspec.structs.replace(arm, spec=spec, reason=plan.reason)
                break
    return shared


def _shorten_arm(arm: ArmCurve, design: Design) -> ArmCurve | None:
    """Return the beginning of a longer arm, as if it had been trained for ``design``; None if that is not known."""
    evaluated = [point.merges for point in arm.points if point.loss is not None]
    needed = {design.fork_merge, *design.merges}
    if evaluated[0] != design.fork_merge or not needed <= set(evaluated[:-1]):
        return None
    if arm.part_failures or arm.exclusions:  # an arm does not say when they came
        return None
    points = [
        point if point.merges in needed else msgspec.structs.replace(point, loss=None)
        for point in arm.points
        if point.merges <= design.last_merge
    ]
    is_needed = [merges in needed for merges in evaluated]
    logged = {
        name: ArmMetric(list(compress(metric.values, is_needed)), metric.is_validation)
        for name, metric in arm.logged.items()
    }
    may_have_diverged = (points[-1].loss or 0.0) > LOSS_GROWTH_MAX * (points[0].loss or 0.0)
    may_be_logged_later = any(metric.values[-1] is None for metric in logged.values())
    if may_have_diverged or may_be_logged_later:
        return None
    return msgspec.structs.replace(arm, points=points, logged=logged)
