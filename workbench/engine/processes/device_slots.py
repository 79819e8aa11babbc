"""Device slots of the learners that a supervisor starts on its own host: a slot is a group of accelerators."""

from __future__ import annotations

import itertools
from collections.abc import Sequence

from workbench.config import RunConfig
from workbench.host.accelerators import TPU
from workbench.supervisor.events import REMOVED, ManagedProcess
from workbench.training.placement import group_of


class DeviceSlots:
    """Initial learner m has slot m; an added learner takes the lowest vacant slot, and keeps it across restarts."""

    def __init__(self, config: RunConfig, learners: Sequence[ManagedProcess]) -> None:
        self._config, self._learners = config, learners
        self._slots = {learner: learner for learner in range(config.learners)}

    def of(self, learner: int) -> int:
        if learner not in self._slots:
            self._slots[learner] = self._vacant()
        return self._slots[learner]

    def has_room(self) -> bool:
        """Return whether one more learner could start; only TPU chips cannot be shared."""
        group = group_of(self._config, self._vacant())
        held = {device for device_slot in self._taken() for device in group_of(self._config, device_slot)}
        return not any(device.platform == TPU and device in held for device in group)

    def _taken(self) -> set[int]:
        return {device_slot for learner, device_slot in self._slots.items() if self._learners[learner].state != REMOVED}

    def _vacant(self) -> int:
        taken = self._taken()
        return next(device_slot for device_slot in itertools.count() if device_slot not in taken)
