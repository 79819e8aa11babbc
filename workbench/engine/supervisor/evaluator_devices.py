"""Accelerators of a run's evaluator. It borrows vacant ones at each start, and keeps no other work from them."""

from collections.abc import Callable
from typing import TYPE_CHECKING

from workbench.config.capabilities import steps_in_process
from workbench.host.accelerators import are_exclusive, identity_of
from workbench.host.claims import Claim, Holder, Tenant, borrowed_devices, claiming, holders
from workbench.training.devices.placement import (
    AcceleratorGroup,
    available,
    can_learners_evaluate,
    evaluation_width,
    evaluator_group,
    get_first_group,
    group_of,
    name_of,
)

if TYPE_CHECKING:
    from workbench.engine.processes.device_slots import DeviceSlots
    from workbench.engine.supervisor.clock import RunClock
    from workbench.engine.supervisor.run_setup import RunSetup
    from workbench.engine.supervisor.syncer_reports import SyncerReports
    from workbench.supervisor.events import ManagedProcess
    from workbench.supervisor.machine import Supervisor

CLAIMS_EVERY_S = 0.25
"""Interval between checks whether other work needs the evaluator's devices [s]."""


class EvaluatorDevices:
    """Placement of the evaluator. ``group`` has the accelerators of its process, and is empty on the CPU."""

    def __init__(
        self,
        setup: RunSetup,
        *,
        machine: Supervisor,
        clock: RunClock,
        syncer_reports: SyncerReports,
        device_slots: DeviceSlots,
        signal_process: Callable[[ManagedProcess, str], None],
    ) -> None:
        self._setup = setup
        self._machine = machine
        self._clock = clock
        self._syncer_reports = syncer_reports
        self._device_slots = device_slots
        self._signal_process = signal_process
        self._config = setup.config
        self._is_remote = setup.is_remote
        self._are_exclusive = are_exclusive(available(setup.config))
        self.group: AcceleratorGroup = ()
        self._claim: Claim | None = None
        self._has_failed = False  # on a device that seemed vacant: another user's program may have it

    def needs_learner(self) -> bool:
        """Return whether evaluations would now have to run in a learner."""
        return can_learners_evaluate(self._config, self._is_remote) and not self._choose_group(holders())

    def awaits_learners(self) -> bool:
        """Return whether standalone learners may still take exclusive devices here, unseen from another container."""
        has_begun = self._syncer_reports.is_training
        return self._setup.is_standalone and self._are_exclusive and not (has_begun or self._machine.ending.finished)

    def take(self) -> bool:
        """Choose the ``group`` of an evaluator that is about to start; return False if a learner must evaluate."""
        if not available(self._config):
            return True
        with claiming() as others:
            self.group = self._choose_group(others)
            if self.group:
                devices = frozenset(map(identity_of, self.group))
                self._claim = Claim(Holder(Tenant.EVALUATOR, "an evaluator", devices))
                if self._are_exclusive:
                    self._clock.after(CLAIMS_EVERY_S, self._watch_claims, self._claim)
        if self.group or not can_learners_evaluate(self._config, self._is_remote):
            return True
        if not self._machine.ending.awaits_evaluation:
            return False
        self.group = get_first_group(self._config)[: evaluation_width(self._config)]  # all learners have left
        return True

    def release(self, how: str) -> None:
        """Give up the devices of an evaluator that has ended in this way."""
        if self._claim is not None:
            self._claim.release()
            self._has_failed |= how.startswith("exit") and steps_in_process(self._config)
        self._claim = None
        self.group = ()

    def make_way_for(self, learner: int) -> bool:
        """End the evaluator if it has exclusive devices of a learner; return whether that has to wait for its end."""
        if self._is_remote or not (self._are_exclusive and self.group):
            return False
        if set(self.group).isdisjoint(group_of(self._config, self._device_slots.of(learner))):
            return False
        self._end_evaluator(self._machine.learners[learner].label)
        return True

    def _choose_group(self, others: list[Holder]) -> AcceleratorGroup:
        if self._has_failed and (self._are_exclusive or not self._is_remote):
            return ()
        if self._are_exclusive and self._setup.is_on_ray:  # Ray may give them to any task
            return ()
        held = borrowed_devices() - set(map(identity_of, self.group))
        return evaluator_group(self._config, held.union(*(holder.devices for holder in others)), self._is_remote)

    def _watch_claims(self, claim: Claim) -> None:
        if claim is not self._claim:
            return
        if claimants := [holder for holder in holders() if holder.devices & claim.holder.devices]:
            self._end_evaluator(claimants[0].name)
        else:
            self._clock.after(CLAIMS_EVERY_S, self._watch_claims, claim)

    def _end_evaluator(self, claimant: str) -> None:
        evaluator = self._machine.evaluator
        evaluator.line = f"it gave {name_of(self.group)} to {claimant}"
        evaluator.line_of = evaluator.number
        self._signal_process(evaluator, "SIGKILL")
