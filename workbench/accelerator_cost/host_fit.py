"""Changes of settings with which a run's step and all its learners fit the devices of one host."""

import math
from collections.abc import Callable
from typing import NamedTuple

from workbench.accelerator_cost.step_estimate import TARGETS, estimate_step
from workbench.config import RunConfig
from workbench.config.capabilities import knows_step_cost, steps_in_process
from workbench.config.footprint import Work, estimate_footprint
from workbench.config.layouts import has_listed_layouts
from workbench.errors import ConfigError
from workbench.host.accelerators import TPU, Accelerator, are_exclusive, visible
from workbench.host.cores import size_of
from workbench.training.devices.memory_remedies import Changes, limit_learners, mildest, smaller_steps
from workbench.training.devices.placement import AUTO, TPU_BOUNDS, AcceleratorGroup, available
from workbench.training.devices.workload import MEMORY_SHARE

MESHES = (
    "data=2",
    "data=4",
    "data=2,model=2",
    "data=8",
    "data=4,model=2",
    "model=4",
    "data=4,model=4",
    "model=8",
    "data=4,model=8",
)
"""Meshes that are proposed for a model that one chip cannot hold, in this order."""
HOST_DEVICES = {"t4": 4, "a100": 8, "h100": 8, "v4": 4, "v5e": 8, "v5p": 4, "v6e": 8}
"""Devices of a full host, by target."""


class DeviceHost(NamedTuple):
    """The accelerators of one host."""

    devices: int  # as JAX counts them
    widths: tuple[int, ...]  # the numbers of devices that one process can have, ascending
    is_exclusive: bool  # whether a device serves only one process, as a TPU does

    @classmethod
    def with_accelerators(cls, accelerators: AcceleratorGroup) -> DeviceHost:
        first = accelerators[0]
        widths = []
        for count in range(1, len(accelerators) + 1):
            if first.platform != TPU or count in TPU_BOUNDS:
                widths.append(count * first.devices)
        if first.kind == "MIG instance":
            widths = [1]
        return cls(
            devices=len(accelerators) * first.devices, widths=tuple(widths), is_exclusive=are_exclusive(accelerators)
        )

    @classmethod
    def for_target(cls, target: str) -> DeviceHost:
        """Return this host if it has the target's devices, and otherwise a full host of them."""
        if visible() and target in visible()[0].name.lower().replace("-", " ").split():
            return cls.with_accelerators(visible())
        is_tpu = target in TARGETS
        device = Accelerator(TPU if is_tpu else "", number="", id="", name=target, is_exclusive=is_tpu)
        return cls.with_accelerators((device,) * HOST_DEVICES[target])

    def count_meshes(self, mesh: str) -> int:
        """Return how many learners with this mesh get devices of their own; 0 if the mesh exceeds the host."""
        for width in self.widths:
            if width >= size_of(mesh):
                return self.devices // width
        return 0

    def fit_learners(self, config: RunConfig, sharers: int = 1) -> Changes:
        """Return the changes with which all learners fit, if a device has the memory for ``sharers`` of them."""
        capacity = self.count_meshes(config.inner.mesh)
        if not self.is_exclusive:
            capacity *= sharers
        if capacity == 0:
            return {}
        return limit_learners(config, capacity)

    def fit_step(self, config: RunConfig, fits: Callable[[RunConfig], bool]) -> Changes:
        """Return the mildest changes with which the step ``fits`` a device and the learners this host; else none."""
        remedy = mildest(config, smaller_steps(config), fits) or self._fit_on_larger_mesh(config, fits)
        if not remedy:
            return {}
        return remedy | self.fit_learners(config.set(remedy))

    def _fit_on_larger_mesh(self, config: RunConfig, fits: Callable[[RunConfig], bool]) -> Changes:
        # A mesh that exceeds the host already means a learner on several hosts, so any larger one may be proposed.
        devices_max = max(self.widths) if self.count_meshes(config.inner.mesh) else math.inf
        for mesh in MESHES:
            if not size_of(config.inner.mesh) < size_of(mesh) <= devices_max:
                continue
            on_mesh = {"inner.mesh": mesh}
            try:
                candidates = [on_mesh | changes for changes in smaller_steps(config.set(on_mesh))]
            except ConfigError:  # it does not divide the batch or the heads
                continue
            if remedy := mildest(config, [on_mesh, *candidates], fits):
                return remedy
        return {}


def fit_this_host(config: RunConfig) -> Changes | None:
    """Return the changes with which a run fits this host's accelerators; None if no change is enough."""
    accelerators = available(config)
    host = DeviceHost.with_accelerators(accelerators)
    if has_listed_layouts(config):  # the user has sized each learner
        return {}
    if config.machine.devices != AUTO or not host.count_meshes(config.inner.mesh):
        return {}
    if sharers := _count_sharers(config, accelerators[0]):
        return host.fit_learners(config, sharers)
    return host.fit_step(config, lambda changed: _count_sharers(changed, accelerators[0]) > 0) or None


def _count_sharers(config: RunConfig, device: Accelerator) -> int:
    """Estimate how many learners' steps fit the memory of a device; all, if either size is unknown."""
    chip = TARGETS.get(device.name.removeprefix("TPU "))
    if chip is not None and knows_step_cost(config) and config.model.kind == "decoder":
        return int(chip.memory // estimate_step(config, chip).memory)
    step_bytes = estimate_footprint(config, Work.LEARNER, on_accelerator=True).device_bytes
    if device.memory and step_bytes and steps_in_process(config):
        return int(MEMORY_SHARE * device.memory // step_bytes)
    return config.learners
