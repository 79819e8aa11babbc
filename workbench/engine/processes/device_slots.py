"""Device slots of the learners that a supervisor starts on its own host: a slot is a group of accelerators."""

import os
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from workbench.config import RunConfig
from workbench.config.footprint import Work
from workbench.config.layouts import get_mesh
from workbench.config.sizes import recorded_sizes
from workbench.engine.remote.auth import read_listening
from workbench.engine.resume_request import read_placed_config
from workbench.host.accelerators import identity_of
from workbench.host.claims import Claim, Tenant, holders
from workbench.supervisor.events import REMOVED, ManagedProcess
from workbench.tape.journal.file import read_header
from workbench.tape.run_folder import RunFolder
from workbench.training.devices.placement import claim_for_learner, group_of, release_learner_claims
from workbench.training.devices.process_setup import selecting
from workbench.training.devices.scheduler import PLACED, claim_memory, place
from workbench.training.devices.workload import Workload


def _workload_of(run: Path) -> Workload:
    is_remote = read_listening(run) is not None
    return Workload(read_placed_config(run), Work.SYNCER if is_remote else Work.REAL, was_on_cpu=is_remote)


def claim_for_model(folder: RunFolder) -> Claim:
    """Claim the memory of a prepared run, whose journal has the sizes of any model."""
    sizes = recorded_sizes(read_header(folder.journal, with_data_manifest=False))
    return claim_memory(_workload_of(folder.path)._replace(sizes=sizes), Tenant.RUN, folder.path)


@contextmanager
def placed_run(run: Path) -> Iterator[None]:
    """Claim a run's devices and memory, and leave those that others hold out of its supervisor's environment."""
    workload = _workload_of(run)
    placement = place([workload], Tenant.RUN, f"the run {run.name!r}")
    if placement.devices != workload.devices:
        os.environ.update(selecting(placement.devices))
    os.environ[PLACED] = "1"
    try:
        yield
    finally:
        placement.release()
        release_learner_claims()


class DeviceSlots:
    """Initial learner m has slot m; an added learner takes the lowest vacant slot, and keeps it across restarts."""

    def __init__(self, config: RunConfig, learners: Sequence[ManagedProcess]) -> None:
        self._config = config
        self._learners = learners
        self._slots = {learner: learner for learner in range(config.learners)}

    def of(self, learner: int) -> int:
        if learner not in self._slots:
            self._slots[learner] = self._vacant(learner)
            claim_for_learner(learner, group_of(self._config, self._slots[learner]))
        return self._slots[learner]

    def has_room(self) -> bool:
        """Return whether one more learner could start; only exclusive devices cannot be shared."""
        group = group_of(self._config, self._vacant(learner=len(self._learners)))
        held = {device for device_slot in self._taken() for device in group_of(self._config, device_slot)}
        others = {device for holder in holders() if holder.pid != os.getpid() for device in holder.devices}
        return not any(device.is_exclusive and (device in held or identity_of(device) in others) for device in group)

    def _taken(self) -> set[int]:
        return {device_slot for learner, device_slot in self._slots.items() if self._learners[learner].state != REMOVED}

    def _vacant(self, learner: int) -> int:
        """Return the lowest vacant slot that was planned for a learner's mesh."""
        taken = self._taken()
        mesh = get_mesh(self._config, learner)
        for device_slot in range(learner):
            if device_slot not in taken and get_mesh(self._config, device_slot) == mesh:
                return device_slot
        return learner
