"""A start on a busy cluster: learners that load for long are waited for, and a run that begins short says so."""

import threading
from unittest.mock import Mock

import pytest

from tests.engine.real_runs import GUARD_S
from tests.virtual.worlds import config_of, finished, world_of
from workbench.analysis.metrics.incidents import find_late_learners
from workbench.analysis.tables import tables_of_records
from workbench.cli.live import new_notices
from workbench.engine.remote import loading_notices
from workbench.engine.supervisor.clock import RunClock
from workbench.engine.supervisor.coordinators import StartBarrier
from workbench.faults.kinds import Fault
from workbench.protocol.settings import SECOND
from workbench.protocol.syncer.loading_learners import START_LIMITS_MAX
from workbench.supervisor.machine import Supervisor
from workbench.views.status import label_troubles


def test_a_standalone_learner_repeats_its_notice_until_it_has_loaded(monkeypatch: pytest.MonkeyPatch) -> None:
    notices = threading.Semaphore(0)
    ask = Mock(side_effect=lambda *arguments, readings: notices.release())
    monkeypatch.setattr(loading_notices, "ask", ask)
    monkeypatch.setattr(loading_notices, "NOTICE_EVERY_S", 0.001)
    threads = set(threading.enumerate())
    with loading_notices.announce_loading(Mock(learner=2)):
        assert notices.acquire(timeout=GUARD_S) and notices.acquire(timeout=GUARD_S)
    assert ask.call_args.args[2].learner == 2
    assert set(threading.enumerate()) <= threads


def test_the_syncer_hears_of_all_local_learners_before_the_first_one_joins() -> None:
    machine = Supervisor(2, seed=0)
    link = Mock()
    for managed in (machine.syncer, *machine.learners):
        managed.number = 1
        managed.link = link
    barrier = StartBarrier(machine, RunClock(), start_limit_s=60.0)
    for learner in machine.learners:
        barrier.ready(learner)
    assert [call.args[0] for call in link.send.mock_calls] == [{"joining": [0, 1]}, {"go": True}, {"go": True}]


@pytest.mark.parametrize(("is_alive", "limits"), [(True, START_LIMITS_MAX), (False, 1)])
def test_local_learners_wait_longer_for_one_whose_process_is_alive(is_alive: bool, limits: int) -> None:
    machine = Supervisor(2, seed=0)
    for managed in machine.learners:
        managed.number = 1
        managed.alive = is_alive
    clock = Mock()
    clock.after.side_effect = lambda delay_s, callback, *arguments: callback(*arguments)
    barrier = StartBarrier(machine, clock, start_limit_s=60.0)
    barrier.ready(machine.learners[0])
    assert barrier.away and machine.learners[1].overdue
    assert clock.after.call_count == limits


def test_the_summary_names_the_learners_that_missed_the_start() -> None:
    config = config_of({"start_s": 0.1}, learners=3, quorum=1, rounds=60, start_limit_s=1.0)
    late = [Fault("late", 0, 1, for_ns=2 * SECOND), Fault("late", 0, 2, for_ns=1000 * SECOND)]
    world = finished(world_of(config, late))
    assert find_late_learners(tables_of_records(world.records, config)) == [
        {"learner": 1, "joined_s": pytest.approx(1.1, abs=0.1)},
        {"learner": 2, "joined_s": None},
    ]


@pytest.mark.parametrize(("starts", "is_in_status"), [(0, True), (1, False)])
def test_the_log_names_a_short_start_and_the_status_does_until_all_have_joined(starts: int, is_in_status: bool) -> None:
    status = {"began_without": [1], "learners": [{"learner": 0, "starts": 1}, {"learner": 1, "starts": starts}]}
    assert ("start", 0) in new_notices(status)
    assert ("start" in dict(label_troubles(status))) == is_in_status
