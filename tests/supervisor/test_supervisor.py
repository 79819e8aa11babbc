"""Restarts and the end of a run, decided by the supervisor's machine in virtual time."""

from heapq import heappop, heappush
from itertools import count
from typing import Any

import pytest

from tests.messages import assert_mentions
from tests.virtual.worlds import SECOND, config_of, of_kind, world_of
from workbench.protocol.records import Kind, Record, process_of
from workbench.supervisor import events as ev
from workbench.supervisor.events import ManagedProcess
from workbench.supervisor.machine import AGAINST, DONE, LOST, UNFINISHED, Supervisor
from workbench.virtual import lifecycle
from workbench.virtual.world import World

CONFIG = config_of({"step_model": "fixed", "start_s": 0.2}, learners=2, rounds=200, quorum=1)


def starts(world: World, learner: int) -> list[Record]:
    return [r for r in of_kind(world, Kind.PROCESS_STARTED) if r.peer == process_of(learner)]


def crash(world: World, learner: int, steps: int = 0) -> None:
    """End the present or next process of a learner after so many steps, without a fault."""
    world.run(
        until=lambda w: (
            learner in w.learners and w.learners[learner].alive and w.learners[learner].machine.state.n >= steps
        )
    )
    lifecycle.kill_learner(world, learner, "exit 3")


def test_a_learner_that_never_steps_is_started_ever_later_and_fails_after_five_starts() -> None:
    world = world_of(CONFIG)
    for _ in range(5):
        crash(world, 1)
    failed = world.supervisor.learners[1]
    world.run(until_ns=world.now + 60 * SECOND)
    assert [r.time_ns / SECOND for r in starts(world, 1)] == [0.0, 0.5, 1.5, 3.5, 7.5]
    assert failed.state == "failed" and not failed.alive
    assert world.supervisor.ending.outcome()[0] == AGAINST


def test_a_learner_can_be_started_again_and_a_step_resets_the_back_off() -> None:
    world = world_of(CONFIG)
    for _ in range(5):
        crash(world, 1)
    revived = world.supervisor.learners[1]
    world.run(until_ns=8 * SECOND)
    world.dispatch(ev.StartDue(revived, revived.number))
    for steps in (2, 4):
        crash(world, 1, steps)
        ended = world.now
        world.run(until=lambda w: w.learners[1].alive)
        assert world.now - ended == SECOND // 2
    assert revived.state == "starting" and revived.failed_starts == 0


def test_an_added_learner_goes_on_counting_its_starts_after_a_resume() -> None:
    machine = Supervisor(2, 0)
    machine.numbers = {process_of(2): 4}  # the syncer takes a number that is no later for that of a dead process
    actions = machine.handle(0, ev.RosterChanged(added=(2,), removed=()))
    assert [(start.managed.learner, start.managed.number) for start in actions] == [(2, 5)]


def test_the_record_of_an_end_has_no_line_of_an_earlier_process() -> None:
    machine = Supervisor(1, 0)
    learner = machine.learners[0]
    learner.line = "no room"
    learner.line_of = 1
    for number, detail in ((1, {"line": "no room"}), (2, {})):
        record = machine.handle(0, ev.ProcessEnded(learner, number, "exit 1"))[0]
        assert (record.columns["value"], record.columns["detail"]) == (number, detail)


@pytest.mark.parametrize(
    ("trouble", "code"), [("fails", AGAINST), ("hangs", AGAINST), ("recovers", DONE), ("removed", DONE)]
)
def test_a_learner_that_never_managed_to_start_counts_against_the_run(trouble: str, code: int) -> None:
    machine = Supervisor(2, 0)
    learner = machine.learners[1]
    machine.handle(0, ev.StartDue(learner, 0))
    if trouble == "hangs":
        learner.overdue = True
    else:
        machine.handle(0, ev.ProcessEnded(learner, 1, "exit 3"))
    if trouble == "recovers":
        machine.handle(0, ev.ProcessHealthy(learner))
    if trouble == "removed":
        machine.handle(0, ev.RosterChanged(added=(), removed=(1,)))
    assert machine.ending.outcome()[0] == code


class Office:
    """Processes that start at once and end when they are told to, except those in ``hangs``."""

    def __init__(self, hangs: tuple[str, ...] = (), learners_step: bool = True) -> None:
        self.learners_step = learners_step
        self.machine = Supervisor(2, 0)
        self.hangs = hangs
        self.now = 0
        self.heap: list[tuple[int, int, Any]] = []
        self.order = count()
        machine = self.machine
        for managed in (machine.syncer, *machine.learners, machine.evaluator, machine.recorder):
            self.tell(ev.StartDue(managed, 0))

    def tell(self, event: Any) -> None:
        for action in self.machine.handle(self.now, event):
            match action:
                case ev.WakeAt(at_ns=at_ns, event=later):
                    heappush(self.heap, (at_ns, next(self.order), later))
                case ev.StartProcess(managed=managed):
                    self.tell(ev.ProcessStarted(managed, managed.number, {}))
                    if managed.learner >= 0 and self.learners_step:
                        self.tell(ev.ProcessHealthy(managed))
                case ev.SignalProcess(managed=managed, name="SIGKILL"):
                    self.end(managed, "SIGKILL")
                case ev.CloseJournal():
                    for managed in (self.machine.syncer, self.machine.evaluator, self.machine.recorder):
                        if managed.alive and managed.label not in self.hangs:
                            managed.state = "done"
                            self.end(managed, "exit 0")

    def end(self, managed: ManagedProcess, how: str, has_answered: bool = True) -> None:
        if managed.alive:
            self.tell(ev.ProcessEnded(managed, managed.number, how, has_answered))

    def end_each_start(self, managed: ManagedProcess, how: str) -> None:
        """End a process without an answer or any progress, until it is not started again."""
        while managed.alive:
            self.end(managed, how, has_answered=False)
            while managed.state == "waiting":
                self.now, _, event = heappop(self.heap)
                self.tell(event)

    def until_over(self) -> float:
        """Return the time of the end [s]."""
        while not self.machine.ending.over:
            self.now, _, event = heappop(self.heap)
            self.tell(event)
        return self.now / SECOND


def test_a_run_ends_when_all_have_left_and_the_last_evaluation_is_done() -> None:
    office = Office()
    office.tell(ev.EvaluationStatus(True))
    office.tell(ev.SyncerFinished("rounds"))
    for learner in office.machine.learners:
        office.end(learner, "exit 0")
    assert not office.machine.ending.closing
    office.tell(ev.EvaluationStatus(False, 2.0))
    assert office.machine.ending.over and office.machine.ending.outcome() == (DONE, "")


@pytest.mark.parametrize(
    ("hangs", "event", "seconds", "code"),
    [
        ((), ev.SyncerFinished("rounds"), 3.0, DONE),
        (("recorder",), ev.ShutdownRequested("owner_gone", hurry=True), 4.0, DONE),
        (("recorder",), ev.RunAborted(LOST, "no room"), 30.0, LOST),
        (("recorder",), ev.SyncerFinished("rounds"), 60.0, LOST),
    ],
)
def test_a_hung_process_does_not_hold_up_the_end_of_a_run(
    hangs: tuple[str, ...], event: Any, seconds: float, code: int
) -> None:
    office = Office(hangs)
    office.tell(event)
    assert (office.until_over(), office.machine.ending.outcome()[0]) == (seconds, code)


def awaiting_evaluation(reason: str = "rounds") -> Office:
    office = Office()
    office.tell(ev.EvaluationStatus(True))
    if reason != "rounds":
        office.tell(ev.ShutdownRequested(reason))
    office.tell(ev.SyncerFinished(reason))
    for learner in office.machine.learners:
        office.end(learner, "exit 0")
    return office


@pytest.mark.parametrize(
    ("reason", "events", "seconds", "code"),
    [
        ("rounds", [(7001, ev.EvaluationStatus(False))], 7001, DONE),
        ("stopped", [(200, ev.EvaluationStatus(False))], 200, DONE),
        ("rounds", [(100, ev.ShutdownRequested("SIGTERM"))], 120, AGAINST),
        ("rounds", [(100, ev.ShutdownRequested("owner_gone", hurry=True))], 104, DONE),
        ("SIGTERM", [], 60, DONE),
        ("rounds", [(1, ev.EvaluationFailed("no memory")), (2, ev.EvaluationStatus(False))], 2, AGAINST),
    ],
)
def test_the_end_waits_for_an_evaluation_as_long_as_it_works(reason, events, seconds, code) -> None:
    office = awaiting_evaluation(reason)
    for at_s, event in events:
        heappush(office.heap, (at_s * SECOND, next(office.order), event))
    assert (office.until_over(), office.machine.ending.outcome()[0]) == (seconds, code)


def test_the_tape_gets_its_whole_time_after_a_long_evaluation() -> None:
    office = awaiting_evaluation()
    office.hangs = ("recorder",)
    heappush(office.heap, (299 * SECOND, next(office.order), ev.EvaluationStatus(False)))
    assert (office.until_over(), office.machine.ending.outcome()[0]) == (359, LOST)


@pytest.mark.parametrize(("deaths", "code"), [(2, DONE), (3, AGAINST)])
def test_an_evaluator_that_dies_at_the_end_is_started_again_and_then_named(deaths, code) -> None:
    office = awaiting_evaluation()
    for _ in range(deaths):
        assert office.machine.evaluator.alive
        office.end(office.machine.evaluator, "SIGSEGV")
    office.tell(ev.EvaluationStatus(False))
    assert office.machine.ending.over
    assert office.machine.ending.outcome()[0] == code
    assert ("SIGSEGV" in office.machine.ending.outcome()[1]) == (code == AGAINST)


def test_an_evaluator_that_stays_down_during_a_run_fails_it() -> None:
    office = Office()
    for _ in range(5):
        office.end(office.machine.evaluator, "exit 3")
        if office.heap:
            office.now, _, event = heappop(office.heap)
            office.tell(event)
    assert office.machine.ending.outcome()[0] == AGAINST


def test_a_run_is_lost_with_a_syncer_that_fails_five_times() -> None:
    office = Office()
    for _ in range(5):
        office.end(office.machine.syncer, "exit 1")
        while not office.machine.syncer.alive and not office.machine.ending.line:
            office.now, _, event = heappop(office.heap)
            office.tell(event)
    assert office.machine.ending.outcome()[0] == LOST


def test_the_time_for_the_checkpoint_of_a_stop_does_not_count_against_the_end() -> None:
    office = Office()
    office.tell(ev.ShutdownRequested("stopped"))
    for at_s in (1, 50, 100):
        heappush(office.heap, (at_s * SECOND, next(office.order), ev.CheckpointSaving()))
    assert (office.until_over(), office.machine.ending.outcome()[0]) == (160.0, LOST)


@pytest.mark.parametrize(("has_answered", "code"), [(True, DONE), (False, LOST)])
def test_a_preparer_that_exits_with_code_0_must_have_answered(has_answered, code) -> None:
    machine = Supervisor(1, 0)
    machine.handle(0, ev.StartDue(machine.preparer, 0))
    machine.handle(0, ev.ProcessEnded(machine.preparer, 1, "exit 0", has_answered))
    assert machine.ending.outcome()[0] == code
    assert machine.ending.over != has_answered
    assert ("prepare.log" in machine.ending.outcome()[1]) != has_answered


@pytest.mark.parametrize(
    ("has_answered", "reason", "state"), [(True, "exit 0", "ended"), (False, UNFINISHED, "waiting")]
)
def test_a_learner_that_exits_with_code_0_has_left_only_if_it_said_so(has_answered, reason, state) -> None:
    machine = Supervisor(1, 0)
    (learner,) = machine.learners
    machine.handle(0, ev.StartDue(learner, 0))
    record = machine.handle(0, ev.ProcessEnded(learner, 1, "exit 0", has_answered))[0]
    assert (record.columns["reason"], learner.state) == (reason, state)


@pytest.mark.parametrize(("label", "code"), [("syncer", LOST), ("L1", AGAINST), ("evaluator", AGAINST)])
def test_a_process_that_always_exits_with_code_0_and_no_answer_fails_the_run_by_name(label, code) -> None:
    office = Office(learners_step=False)
    machine = office.machine
    managed = {"syncer": machine.syncer, "L1": machine.learners[1], "evaluator": machine.evaluator}[label]
    office.end_each_start(managed, "exit 0")
    assert (managed.number, machine.ending.outcome()[0]) == (ev.FAILED_STARTS_MAX, code)
    assert_mentions(machine.ending.outcome()[1], label)


def finished_office(hangs: tuple[str, ...] = ()) -> Office:
    office = Office(hangs)
    office.tell(ev.SyncerFinished("rounds"))
    for learner in office.machine.learners:
        office.end(learner, "exit 0")
    return office


@pytest.mark.parametrize("how", ["exit 0", "SIGSEGV"])
def test_a_recorder_that_cannot_close_the_tape_ends_the_run_at_once_and_is_named(how) -> None:
    office = finished_office(hangs=("recorder",))
    office.end_each_start(office.machine.recorder, how)
    code, line = office.machine.ending.outcome()
    assert (office.machine.ending.over, office.now / SECOND, code) == (True, 7.5, LOST)
    assert_mentions(line, "recorder")


@pytest.mark.parametrize(("closes", "code"), [(True, DONE), (False, LOST)])
def test_a_recorder_that_failed_during_the_run_is_started_once_more_for_its_end(closes, code) -> None:
    office = Office()
    recorder = office.machine.recorder
    office.end_each_start(recorder, "SIGSEGV")
    office.hangs = () if closes else ("recorder",)
    office.tell(ev.SyncerFinished("rounds"))
    for learner in office.machine.learners:
        office.end(learner, "exit 0")
    if closes:
        recorder.state = "done"
    office.end(recorder, "exit 0")
    assert office.machine.ending.over
    assert (recorder.number, office.machine.ending.outcome()[0]) == (ev.FAILED_STARTS_MAX + 1, code)


@pytest.mark.parametrize(("cause", "code"), [("crash", AGAINST), ("injected", DONE), ("eviction", DONE)])
def test_a_syncer_that_dies_before_it_has_closed_the_journal_is_named(cause, code) -> None:
    office = finished_office(hangs=("syncer",))
    machine = office.machine
    if cause == "injected":
        machine.starts.expect_end(machine.syncer, ev.NEVER)
    if cause == "eviction":
        office.tell(ev.ShutdownRequested("SIGTERM"))
    office.end(machine.syncer, "exit 0" if cause == "crash" else "SIGKILL")
    assert (machine.ending.over, machine.ending.outcome()[0]) == (True, code)
    assert ("syncer" in machine.ending.outcome()[1]) == (code == AGAINST)


def test_the_last_evaluation_is_not_awaited_without_a_syncer_to_record_it() -> None:
    office = awaiting_evaluation()
    office.end(office.machine.syncer, "SIGKILL")
    assert (office.machine.ending.over, office.machine.ending.outcome()[0]) == (True, AGAINST)
    assert_mentions(office.machine.evaluation.failure, "syncer", "SIGKILL")
