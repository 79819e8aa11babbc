"""Notes on the accelerators that a run's learners leave: where it evaluates, and what stays idle."""

from collections.abc import Collection, Iterator

from workbench.config import RunConfig
from workbench.config.capabilities import steps_in_process
from workbench.errors import ConfigError
from workbench.host.accelerators import TPU, are_exclusive, identity_of
from workbench.host.cores import DATA, parse_mesh
from workbench.training.devices.memory_remedies import Changes, as_flags, limit_learners
from workbench.training.devices.placement import (
    AUTO,
    AcceleratorGroup,
    available,
    can_learners_evaluate,
    evaluator_group,
    groups_of,
    learner_devices,
    name_of,
)


def describe_spare_devices(config: RunConfig, among: AcceleratorGroup = (), held: Collection[str] = ()) -> list[str]:
    """Return notes on the evaluation and on idle devices, for a run whose learners have accelerators here.

    Parameters
    ----------
    config
        Settings of the run.
    among
        The accelerators that the run was given; by default all.
    held
        Devices of other work, as `identity_of` names them.
    """
    taken = learner_devices(config, among)
    if not taken:
        return []
    notes = []
    evaluator: AcceleratorGroup = ()
    if config.eval_every:
        evaluator = evaluator_group(config, held, among=among)
        notes.append(_describe_evaluation(config, evaluator))

    devices = among or available(config)
    vacant = tuple(device for device in devices if device in taken or identity_of(device) not in held)
    if idle := [device for device in vacant if device not in (*taken, *evaluator)]:
        flags = " or ".join(map(as_flags, larger_runs(config, vacant, len(taken))))
        notes.append(f"idle: {name_of(idle)}" + (f", which a new run would use with {flags}" if flags else ""))
    return notes


def _describe_evaluation(config: RunConfig, group: AcceleratorGroup) -> str:
    subject = "evaluation" if steps_in_process(config) else "evaluation, if the script has one,"
    if group:
        return f"{subject} on {name_of(group)}"
    if can_learners_evaluate(config):
        return "evaluation between a learner's steps, since no device is vacant"
    return f"{subject} on the CPU, since no device is vacant; {advise_on_evaluator(config)}"


def advise_on_evaluator(config: RunConfig) -> str:
    """Return the flags with which a script's evaluator gets as many exclusive devices as each learner."""
    devices = available(config)
    on_tpu = devices[0].platform == TPU
    least_width = len(groups_of(config)[0]) if on_tpu else 1
    learners = min(config.learners, len(devices) // least_width - 1)
    if not learners:
        return "--set eval_every=0 trains without it"
    width = least_width if on_tpu else len(devices) // (learners + 1)
    lists = [",".join(map(str, range(learner * width, (learner + 1) * width))) for learner in range(learners)]
    flags = f"{as_flags(limit_learners(config, learners))} --devices '{' '.join(lists)}'"
    return f"a new run leaves room for it with {flags.strip()}"


def larger_runs(config: RunConfig, devices: AcceleratorGroup, taken: int) -> Iterator[Changes]:
    """Yield changes with which the learners get more than ``taken`` of the ``devices``, and share none."""
    if config.inner.meshes:  # the user has chosen each learner's devices
        return
    meshes = len(groups_of(config, among=devices)) if steps_in_process(config) else len(devices)
    if config.eval_every and are_exclusive(devices) and not steps_in_process(config):
        meshes -= 1  # a script's evaluator would be left with the CPU
    candidates: list[Changes] = [{"learners": meshes}]
    if steps_in_process(config):
        axes = dict(parse_mesh(config.inner.mesh))
        axes[DATA] = axes.get(DATA, 1) * (meshes // config.learners)
        candidates.append({"inner.mesh": ",".join(f"{axis}={size}" for axis, size in axes.items())})
    if config.machine.devices != AUTO:
        candidates = [{"machine.devices": AUTO} | changes for changes in candidates]
    for changes in candidates:
        try:
            changed = config.set(changes)
            groups = groups_of(changed, among=devices)
        except ConfigError:  # the mesh does not divide the batch, for example
            continue
        if len(groups) >= changed.learners and len(learner_devices(changed, devices)) > taken:
            yield changes
