"""Worker processes of sweeps and effects on this machine, placed by `workbench.training.devices.scheduler.place`."""

import threading
from collections.abc import Callable, Hashable, Iterable, Sequence
from concurrent.futures import CancelledError
from typing import Any

from workbench.config import RunConfig
from workbench.config.capabilities import steps_in_process
from workbench.config.footprint import Work
from workbench.config.layouts import find_widest_mesh
from workbench.host.claims import Tenant
from workbench.host.cores import usable_cores
from workbench.host.worker_pool import WorkerPool
from workbench.training.devices.placement import AcceleratorGroup, available
from workbench.training.devices.process_setup import FRACTION, ON_CPU, restricted_to, selecting
from workbench.training.devices.scheduler import PLACED, Placement, place
from workbench.training.devices.workload import MEMORY_SHARE, Workload


def setup_of(config: RunConfig) -> Hashable:
    """Return the settings that JAX fixes once in a process."""
    machine = config.machine
    mesh = find_widest_mesh(config)
    return machine.threads or 1, mesh, machine.accelerator, machine.deterministic, steps_in_process(config)


class SweepWorkers(WorkerPool):
    """Numbered workers of one process each. They are placed for new runs of ``configs``, or later with `place`."""

    def __init__(self, configs: Iterable[RunConfig] = ()) -> None:
        super().__init__()
        self.placement = Placement()
        self.inputs: dict[str, str] = {}  # of their results so far: they may still hold what they have loaded
        self._vacant: list[int] = []
        self._setups: dict[int, Hashable] = {}
        self._lock = threading.Lock()
        if workloads := [Workload(config, Work.VIRTUAL) for config in configs]:
            self.place(workloads, "a sweep", tasks=usable_cores())

    @property
    def groups(self) -> Sequence[AcceleratorGroup]:
        return self.placement.groups

    @property
    def runs_per_group(self) -> int:
        """Most workers on one group of GPUs, which have equal parts of its memory."""
        return -(-self.placement.workers // len(self.groups)) if self.groups else 1

    @property
    def pids(self) -> list[int]:
        return [process.pid for pool in self.pools.values() for process in pool.all]

    def place(self, workloads: Sequence[Workload], name: str, **options: Any) -> None:
        """Place the idle workers anew, with the options of `place`; those whose place remains keep their process."""
        before = [self._place_of(number) for number in range(self.placement.workers)]
        self.placement.release()
        self.placement = place(workloads, Tenant.POOL, name, **options)
        self._vacant = list(range(self.placement.workers))
        for number in list(self._setups):
            has_died = any(process.poll() is not None for process in self.pools[number].all)
            if has_died or number not in self._vacant or before[number] != self._place_of(number):
                self._end(number)

    def unshare(self) -> None:
        """Leave one worker on each group of GPUs, with all of its memory."""
        self.end_processes()
        self.placement = self.placement._replace(workers=len(self.groups))
        self._vacant = list(range(self.placement.workers))

    def end_processes(self) -> None:
        """End the processes of the idle workers; later calls start new ones."""
        for number in list(self._setups):
            self._end(number)

    def run_for(self, config: RunConfig, function: Callable[..., Any], *arguments: Any) -> Any:
        """Call a function in a process that suits a run; as many threads may call at once as there are workers."""
        if not self.placement.workers:
            return function(*arguments)
        setup = setup_of(config)
        with self._lock:
            if self.closed:
                raise CancelledError
            number = min(self._vacant, key=lambda number: (self._setups.get(number) != setup, number in self._setups))
            self._vacant.remove(number)
            if self._setups.get(number) != setup:
                self._end(number)
                self.pools[number] = WorkerPool(self._variables(number, config) | {PLACED: "1"})
                self._setups[number] = setup
        try:
            return self.pools[number].run(function, *arguments)
        finally:
            with self._lock:
                self._vacant.append(number)

    def close(self) -> None:
        with self._lock:
            if not self.closed:
                super().close()
        self.placement.release()

    def _end(self, number: int) -> None:
        if self._setups.pop(number, None) is not None:
            self.pools.pop(number).close()

    def _place_of(self, number: int) -> tuple[AcceleratorGroup, int]:
        return self.groups[number % len(self.groups)] if self.groups else (), self.runs_per_group

    def _variables(self, number: int, config: RunConfig) -> dict[str, str]:
        group, sharers = self._place_of(number)
        if not steps_in_process(config):  # a script's copies divide the group
            return selecting(group)
        if not group:
            return ON_CPU if available(config) else {}
        # JAX's allocator grows in doubling steps and returns nothing, so each sharer needs a limit.
        return restricted_to(group) | ({FRACTION: f"{MEMORY_SHARE / sharers:.3f}"} if sharers > 1 else {})
