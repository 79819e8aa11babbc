"""`place`: on which devices of this host work runs, in how many processes, and when.

Work keeps its kind of device, and a script the number of its devices. If those are held, it waits or is refused.

Claims are seen by the same user's processes with the same ``TMPDIR``. Work in virtual time also avoids NVIDIA GPUs
whose memory any other program has filled. A worker gets the fewest devices that hold its learners.

A sweep, an effect and ``replay --workers`` start only as many workers as the estimate allows in the free memory, less
what other runs and workers are still expected to take. If those leave no room for even one, a sweep or an effect waits.
On Ray, a task reserves its estimated memory and the devices of all its learners.

Up to four runs of a sweep share a GPU, each with an equal part of 75 % of its memory. Each run needs a core, and that
many copies of the largest run must fit on the device and on the host. A run that crashes on a shared GPU is tried again
alone. A run has a GPU to itself if it is a script, if it runs on Ray, or if one of JAX's memory variables is set.
"""

import logging
import os
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import NamedTuple

from workbench.config import RunConfig
from workbench.config.capabilities import steps_in_process
from workbench.config.footprint import TRAINING, Work
from workbench.errors import ConfigError
from workbench.host.accelerators import TPU, Accelerator, are_exclusive, free_device_memory, identity_of
from workbench.host.claims import Claim, Holder, Tenant, borrowed_devices, claiming, memory_blockers, unclaimed_memory
from workbench.host.cores import usable_cores
from workbench.host.priority import BACKGROUND
from workbench.training.checkpoints.disk_arrays import scratch_in_memory
from workbench.training.devices.environment import holds_accelerator
from workbench.training.devices.placement import (
    AUTO,
    TPU_BOUNDS,
    AcceleratorGroup,
    await_exclusive,
    groups_of,
    learner_devices,
    name_of,
    placement_line,
    without_refused_meshes,
)
from workbench.training.devices.spare_devices import describe_spare_devices
from workbench.training.devices.workload import DEVICE_SHARE, Workload
from workbench.utils.environ import user_environment
from workbench.utils.formatting import byte_size
from workbench.utils.progress import tell_page

logger = logging.getLogger(__name__)

PLACED = "WORKBENCH_PLACED"
"""Variable of a process whose parent has placed its work, and holds the claim."""
DEVICES_BUSY = "devices_busy"
RETRY_S = 1.0
RUNS_PER_GPU_MAX = 4
"""Processes take turns on a GPU, so a further one only fills the time in which the others leave it idle."""
CONTEXT_BYTES = 600 << 20
"""Estimate of the GPU memory that a process takes beside its arrays."""
OVERESTIMATE_MAX = 1.5
"""Largest ratio of the estimated memory to the true one."""
MEMORY_VARIABLES = {
    "XLA_CLIENT_MEM_FRACTION",
    "XLA_PYTHON_CLIENT_MEM_FRACTION",
    "XLA_PYTHON_CLIENT_PREALLOCATE",
    "XLA_PYTHON_CLIENT_ALLOCATOR",
}


class Placement(NamedTuple):
    """The devices and processes of some work.

    Attributes
    ----------
    groups
        The accelerators of a pool's workers, or one group with those that other work may see; none on the CPU.
    workers
        Processes of a pool, which take the groups in turn. With 0 this process does the work, as it holds the devices.
    note
        Whose GPUs a run has to share.
    """

    groups: Sequence[AcceleratorGroup] = ()
    workers: int = 1
    note: str = ""
    claim: Claim | None = None

    @property
    def devices(self) -> AcceleratorGroup:
        return tuple(device for group in self.groups for device in group)

    def release(self) -> None:
        if self.claim is not None:
            self.claim.release()


class _Occupied(Exception):
    """Others hold what the work needs."""

    def __init__(self, resource: str, holders: Sequence[Holder]) -> None:
        super().__init__(f"{resource}, held by {' and '.join(dict.fromkeys(map(str, holders)))}")
        self.holders = holders

    def refusal(self, name: str) -> ConfigError:
        line = f"{name} needs {self}; such a device serves one process, so wait until that has ended, or end it"
        return ConfigError(line, code=DEVICES_BUSY, key="machine.devices")


def place(
    workloads: Sequence[Workload],
    tenant: Tenant,
    name: str,
    *,
    tasks: int = 1,
    is_background: bool = False,
    is_beside_run: bool = False,
    on_wait: Callable[[str], None] | None = None,
) -> Placement:
    """Choose and claim devices and memory, until the placement is released or collected.

    Parameters
    ----------
    workloads
        The work; for a pool, each kind that its workers must be able to do.
    tenant
        Who does it: a run's processes, a pool, the copies of a script that this process starts, or this process.
    name
        What others are told that they wait for, such as "a sweep".
    tasks
        Most workers that a pool can keep busy.
    is_background
        Whether a page has asked for it. It then waits rather than share a GPU, and leaves a run half of the cores.
    is_beside_run
        Whether a run is live here that may have no claim, such as another user's.
    on_wait
        Called with the reason every `RETRY_S` while it waits, and may raise; by default each reason is logged once.

    Raises
    ------
    ConfigError
        The host has too few devices, or they are held and the work does not wait. Background work waits for any other
        process, and a pool for holders that end by themselves.
    """
    is_background = is_background or BACKGROUND in os.environ
    reason = ""
    while True:
        free_bytes = free_device_memory() if any(workload.devices for workload in workloads) else {}
        try:
            with claiming() as holders:
                planner = _HostPlanner(workloads, tenant, holders, free_bytes, is_background)
                placement = planner.plan(tasks, is_beside_run)
                claim = Claim(planner.holder(name, placement))
            await_exclusive(
                tuple(device for device in placement.devices if identity_of(device) in claim.holder.devices)
            )
            return placement._replace(claim=claim)
        except _Occupied as occupied:
            lasting = {holder.pid for holder in occupied.holders if holder.tenant == Tenant.PROCESS}
            if os.getpid() in lasting or not (is_background or (tenant == Tenant.POOL and not lasting)):
                raise occupied.refusal(name) from None
            if on_wait is not None:
                on_wait(str(occupied))
            elif reason != str(occupied) and not tell_page(waiting_for=str(occupied)):
                logger.warning("waiting for %s", occupied)
            reason = str(occupied)
        time.sleep(RETRY_S)


def claim_memory(workload: Workload, tenant: Tenant, run: Path) -> Claim:
    """Claim the memory of a run that is about to train; at its placement, the model's sizes may have been unknown."""
    footprint = workload.footprint(sum(device.devices for device in workload.devices))
    return Claim(Holder(tenant, f"the run {run.name!r}", host_bytes=footprint.host_bytes))


def preview_run(config: RunConfig) -> str:
    """Return the `placement_line` of a run that its supervisor is about to place; raises as that and `place` do."""
    line = placement_line(config)
    placement = place([Workload(config, Work.REAL)], Tenant.RUN, "this run")
    placement.release()
    if not placement.devices:
        return line
    with claiming() as holders:
        held = borrowed_devices().union(*(holder.devices for holder in holders))
    line = placement_line(config, placement.devices) + placement.note
    return "; ".join([line, *describe_spare_devices(config, placement.devices, held)])


class _HostPlanner:
    """One attempt of `place`. ``free_bytes`` is the free memory of the devices that tell it, by their identity."""

    def __init__(
        self,
        workloads: Sequence[Workload],
        tenant: Tenant,
        holders: list[Holder],
        free_bytes: dict[str, int],
        is_background: bool,
    ) -> None:
        self._workloads = workloads
        self._tenant = tenant
        self._free_bytes = free_bytes
        self._is_background = is_background
        self._devices = max((workload.devices for workload in workloads), key=len)
        self._are_exclusive = are_exclusive(self._devices)
        self._on_tpu = bool(self._devices) and self._devices[0].platform == TPU
        self._has_script = not all(steps_in_process(workload.config) for workload in workloads)
        self._width = max(workload.accelerators_needed() for workload in workloads)
        jax_devices = sum(device.devices for device in self._devices[: self._width])
        footprints = [workload.footprint(jax_devices if workload.devices else 0) for workload in workloads]
        self._host_bytes = max(footprint.host_bytes for footprint in footprints)
        self._scratch_bytes = max(
            0 if workload.work in TRAINING else footprint.disk_bytes
            for workload, footprint in zip(workloads, footprints, strict=True)
        )
        self._device_bytes = max(footprint.device_bytes for footprint in footprints) + CONTEXT_BYTES
        # This process cannot wait for itself, but for the pool of another thread.
        self._holders = [holder for holder in holders if holder.pid != os.getpid() or holder.tenant == Tenant.POOL]
        self._holds_devices = bool(self._devices) and holds_accelerator()
        if self._holds_devices:  # all of them, if the user's own code has made JAX's backend
            claimed = [device for holder in holders if holder not in self._holders for device in holder.devices]
            held = frozenset(claimed or map(identity_of, self._devices))
            self._holders.append(Holder(Tenant.PROCESS, "this process", held))

    def plan(self, tasks: int, is_beside_run: bool) -> Placement:
        """Return a placement without its claim, or raise `_Occupied`."""
        if self._tenant == Tenant.POOL:
            return self._pool(tasks, is_beside_run)
        if self._is_background:
            self._workers_in_memory(1)
        if not self._devices:
            return Placement()
        return self._run() if self._tenant == Tenant.RUN else Placement([self._group_of_process()])

    def holder(self, name: str, placement: Placement) -> Holder:
        config = self._workloads[0].config
        devices = placement.devices
        if devices and self._tenant == Tenant.RUN:
            devices = learner_devices(config, devices)
        elif devices and self._tenant == Tenant.PROCESS and not self._are_exclusive:
            devices = devices[: config.learners * len(groups_of(config)[0])]
        may_be_idle = self._tenant in (Tenant.PROCESS, Tenant.SCRIPT) and not self._is_background
        host_bytes = 0 if may_be_idle else self._memory_of(placement.workers)
        return Holder(self._tenant, name, frozenset(map(identity_of, devices)), host_bytes)

    def _run(self) -> Placement:
        config = self._workloads[0].config
        taken = learner_devices(config, self._devices)
        if not self._holders_of(taken):
            return Placement([self._devices])
        groups = groups_of(without_refused_meshes(config))
        vacant = tuple(device for group in groups if not self._holders_of(group) for device in group)
        if config.machine.devices == AUTO and len(vacant) >= len(taken):
            return Placement([vacant])
        if self._are_exclusive:
            raise self._occupied(taken)
        return Placement([self._devices], note=f"; it shares {self._occupied(taken)}" if self._is_busy(taken) else "")

    def _group_of_process(self) -> AcceleratorGroup:
        """Return all devices that are vacant, or as many of them as form a TPU's slice."""
        everything = len(self._devices)
        # A script's copies choose among all devices.
        for width in range(everything, (everything if self._has_script else self._width) - 1, -1):
            is_possible = self._has_script or not self._on_tpu or width in TPU_BOUNDS
            if is_possible and (groups := self._groups(width, self._is_vacant)):
                return groups[0]
        if self._is_busy(self._devices) and (self._are_exclusive or self._is_background):
            raise self._occupied(self._devices)
        return self._devices

    def _pool(self, tasks: int, is_beside_run: bool) -> Placement:
        cores = usable_cores()
        if self._is_background and (is_beside_run or any(holder.tenant == Tenant.RUN for holder in self._holders)):
            cores = max(1, cores // 2)
        workers = self._workers_in_memory(min(tasks, cores))
        if not self._devices:
            return Placement(workers=workers)
        if groups := self._groups(self._width, self._is_vacant)[:workers]:
            runs_per_group = min(cores // len(groups), self._runs_per_group(groups))
            return Placement(groups, min(workers, len(groups) * runs_per_group))
        if self._holds_devices and not self._has_script and (self._are_exclusive or not self._is_busy(self._devices)):
            return Placement(workers=0)
        if groups := self._groups(self._width, self._may_share)[:workers]:
            return Placement(groups, len(groups))
        raise self._occupied(self._devices)

    def _workers_in_memory(self, wanted: int) -> int:
        """Return at least 1 unless others have the memory; the module `room` refuses what can never fit."""
        needed = self._memory_of(1)
        certain = 1 if self._is_background else 1 / OVERESTIMATE_MAX
        others = memory_blockers(self._holders, needed, certain)
        if not self._is_background:
            others = [holder for holder in others if holder.tenant != Tenant.PROCESS]
        if others:
            raise _Occupied(f"{byte_size(needed, 'GB')} of memory", others)
        free = unclaimed_memory(self._holders)
        workers = wanted
        while workers > 1 and self._memory_of(workers) > free:
            workers -= 1
        return workers

    def _memory_of(self, workers: int) -> int:
        return workers * self._host_bytes + scratch_in_memory(self._scratch_bytes, workers)

    def _runs_per_group(self, groups: Sequence[AcceleratorGroup]) -> int:
        """Return how many workers fit on a GPU. A user who has set JAX's memory variables means them."""
        if self._are_exclusive or self._has_script or MEMORY_VARIABLES & user_environment().keys():
            return 1
        limit = min(workload.device_limit for workload in self._workloads if workload.devices)
        free = min(self._free_bytes.get(identity_of(device), limit) for group in groups for device in group)
        return max(1, min(RUNS_PER_GPU_MAX, int(DEVICE_SHARE * min(limit, free)) // self._device_bytes))

    def _groups(self, width: int, is_usable: Callable[[Accelerator], bool]) -> list[AcceleratorGroup]:
        """Return disjoint groups of usable devices; the chips of a group must be neighbours."""
        devices = self._devices if self._on_tpu else tuple(filter(is_usable, self._devices))
        if not self._on_tpu and not self._has_script:
            devices = tuple(sorted(devices, key=self._other_holders))
        groups = (devices[first : first + width] for first in range(0, len(devices) - width + 1, width))
        return [group for group in groups if all(map(is_usable, group))]

    def _other_holders(self, device: Accelerator) -> int:
        return sum(holder.pid != os.getpid() for holder in self._holders_of((device,)))

    def _is_vacant(self, device: Accelerator) -> bool:
        has_room = self._free_bytes.get(identity_of(device), self._device_bytes) >= self._device_bytes
        return has_room and not self._is_busy((device,))

    def _may_share(self, device: Accelerator) -> bool:
        """Return whether a device will do if too few are vacant. What a script needs of it is unknown."""
        if self._are_exclusive:
            return not self._is_busy((device,))
        has_room = self._free_bytes.get(identity_of(device), 0) >= self._device_bytes
        return not self._is_busy((device,)) or (has_room and not (self._is_background or self._has_script))

    def _holders_of(self, devices: AcceleratorGroup) -> list[Holder]:
        return [holder for holder in self._holders if not holder.devices.isdisjoint(map(identity_of, devices))]

    def _blockers(self, devices: AcceleratorGroup) -> list[Holder]:
        """Return the holders of exclusive devices, or those of shared GPUs that are known to be at work."""
        return [
            holder for holder in self._holders_of(devices) if self._are_exclusive or holder.tenant != Tenant.PROCESS
        ]

    def _is_busy(self, devices: AcceleratorGroup) -> bool:
        return bool(self._blockers(devices))

    def _occupied(self, devices: AcceleratorGroup) -> _Occupied:
        return _Occupied(name_of([device for device in devices if self._is_busy((device,))]), self._blockers(devices))
