"""Detection of a run in virtual time that waits for what will never come, such as a learner that is gone for good.

With real processes such a run waits for its operator. In virtual time there is none, and all future faults are known.
"""

from __future__ import annotations

from collections.abc import Iterator

from workbench.protocol.settings import SECOND
from workbench.supervisor import events as supervisor_events
from workbench.virtual.world import World

SYNC_INTERVALS = 20
"""Sync intervals without a merge, beyond the protocol's timeouts, after which a run has stalled."""
RECOVERIES_MAX = 20
"""Times that the wait starts again because a fault ends: one that repeats for ever must not keep a run alive."""


class StallDetector:
    """The wait since the last merge of a world whose model has ``model_bytes``."""

    def __init__(self, world: World, model_bytes: int) -> None:
        self._world = world
        self._model_bytes = model_bytes
        self._merges = -1
        self._since_ns = self._recovery_ns = self._recoveries = 0
        self._sync_interval_s = 0.0

    def has_stalled(self) -> bool:
        """Return whether no further merge is to be expected; call it regularly."""
        world = self._world
        config = self._world.config
        state = world.syncer.machine.state
        if config.until.seconds and state.began:  # the budget ends it, and the wait is part of its result
            return False
        if state.rounds_done != self._merges:
            self._merges = state.rounds_done
            self._since_ns = world.now
            self._recoveries = 0
            self._sync_interval_s = 0.0
            return False
        self._sync_interval_s = max(self._sync_interval_s, self._longest_sync_interval_s())
        self._recovery_ns = max([self._recovery_ns, *self._planned_recoveries_ns()])
        timeouts_s = config.start_limit_s + config.state_limit_s + config.heartbeat_limit_s + config.virtual.start_s
        if world.now - self._since_ns < (timeouts_s + SYNC_INTERVALS * self._sync_interval_s) * SECOND:
            return False
        if self._recovery_ns > self._since_ns and self._recoveries < RECOVERIES_MAX:
            self._since_ns = self._recovery_ns
            self._recoveries += 1
            return False
        return True

    def _longest_sync_interval_s(self) -> float:
        """Return the time of H steps of the slowest learner and of one exchange over the slowest link."""
        world = self._world
        config = self._world.config
        virtual = config.virtual
        step_ns = max((process.step_end - process.step_start for process in world.learners.values()), default=0)
        faults = [acting.fault for learner in world.learners for acting in world.supervisor.injector.acting.of(learner)]
        syncer_share = virtual.syncer_bandwidth / max(len(world.learners), 1)
        bandwidths = [virtual.bandwidth, syncer_share, *(fault.bytes_per_s for fault in faults)]
        transfer_s = max((self._model_bytes / bandwidth for bandwidth in bandwidths if bandwidth), default=0.0)
        delay_s = virtual.delay_s + max((fault.delay_ns for fault in faults), default=0) / SECOND
        delay_s += max(virtual.far_s, default=0.0)
        steps_s = (config.sync_interval + config.grace_cap_steps) * step_ns / SECOND
        exchange_s = 2 * transfer_s + 4 * delay_s + config.grace_s + virtual.merge_s
        return float(steps_s + exchange_s) / (1 - virtual.packet_loss) ** 2

    def _planned_recoveries_ns(self) -> Iterator[int]:
        """Yield the times at which a fault ends, a hung process is ended, a process starts or the roster changes."""
        yield from self._world.hangs.deadlines_ns()
        for time_ns, _, call, arguments in self._world.heap:
            event = arguments[0] if call == self._world.dispatch else None
            changes_roster = isinstance(event, supervisor_events.FaultDue) and event.fault.kind in ("add", "remove")
            if changes_roster or isinstance(
                event, supervisor_events.FaultEnded | supervisor_events.StartDue | supervisor_events.FirstStartDue
            ):
                yield time_ns
