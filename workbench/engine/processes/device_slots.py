"""Seats of the learners that a supervisor starts on its own host: a seat stands for a group of accelerators."""

from __future__ import annotations

import itertools
from collections.abc import Sequence

from workbench.config import RunConfig
from workbench.host.accelerators import TPU
from workbench.supervisor.events import REMOVED, ManagedProcess
from workbench.training.placement import group_of


class DeviceSlots:
    """A learner of the start has the seat of its number; an added one takes the lowest that is vacant, and keeps it."""

    def __init__(self, config: RunConfig, learners: Sequence[ManagedProcess]) -> None:
        self._config, self._learners = config, learners
        self._seats = {learner: learner for learner in range(config.learners)}

    def of(self, learner: int) -> int:
        if learner not in self._seats:
            self._seats[learner] = self._vacant()
        return self._seats[learner]

    def has_room(self) -> bool:
        """Return whether one more learner could start; only TPU chips cannot be shared."""
        group = group_of(self._config, self._vacant())
        held = {device for seat in self._taken() for device in group_of(self._config, seat)}
        return not any(device.platform == TPU and device in held for device in group)

    def _taken(self) -> set[int]:
        return {seat for learner, seat in self._seats.items() if self._learners[learner].state != REMOVED}

    def _vacant(self) -> int:
        taken = self._taken()
        return next(seat for seat in itertools.count() if seat not in taken)
