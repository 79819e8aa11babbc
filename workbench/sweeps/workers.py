"""Worker processes of a sweep: one for each core, or one for each group of accelerators."""

from __future__ import annotations

import queue
from collections.abc import Callable, Hashable, Iterable
from concurrent.futures import CancelledError
from typing import Any

from workbench.config import RunConfig
from workbench.host.worker_pool import WorkerPool
from workbench.training.placement import AcceleratorGroup, available, groups_of
from workbench.training.process_setup import restricted_to


def setup_of(config: RunConfig) -> Hashable:
    """Return the settings that JAX fixes once in a process."""
    machine = config.machine
    return machine.threads or 1, config.inner.mesh, machine.accelerator, machine.deterministic


class SweepWorkers(WorkerPool):
    """Workers for the runs of these configurations; the groups of accelerators fit the largest mesh."""

    def __init__(self, configs: Iterable[RunConfig]) -> None:
        super().__init__()
        layouts = [groups_of(config) for config in {setup_of(config): config for config in configs}.values()]
        self._vacant: queue.SimpleQueue[AcceleratorGroup] = queue.SimpleQueue()
        self._setups: dict[AcceleratorGroup, Hashable] = {}
        for group in max(filter(None, layouts), key=lambda groups: len(groups[0]), default=[]):
            self._vacant.put(group)

    def run_for(self, config: RunConfig, function: Callable[..., Any], *arguments: Any) -> Any:
        """Call a function in a process that suits a run; wait for an accelerator if all are busy."""
        if not available(config):
            return self.pool(setup_of(config)).run(function, *arguments)
        group = self._vacant.get()
        try:
            return self._worker_on(group, setup_of(config)).run(function, *arguments)
        finally:
            self._vacant.put(group)

    def _worker_on(self, group: AcceleratorGroup, setup: Hashable) -> WorkerPool:
        if self.closed:
            raise CancelledError
        if self._setups.get(group) != setup:
            self.pool(group).close()  # its process holds the accelerators
            self.pools[group], self._setups[group] = WorkerPool(restricted_to(group)), setup
        return self.pools[group]
