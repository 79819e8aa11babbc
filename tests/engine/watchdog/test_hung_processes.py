"""Real processes that are alive but hung are named, write their stack, and are replaced; the runs replay."""

import signal
from pathlib import Path

import pytest

from tests.engine.real_runs import Journal, of_kind, records_of, tiny, until
from tests.engine.watchdog.obstacles import (
    LONG_S,
    MODEL,
    SHORT,
    Obstacles,
    await_hangs,
    await_merges,
    find_process,
    hangs_of,
    obstacle_config,
    read_log,
)
from workbench.analysis.metrics.incidents import dropouts
from workbench.analysis.tables import tables_of
from workbench.engine.launch import Run, launch
from workbench.protocol.records import EVALUATOR, SYNCER, Kind, process_of
from workbench.replay.exact import replay
from workbench.supervisor.machine import AGAINST, DONE, LOST
from workbench.tape import open_tape
from workbench.views.status import count_quorum

pytestmark = [pytest.mark.usefixtures("real_processes"), pytest.mark.timeout(1800)]


def await_return(run: Run, learner: int) -> None:
    """Wait until a learner is merged after the latest hang."""
    journal = Journal(run.path)
    since = journal.records().index(hangs_of(run.path)[-1])
    until(lambda: journal.is_merged(learner, since + 50), "it is merged again", LONG_S)


def list_states(run: Run) -> set[tuple[str, str]]:
    return {(hang["name"], hang["state"]) for hang in run.status()["hangs"]}


def test_a_frozen_syncer_and_a_hung_step_are_replaced(tmp_path: Path) -> None:
    with launch(tiny(1, **SHORT), tmp_path / "run") as run:
        run.wait(rounds=1, timeout_s=LONG_S)
        find_process(run, "syncer").suspend()
        await_hangs(run, 1)
        await_merges(run, 2)
        run.hang(0)
        await_hangs(run, 2)
        await_return(run, 0)
        assert list_states(run) == {("syncer", "replaced"), ("L0", "replaced")}
    assert run.outcome() == (DONE, "")
    assert [(hang.peer, hang.reason) for hang in hangs_of(run.path)] == [(SYNCER, "syncer"), (process_of(0), "step")]
    assert "in _turn" in read_log(run, "syncer")


@pytest.mark.slow
def test_a_blocked_data_function_and_a_frozen_syncer_are_replaced(tmp_path: Path, obstacles: Obstacles) -> None:
    with launch(obstacle_config(**SHORT), tmp_path / "run") as run:
        run.wait(rounds=3, timeout_s=LONG_S)
        obstacles.put("data-L1", "block")
        await_hangs(run, 1)
        await_return(run, 1)
        find_process(run, "syncer").suspend()
        hangs = await_hangs(run, 2)
        await_merges(run, 2)
        assert list_states(run) >= {("L1", "replaced"), ("syncer", "replaced")}
    assert run.outcome() == (DONE, "")
    assert [(hang.peer, hang.reason) for hang in hangs] == [(process_of(1), "data"), (SYNCER, "syncer")]
    assert all(hang.value >= hang.detail["limit_s"] for hang in hangs) and hangs[0].detail["step"] > 0
    assert "in meet_obstacle" in read_log(run, "L1") and "in _turn" in read_log(run, "syncer")
    dropout = dropouts(tables_of(open_tape(run.path)), 2)[-1]  # for --strict
    assert (dropout["learner"], dropout["reason"]) == ("L1", "hung")
    assert replay(run.path, trust=True).bit_exact


@pytest.mark.slow
def test_the_default_limit_heals_a_step_the_syncer_and_the_writer(tmp_path: Path, obstacles: Obstacles) -> None:
    """Under a quorum of all, where nothing merges meanwhile."""
    with launch(obstacle_config(method="diloco", fragments=1, checkpoint_every_s=2), tmp_path / "run") as run:
        run.wait(rounds=3, timeout_s=LONG_S)
        obstacles.put("step-L1", "block")
        until(lambda: ("L1", "overdue") in list_states(run), "the status names it", LONG_S)
        assert count_quorum(run.status())[0] == 1
        await_hangs(run, 1)
        await_return(run, 1)

        find_process(run, "syncer").suspend()
        until(lambda: ("syncer", "overdue") in list_states(run), "the status names it", LONG_S)
        await_hangs(run, 2)
        await_merges(run, 2)

        find_process(run, "keeper").suspend()
        hangs = await_hangs(run, 3)
        run.checkpoint()
    assert run.outcome() == (DONE, "")
    assert [hang.reason for hang in hangs_of(run.path)] == ["step", "syncer", "checkpoint_writer"]
    assert all(hang.detail["limit_s"] < 60 for hang in hangs)
    print([(hang.reason, hang.value, hang.detail) for hang in hangs])
    assert replay(run.path, trust=True).bit_exact


@pytest.mark.slow
def test_a_learner_writes_its_stack_however_it_hangs(tmp_path: Path, obstacles: Obstacles) -> None:
    with launch(obstacle_config(**SHORT), tmp_path / "run") as run:
        run.wait(rounds=3, timeout_s=LONG_S)
        for count, (place, how) in enumerate([("step", "spin"), ("step", "hold_gil"), ("data", "hold_gil")], 1):
            obstacles.put(f"{place}-L1", how)
            await_hangs(run, count)
            await_return(run, 1)
        find_process(run, "L1").suspend()
        await_hangs(run, 4)
        await_return(run, 1)
    assert [hang.reason for hang in hangs_of(run.path)] == ["step", "step", "data", "frozen"]
    _before, *dumps = read_log(run, "L1").split("the stacks of its threads follow")
    assert [dump.count("in _run_training_thread") for dump in dumps] == [1, 1, 1, 1]
    # The suspension may fall anywhere, also into a look for an obstacle.
    assert [dump.count("in meet_obstacle") for dump in dumps[:3]] == [1, 1, 1]
    assert replay(run.path, trust=True).bit_exact


@pytest.mark.slow
def test_each_service_is_replaced(tmp_path: Path, obstacles: Obstacles) -> None:
    values = {
        "machine.syncers": 2,
        "machine.call_limit_s": 1.0,
        "merge": f"{MODEL}:mean",
        "eval_every": 6,
        "eval_batches": 2,
    }
    with launch(obstacle_config(**SHORT, **values), tmp_path / "run", mirror=tmp_path / "mirror") as run:
        until(lambda: (run.status()["val_merges"] or 0) > 6, "evaluations are measured", LONG_S)
        obstacles.put("evaluation-evaluator", "block")
        await_hangs(run, 1)
        obstacles.put("merge-merge-1", "hold_gil")  # which machine.call_limit_s cannot interrupt
        await_hangs(run, 2)
        await_merges(run)
        for count, name in enumerate(["merge-0", "recorder", "mirror"], 3):
            find_process(run, name).suspend()
            await_hangs(run, count)
            await_merges(run)
        find_process(run, "recorder").suspend()  # it is still frozen when the run is told to end
    assert run.outcome() == (DONE, "")
    hangs = [(hang.peer, hang.reason, hang.detail["name"]) for hang in hangs_of(run.path)]
    assert hangs[:5] == [
        (EVALUATOR, "evaluator", "evaluator"),
        (SYNCER, "merger", "merge-1"),
        (SYNCER, "merger", "merge-0"),
        (-1, "recorder", "recorder"),
        (-1, "mirror", "mirror"),
    ]
    for log, function in [("evaluator", "meet_obstacle"), ("syncer", "meet_obstacle"), ("mirror", "run")]:
        assert f"in {function}" in read_log(run, log)
    records = records_of(run.path)
    assert of_kind(records, Kind.EVALUATED)[-1].steps == len(of_kind(records, Kind.MERGED))
    assert replay(run.path, trust=True).bit_exact


@pytest.mark.slow
def test_a_learner_that_always_hangs_at_one_step_ends_the_run_by_name(tmp_path: Path, obstacles: Obstacles) -> None:
    obstacles.put("data25-L0-always", "block")
    with launch(obstacle_config(learners=1, **SHORT), tmp_path / "run") as run:
        until(lambda: not run.running, "the run ends by itself", LONG_S)
    code, line = run.outcome()
    steps = [hang.detail["step"] for hang in hangs_of(run.path)]
    print(steps, line)
    assert code == AGAINST and "L0" in line and f"step {steps[-1]}" in line
    assert len(steps) >= 3 and len(set(steps[-3:])) == 1
    obstacles.clear()
    assert replay(run.path, trust=True).bit_exact


@pytest.mark.slow
def test_a_merge_that_always_hangs_ends_the_run_by_name(tmp_path: Path, obstacles: Obstacles) -> None:
    config = obstacle_config(merge=f"{MODEL}:mean", fragments=1, **SHORT, **{"machine.call_limit_s": 1.0})
    with launch(config, tmp_path / "run") as run:
        run.wait(rounds=3, timeout_s=LONG_S)
        obstacles.put("merge-syncer-always", "block")
        until(lambda: not run.running, "the run ends by itself", LONG_S)
    code, line = run.outcome()
    assert code == LOST and "merger" in line
    assert read_log(run, "syncer").count("in meet_obstacle") == 3


@pytest.mark.slow
def test_a_limit_of_zero_ends_nobody(tmp_path: Path) -> None:
    with launch(obstacle_config(**{"machine.hang_limit_s": 0, "heartbeat_limit_s": 35.0}), tmp_path / "run") as run:
        run.wait(rounds=3, timeout_s=LONG_S)
        learner = find_process(run, "L1")
        learner.suspend()
        until(lambda: not run.status()["learners"][1]["connected"], "the default limit has passed", LONG_S)
        learner.send_signal(signal.SIGCONT)
        until(lambda: run.status()["learners"][1]["connected"], "it is back", LONG_S)
    assert not hangs_of(run.path)
