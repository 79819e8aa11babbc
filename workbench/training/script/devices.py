"""Accelerators of a script's copies. Their number can decide the batch, so it is the same in every mode.

On one machine, each copy gets its share of the cores and GPUs, unless ``OMP_NUM_THREADS`` or ``--devices`` is set.

On a Mac, the script decides whether it uses the GPU (``mps``), and transformers' ``Trainer`` does so by default. That
GPU cannot be hidden, so with ``machine.accelerator=cpu`` the run warns if the script takes it.
"""

import os
from collections.abc import Sequence

from workbench.config import RunConfig
from workbench.config.footprint import Work
from workbench.host.accelerators import SELECTED_BY, TPU, are_exclusive
from workbench.host.claims import Tenant
from workbench.training.devices.environment import ON_DEMAND, PREALLOCATE, holds_accelerator
from workbench.training.devices.placement import AcceleratorGroup, available, evaluator_group, group_of
from workbench.training.devices.process_setup import FRACTION, ON_CPU, restricted_to
from workbench.training.devices.scheduler import PLACED, Placement, place
from workbench.training.devices.workload import Workload, too_few_devices
from workbench.utils.environ import is_overridden, user_environment

NO_DEVICES = ON_CPU | {"CUDA_VISIBLE_DEVICES": "", "HIP_VISIBLE_DEVICES": ""}


def device_counts(config: RunConfig) -> list[int]:
    """Return the number of accelerators of each learner of a new run on this host."""
    return [len(group_of(config, learner)) for learner in range(config.learners)]


def place_copies(config: RunConfig, counts: Sequence[int]) -> Placement:
    """Claim the accelerators for the copies that this process starts, unless its parent has; raises as `place`."""
    workload = Workload(config, Work.VIRTUAL, device_counts=tuple(counts))
    if PLACED in os.environ or not (counts and workload.devices):
        return Placement()
    return place([workload], Tenant.SCRIPT, "a script")


def device_variables(config: RunConfig, counts: Sequence[int], learner: int | None) -> dict[str, str]:
    """Return the variables that give a learner's copy its recorded number of devices; None stands for the evaluator.

    Without ``counts``, as for learners on other hosts, a copy has the devices of this process. `ConfigError` if this
    host has accelerators, but too few.
    """
    devices = available(config)
    if not (counts and devices):
        return NO_DEVICES if counts and config.machine.accelerator == "cpu" else {}
    platform = devices[0].platform
    slot = config.learners - 1 if learner is None else learner
    count = counts[slot % len(counts)]
    if not count:
        return NO_DEVICES
    if learner is None and are_exclusive(devices):
        has_room = len(devices) >= count * (config.learners + 1) and count == len(group_of(config, 0))
        return (restricted_to(evaluator_group(config)) if has_room else {}) or NO_DEVICES
    selector = SELECTED_BY[platform][0]
    selected = os.environ.get(selector, "")
    is_learner = is_overridden(selector) and not holds_accelerator()
    if is_learner and len(selected.split(",")) == count:
        return {}  # a learner's own process has been placed already, and an added learner's slot is not its number
    variables = restricted_to(_group(config, devices, slot, count))
    has_memory_setting = FRACTION in os.environ or PREALLOCATE in user_environment()
    return variables if platform == TPU or has_memory_setting else variables | ON_DEMAND


def displaces_evaluator(config: RunConfig, learner: int) -> bool:
    """Return whether an added learner needs exclusive devices that the evaluator may have."""
    if learner < config.learners or not are_exclusive(available(config)):
        return False
    return not set(group_of(config, learner)).isdisjoint(evaluator_group(config))


def _group(config: RunConfig, devices: AcceleratorGroup, slot: int, count: int) -> AcceleratorGroup:
    needed = count * (slot + 1) if are_exclusive(devices) else count
    if needed > len(devices):
        raise too_few_devices(count, needed, f"this host has {len(devices)}")
    if len(group := group_of(config, slot)) == count:
        return group
    first = slot % (len(devices) // count) * count
    return devices[first : first + count]
