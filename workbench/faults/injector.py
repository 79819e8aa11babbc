"""Faults: when each is injected, what it does, and how it ends."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from typing import TYPE_CHECKING

from workbench.faults.active import ActiveFault, ActiveFaults, seeded
from workbench.faults.kinds import DOWN, FAULTS, FOR, HANG, LATER, PREEMPT, PROCESS_ENDED, Fault, ended, injected
from workbench.faults.plan import RemainingPlan, has_passed, planned_words
from workbench.protocol.records import Kind
from workbench.supervisor import events as ev
from workbench.supervisor.events import NEVER, ManagedProcess

if TYPE_CHECKING:
    from workbench.supervisor.machine import Supervisor


class FaultInjector:
    """Planned and requested faults."""

    def __init__(self, core: Supervisor) -> None:
        self._core = core
        self.acting = ActiveFaults()  # on learners' links and steps, now
        self.waiting: list[Fault] = []  # for a round, a state of one, or a merge
        self.late: dict[int, Fault] = {}  # learners that start later than the others
        self.held: dict[int, int] = {}  # the same in a resumed run: when [ns]
        self.injections = 0  # number of the last fault
        self.effect = False  # whether the last fault had a target
        self.skipped: list[str] = []  # faults that came due while nothing ran
        self._timed: list[Fault] = []
        self._outages = 0  # repeated ones, which act under negative numbers
        self._began = False
        self._zero_ns: int | None = None
        self._open: dict[int, tuple[ActiveFault, int, int]] = {}

    # the plan

    def plan(self, faults: Iterable[Fault]) -> None:
        for fault in faults:
            if fault.kind == "late":
                self.late[fault.learner] = fault
            elif fault.is_tied:
                self.waiting.append(fault)
            elif self._began:
                self._schedule(fault)
            else:
                self._timed.append(fault)

    def begin(self, zero_ns: int | None) -> None:
        """Start the plan, or continue it in a resumed run: faults that came due meanwhile are skipped."""
        if self._began:
            return
        self._began = True
        if self._zero_ns is None:
            self._zero_ns = self._core.now if zero_ns is None else zero_ns
        timed = self._timed
        self._timed = []
        for fault in timed:
            if self._zero_ns + fault.at_ns < self._core.now:
                self._skip(fault)
            else:
                self._schedule(fault)

    def _schedule(self, fault: Fault) -> None:
        self._core.wake_at((self._zero_ns or 0) + fault.at_ns, ev.FaultDue(fault))

    def go_on(self, rest: RemainingPlan, merges: int, round_: int) -> None:
        """Resume the rest of a plan: faults not yet injected are still to come, lasting ones act on."""
        now = self._core.now
        self.injections = rest.injections
        if self._zero_ns is None and rest.began_ns >= 0:
            self._zero_ns = rest.began_ns
        to_come = []
        for fault in rest.to_come:
            if self._zero_ns is not None and has_passed(fault, now - self._zero_ns, merges, round_):
                self._skip(fault)
            else:
                to_come.append(fault)
        self.plan(to_come)
        for number, fault, began_ns in rest.acting:
            if fault.kind == "late":
                self.held[fault.learner] = began_ns + fault.for_ns
            else:
                self._last(ActiveFault(number, fault), began_ns)
                self.end_hangs(fault.learner)  # a resumed run has new processes

    def progress(self, merges: int, round_: int, states: frozenset[int]) -> None:
        """Inject the first fault whose round, state or merge has come, then look for the next."""
        for fault in self.waiting:
            if fault.at_round >= 0:
                come = round_ >= fault.at_round
            else:
                come = merges >= fault.at_merge if fault.at_merge >= 0 else fault.round_state in states
            if come:
                self.waiting.remove(fault)
                self.inject(fault)
                self._core.wake_at(None, ev.SyncerProgressed(merges, round_, states))
                return

    def first_start(self, managed: ManagedProcess) -> None:
        """Start a learner with the run, or later if a fault says so."""
        core = self._core
        late = self.late.get(managed.learner)
        if managed.learner in self.held:
            core.wake_at(max(core.now, self.held[managed.learner]), ev.StartDue(managed, managed.number))
        elif late is None or not self.inject(late):
            core.starts.start(managed)

    # injection

    def due(self, fault: Fault) -> None:
        """Inject a fault, or let it wait for a state of a round."""
        if fault.round_state < 0:
            self.inject(fault)
        else:
            self.waiting.append(fault)

    def inject(self, fault: Fault) -> bool:
        """Inject a fault now; on a target that is gone it is recorded as without effect."""
        core = self._core
        self.injections += 1
        seed = seeded(fault, self.injections, core.seed)
        active = ActiveFault(self.injections, replace(fault, seed=seed))
        self.effect = not core.ending.finished and self._act(active, core.now)
        # Misses are recorded too: a resume counts the records to find what is left of the plan.
        core.record(Kind.FAULT_INJECTED, **injected(fault, active.number, core.now, self.effect))
        self._schedule_repeat(fault)
        return self.effect

    def _skip(self, fault: Fault) -> None:
        """Record a fault that came due while nothing ran, without injecting it."""
        self.injections += 1
        columns = injected(fault, self.injections, self._core.now, False, skipped=True)
        self._core.record(Kind.FAULT_INJECTED, **columns)
        self.skipped.append(planned_words(fault))
        self._schedule_repeat(fault)

    def _schedule_repeat(self, fault: Fault) -> None:
        if fault.every_ns and fault.times != 1 and not self._core.ending.finished:
            later = replace(fault, at_round=-1, at_merge=-1, times=max(0, fault.times - 1))
            self._core.wake_at(self._core.now + fault.every_ns, ev.FaultDue(later))

    def _act(self, acting: ActiveFault, began_ns: int, used: int = 0) -> bool:
        """Start a fault's effect; return whether its target was there."""
        core = self._core
        fault = acting.fault
        row = FAULTS[acting.fault.kind]
        if row.acts_on == "roster":
            has_target = core.syncer.alive and not core.refuses(fault)
            core.do(ev.ChangeRoster(fault))
            return has_target
        if core.standalone and fault.learner >= 0:
            return False
        target = core.target(fault)
        if row.acts_on == "link" and (target is None or target.state not in ("ended", "failed")):
            self._last(acting, began_ns)
        elif target is None:
            return False
        elif LATER in row.parameters:
            core.wake_at(core.now + fault.for_ns, ev.StartDue(target, target.number))
        elif not target.alive:
            return False
        elif row.acts_on == "steps":
            self._last(acting, began_ns)
        elif row.acts_on == "numbers":
            self._open[acting.number] = acting, began_ns, target.number
            core.do(ev.InjectFault(target, acting, used))
        elif DOWN in row.parameters:
            core.starts.expect_end(target, core.now + fault.for_ns if fault.for_ns else NEVER)
            if fault.kind == "exit":
                core.do(ev.InjectFault(target, acting))
            else:
                core.do(ev.SignalProcess(target, "SIGTERM" if fault.kind == PREEMPT else "SIGKILL"))
        else:
            self._open[acting.number] = acting, began_ns, target.number
            target.stops += 1
            if target.stops == 1:
                core.do(ev.SignalProcess(target, "SIGSTOP"))
            core.wake_at(began_ns + fault.for_ns, ev.FaultEnded(acting.number))
        return True

    def _last(self, acting: ActiveFault, began_ns: int) -> None:
        """Have a fault act until its time is over, it is used up, or its learner is healed."""
        core = self._core
        fault = acting.fault
        self._open[acting.number] = acting, began_ns, 0
        self.acting.begin(acting)
        self._publish_link_faults(fault.learner)
        if fault.for_ns:
            core.wake_at(max(core.now, began_ns + fault.for_ns), ev.FaultEnded(acting.number))

    def take_up(self, fault: Fault, began_ns: int, effect: bool, used: int) -> None:
        """Continue a fault that was injected before this machine's time, with what is left of it."""
        row = FAULTS[fault.kind]
        self.injections += 1
        is_over = fault.for_ns and began_ns + fault.for_ns <= self._core.now
        at_once = row.acts_on == "roster" or row.parameters in ((DOWN,), (LATER,))
        if effect and not (is_over or at_once) and used < fault.count:
            self._act(ActiveFault(self.injections, fault), began_ns, used)

    def repeat_outage(self, fault: Fault) -> None:
        """Let a fault act for the rest of its time without a record, as the outage that it stands for had none."""
        self._outages += 1
        is_over = fault.for_ns and fault.at_ns + fault.for_ns <= self._core.now
        if not is_over and not self._core.ending.finished:
            self._act(ActiveFault(-self._outages, fault), fault.at_ns)

    # ends

    def over(self, number: int, why: str) -> None:
        """End a fault, unless that has happened; a process that it suspended continues, if no other one does that."""
        if number not in self._open:
            return
        core = self._core
        acting, began_ns, start = self._open.pop(number)
        fault = acting.fault
        target = core.target(acting.fault)
        row = FAULTS[fault.kind]
        suspended = target if row.acts_on == "process" and FOR in row.parameters else None
        if suspended is not None:
            if suspended.number != start or not suspended.alive:
                return
            suspended.stops -= 1
        if self.acting.end(fault.learner, number) is not None:
            self._publish_link_faults(fault.learner)
        if number > 0:
            core.record(Kind.FAULT_ENDED, **ended(fault, number, began_ns, core.now, why))
        if suspended is not None and not suspended.stops:
            core.do(ev.SignalProcess(suspended, "SIGCONT"))

    def heal(self, learner: int) -> None:
        for acting in self.acting.of(learner):
            self.over(acting.number, "healed")

    def end_hangs(self, learner: int) -> None:
        """End the hangs of a learner whose process is gone."""
        for acting in self.acting.of(learner):
            if acting.fault.kind == HANG:
                self.over(acting.number, PROCESS_ENDED)

    def _publish_link_faults(self, learner: int) -> None:
        self._core.do(ev.SetLinkFaults(learner, self.acting.of(learner)))
