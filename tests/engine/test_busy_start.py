"""A start on a busy cluster: learners that load for long are waited for, and a run that begins short says so."""

import os
import threading
from pathlib import Path
from unittest.mock import Mock

import pytest

import workbench as wb
from tests.engine.multihost_helpers import ByHand
from tests.engine.real_runs import GUARD_S, of_kind, records_of, tiny, until
from tests.virtual.worlds import config_of, finished, world_of
from workbench.analysis.metrics.incidents import find_late_learners
from workbench.analysis.tables import tables_of_records
from workbench.cli.live import new_notices
from workbench.engine.remote import loading_notices
from workbench.engine.supervisor.clock import RunClock
from workbench.engine.supervisor.coordinators import StartBarrier
from workbench.faults.kinds import Fault
from workbench.protocol.records import Kind
from workbench.protocol.settings import SECOND
from workbench.protocol.syncer.loading_learners import START_LIMITS_MAX
from workbench.replay.machines import rerun_machines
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


@pytest.mark.slow
@pytest.mark.usefixtures("real_processes")
def test_local_learners_that_load_for_longer_than_the_limit_begin_together(tmp_path: Path) -> None:
    with wb.launch(tiny(learners=3, rounds=6, quorum=1, start_limit_s=2.0), tmp_path / "run") as run:
        run.wait(timeout_s=GUARD_S)
    (began,) = of_kind(records_of(run.path), Kind.ROUNDS_BEGAN)
    assert (began.reason, began.value) == ("all", 3)


HELD_WEIGHTS = """
import os, sys, time

if "workbench.engine.remote.standalone_learner" in sys.orig_argv:
    import workbench.training.tensors.initial_weights as module

    def make_when_released(config, make=module.initial_weights):
        while not os.path.exists("released"):
            time.sleep(0.05)
        return make(config)

    module.initial_weights = make_when_released
"""
"""A ``sitecustomize`` under which a learner goes on loading until the file ``released`` exists."""
START_LIMIT_S = 40.0


@pytest.mark.slow
@pytest.mark.usefixtures("real_processes")
@pytest.mark.timeout(900)
def test_a_standalone_learner_that_loads_for_longer_than_the_limit_is_waited_for(tmp_path: Path) -> None:
    (tmp_path / "sitecustomize.py").write_text(HELD_WEIGHTS)
    hand = ByHand(tmp_path, rounds=12, quorum=1, lead=6, start_limit_s=START_LIMIT_S)
    try:
        run = hand.run
        hand.learner(1, "slow", within=["env", f"PYTHONPATH={tmp_path}:{os.environ['PYTHONPATH']}"])
        until(lambda: run.status().get("loading") == [1], "the slow learner has given a sign")
        hand.learner(0, "quick")
        until(lambda: hand.state(0)["state"] == "connected", "the quick learner has joined", guard_s=3 * GUARD_S)
        overdue_s = run.status()["elapsed_s"] + START_LIMIT_S + 2
        until(lambda: run.status()["elapsed_s"] > overdue_s, "the limit has passed once more")
        (tmp_path / "released").touch()
        assert hand.syncer.ended() == 0
    finally:
        hand.close()
    (began,) = of_kind(records_of(hand.run_path), Kind.ROUNDS_BEGAN)
    assert (began.reason, began.value) == ("all", 2)
    assert rerun_machines(hand.run_path).equal

    # A simulation from the start waits too, since it repeats the signs.
    simulated = wb.what_if(hand.run_path, resimulate=True, out=tmp_path / "simulated")
    (began,) = of_kind(simulated.tape.wb.records(), Kind.ROUNDS_BEGAN)
    assert (began.reason, began.value) == ("all", 2)
