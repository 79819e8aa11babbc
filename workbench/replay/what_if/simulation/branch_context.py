"""A world that is being put into the state of a branch, with all that its parts are restored from."""

from collections.abc import Callable
from typing import Any

from workbench.faults.active import TO_LEARNER
from workbench.faults.kinds import Fault
from workbench.replay.what_if.incidents.outages import list_outage_faults
from workbench.replay.what_if.plan import WhatIfPlan
from workbench.replay.what_if.recompute.branch_point import LearnerAtBranch
from workbench.replay.what_if.recompute.schedule import BranchPoint, ScheduleReplay
from workbench.replay.what_if.timing.durations import RecordedDurations
from workbench.replay.what_if.timing.fault_spans import AT_SYNCER, BLOCKING, FaultSpans
from workbench.virtual.jax_backend import JaxBackend
from workbench.virtual.world import World


class BranchContext:
    """The ``world`` under construction, and the sources of its state.

    Parameters
    ----------
    world : World
        A new world whose syncer has its state machine at the branch already.
    plan : WhatIfPlan
    replay : ScheduleReplay
        The recomputation, which has stopped at the branch. It is only read.
    branch : BranchPoint
    learners : dict of int to LearnerAtBranch
        The state machines that the world takes over.

    Attributes
    ----------
    now_ns, past_ns : int
        The time at which the world begins, and the last one at which all has happened as on the tape.
    earlier_faults : list of RecordedFault
        The kept faults that were injected before the branch.
    syncer_kill : Fault or None
        The fault, or the outage as a fault, that keeps the syncer down at the branch.
    """

    def __init__(
        self,
        world: World,
        plan: WhatIfPlan,
        replay: ScheduleReplay,
        branch: BranchPoint,
        learners: dict[int, LearnerAtBranch],
    ) -> None:
        assert isinstance(world.arithmetic, JaxBackend) and isinstance(world.durations, RecordedDurations)
        self.world = world
        self.backend = world.arithmetic
        self.durations = world.durations
        self.measured = world.durations.measured
        self.syncer_state = world.syncer.machine.state
        self.plan = plan
        self.parent = plan.parent
        self.replay = replay
        self.branch = branch
        self.learners = learners
        self.now_ns = branch.time_ns
        self.past_ns = branch.past_ns
        self.spans = FaultSpans.from_parent(plan.parent)
        self.earlier_faults = [kept for kept in plan.incidents.kept_faults if kept.time_ns < branch.time_ns]
        self.syncer_kill = self._find_syncer_kill()

    def _find_syncer_kill(self) -> Fault | None:
        """Return the kill or outage that has hit the syncer by the branch, if its restart is still to come."""
        faults = [recorded.fault for recorded in self.earlier_faults if recorded.had_effect]
        for fault in faults + list_outage_faults(self.plan.incidents.repeated_outages):
            has_begun = fault.kind == "kill_syncer" and fault.at_ns <= self.past_ns
            if has_begun and self.now_ns < fault.at_ns + max(fault.for_ns, 1):
                return fault
        return None

    def schedule(self, time_ns: int, call: Callable[..., None], *arguments: Any) -> None:
        """Schedule a call for the time at which it was due, or for the world's start if that is later."""
        self.world.at(max(time_ns, self.now_ns), call, arguments)

    def find_unhindered_arrival_ns(
        self, learner: int, direction: int, channel: int, sent_ns: int, arrival_ns: int
    ) -> int:
        """Return when a message in flight would have arrived without the faults and outages after the branch.

        Those that the plan keeps will hold it up again.

        Parameters
        ----------
        learner, direction, channel : int
            The message's way.
        sent_ns, arrival_ns : int
            Its times on the tape, on the syncer's clock.
        """
        if self.parent.has_outside_world:
            spans = self.spans.list_spans(BLOCKING, learner) + self.spans.list_spans(BLOCKING, AT_SYNCER)
        else:  # only a receiver that stands still delays a virtual message
            receiver = learner if direction == TO_LEARNER else AT_SYNCER
            spans = self.spans.list_spans(("stall", "stall_syncer"), receiver)
        starts_ns = [start_ns for start_ns, _end_ns in spans if self.past_ns < start_ns < arrival_ns]
        if not starts_ns:
            return arrival_ns

        left_ns = max(sent_ns, self.measured.find_free_times_ns(learner, sent_ns + 1)[direction][channel])
        expected_ns = left_ns + self.durations.get_link(learner, direction).latency_ns
        # It cannot have been due before the fault began, or the tape would have it arrive then.
        return min(arrival_ns, max(expected_ns, min(starts_ns) + 1))
