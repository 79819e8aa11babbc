"""Invariants 21 and 22 of docs/design/protocol.md: only a hung process is ended as such, and in time."""

from __future__ import annotations

from collections import defaultdict
from typing import TYPE_CHECKING

from workbench.faults.kinds import HANG
from workbench.protocol.settings import SECOND
from workbench.supervisor.hangs import compute_limit_s
from workbench.virtual.fuzz.journal_checks import broken

if TYPE_CHECKING:
    from workbench.virtual.world import World

SLACK_NS = SECOND // 1000
ProcessKey = tuple[int, int]
"""A learner, and the number of its process."""


class HangChecker:
    """Own account of steps and hangs, from the machines' inputs and actions and the supervisor's faults.

    Its steps include suspensions and slow-downs, so its limit is an upper bound of the one that the world applies.
    """

    def __init__(self) -> None:
        self._began_ns: dict[ProcessKey, int] = {}  # of the steps in progress
        self._longest_s: dict[int, float] = {}  # by learner
        self._stepped: set[ProcessKey] = set()
        self._targets: dict[int, ProcessKey] = {}  # by the number of a hang
        self._blocked_ns: dict[ProcessKey, int] = defaultdict(int)  # in the present step, while the process ran
        self._blocked: set[ProcessKey] = set()  # since the last event
        self._checked_ns = 0

    def note_start_of_step(self, world: World, learner: int) -> None:
        self._began_ns[learner, world.learners[learner].number] = world.now

    def note_end_of_step(self, world: World, learner: int) -> None:
        key = (learner, world.learners[learner].number)
        if key in self._blocked and world.now > self._checked_ns:
            broken("22: a step has ended under a hang", key)
        took_s = (world.now - self._began_ns.pop(key, world.now)) / SECOND
        self._longest_s[learner] = max(took_s, self._longest_s.get(learner, 0.0))
        self._stepped.add(key)
        self._blocked_ns.pop(key, None)

    def check(self, world: World) -> None:
        """Raise `InvariantBroken` if a healthy process was ended as hung, or a hung one has outlasted its limit."""
        for key in self._blocked:
            self._blocked_ns[key] += world.now - self._checked_ns
            self._check_limit(world, key)
        self._checked_ns = world.now
        self._blocked = self._find_blocked(world)

        for managed in world.supervisor.learners:
            if managed.hung_number and (managed.learner, managed.hung_number) not in self._targets.values():
                broken("21: ended as hung without a hang", (managed.label, managed.hung_number))

    def _find_blocked(self, world: World) -> set[ProcessKey]:
        """Return the running processes whose step is under a hang."""
        blocked = set()
        faults = world.supervisor.injector.acting
        for learner in filter(faults.is_hung, faults.learners):
            process = world.learners[learner]
            key = (learner, process.number)
            for acting in faults.of(learner):
                if acting.fault.kind == HANG and self._targets.setdefault(acting.number, key) != key:
                    broken("21: a hang has passed to the next process", key)
            if process.alive and not process.stops and key in self._began_ns:
                blocked.add(key)
        return blocked

    def _check_limit(self, world: World, key: ProcessKey) -> None:
        learner, _number = key
        floor_s = world.config.machine.hang_limit_s
        limit_s = compute_limit_s(floor_s, self._longest_s.get(learner), is_first=key not in self._stepped)
        if self._blocked_ns[key] > limit_s * SECOND + SLACK_NS:
            broken("22: a hang outlasts its limit", (key, self._blocked_ns[key] / SECOND, limit_s))
