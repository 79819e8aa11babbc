"""Unchanged arms that one question takes from the stored pairs of others at its fork.

An arm is taken only if training it again would give the same bits.
"""

from collections.abc import Iterable
from copy import replace
from itertools import compress
from pathlib import Path

from workbench.algorithms.digest import digest
from workbench.analysis.run_sets.records import has_loss_exploded
from workbench.config.capabilities import checkpoints_all_state
from workbench.effects.design import Design
from workbench.effects.store import FINISHED, ArmCurve, ArmMetric, ArmSpec, read_unchanged_arms
from workbench.replay.what_if.plan import WhatIfPlan
from workbench.tape.validity import DEVICES, changed_inputs
from workbench.training.devices.environment import fingerprint
from workbench.utils.environ import user_environment

ROUNDING_HOST_FACTS = ("machine", "cpu_features", "visible_cores")
ROUNDING_VARIABLE_PREFIXES = ("XLA_", "JAX_", "OPENBLAS_")


def specify_unchanged_arm(plan: WhatIfPlan, design: Design) -> ArmSpec:
    """Return what decides the unchanged arms of a question on this machine, beside their inputs."""
    parent = plan.parent
    # The model of time is measured on the part of the tape that was read, and both arms need the same model.
    read_part = parent.header["run_id"], parent.omitted_events, parent.first_input, len(parent.records), parent.ended_ns
    left_out: list[str] = []
    if plan.question.calibrates:  # only then does the unchanged arm leave something out
        left_out = plan.incidents.removed_names
    identity = read_part, plan.fork_ns, plan.route, left_out, _list_rounding_causes()
    return ArmSpec(
        fork=f"{digest(repr(identity).encode()):016x}",
        last_merge=design.last_merge,
        to_the_end=design.to_the_end,
        eval_every=design.eval_every,
    )


def find_shared_arms(
    run: Path, plan: WhatIfPlan, design: Design, pair_numbers: Iterable[int], devices: str
) -> dict[int, ArmCurve]:
    """Return the stored unchanged arms that a question need not train again, by the number of their pair.

    Parameters
    ----------
    run : Path
        The run's folder.
    plan, design : WhatIfPlan, Design
        The question.
    pair_numbers : iterable of int
        The pairs that it lacks.
    devices : str
        The kind that will train the changed arms. A shared arm must have had the same.
    """
    spec = specify_unchanged_arm(plan, design)
    shared_arms = {}
    for number in pair_numbers:
        for stored_arm in read_unchanged_arms(run, number, spec.fork):
            arm = _fit_arm(stored_arm, plan, design, spec)
            if arm is not None and not changed_inputs(arm.inputs, {DEVICES: devices}):
                shared_arms[number] = replace(arm, spec=spec, reason=plan.reason)
                break
    return shared_arms


def _list_rounding_causes() -> list[tuple[str, str]]:
    """Return what may change the last bits without outdating a pair. The two arms of a pair must agree in it."""
    host = fingerprint(device=False)
    causes = [(name, host[name]) for name in ROUNDING_HOST_FACTS]
    for name, value in sorted(user_environment().items()):
        if name.startswith(ROUNDING_VARIABLE_PREFIXES):
            causes.append((name, value))
    return causes


def _fit_arm(arm: ArmCurve, plan: WhatIfPlan, design: Design, spec: ArmSpec) -> ArmCurve | None:
    """Return a stored arm of the same fork, whole or shortened, as a question with this ``spec`` needs it; or None."""
    if arm.outcome != FINISHED or arm.route != plan.route or not arm.inputs:
        return None
    if arm.points[-1].outer_steps is None:  # of an earlier release
        return None
    if arm.spec == spec:
        return arm
    # The horizon decides whether a script is restored at the fork, and a rollback passes the same merges twice.
    was_resumed = bool(plan.parent.resumes)
    if not checkpoints_all_state(plan.parent.config) or was_resumed or design.to_the_end:
        return None
    return _shorten_arm(arm, design)


def _shorten_arm(arm: ArmCurve, design: Design) -> ArmCurve | None:
    """Return the beginning of a longer arm, as if it had been trained for ``design``; None if that is not certain."""
    evaluated_merges = arm.evaluated_merges
    needed_merges = {design.fork_merge, *design.compared_merges}
    starts_at_fork = evaluated_merges[0] == design.fork_merge
    # The last evaluation may have been made after the simulation had ended, and not right after its merge.
    has_all_before_its_end = needed_merges <= set(evaluated_merges[:-1])
    if not starts_at_fork or not has_all_before_its_end:
        return None
    if arm.part_failures or arm.skipped_merges or arm.exclusions:  # they may lie after the cut
        return None

    points = []
    for point in arm.points:
        if point.merges in needed_merges:
            points.append(point)
        elif point.merges <= design.last_merge:  # the shorter arm would not have been evaluated here
            points.append(replace(point, loss=None))
    fork_loss = points[0].loss or 0.0
    last_loss = points[-1].loss or 0.0
    if has_loss_exploded(fork_loss, last_loss):  # an arm that ended here might count as diverged
        return None

    is_needed = [merges in needed_merges for merges in evaluated_merges]
    logged = {}
    for name, metric in arm.logged.items():
        values = list(compress(metric.values, is_needed))
        if values[-1] is None:  # it may have been logged only later, so that a shorter arm would lack its name
            return None
        logged[name] = ArmMetric(values=values, is_validation=metric.is_validation)
    return replace(arm, points=points, logged=logged)
