"""No healthy process is taken for hung, however slow it is. Most runs have the shortest limit, 2 s."""

import os
import resource
import subprocess
import sys
import time
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.benchmarks.bench_life import SETTINGS, SMOLLM2
from tests.engine.real_runs import Journal, of_kind, records_of, tiny, until
from tests.engine.watchdog.obstacles import (
    LONG_S,
    MODEL,
    SHORT,
    Obstacles,
    await_merges,
    hangs_of,
    list_processes,
    obstacle_config,
)
from workbench.config import load
from workbench.engine.launch import Run, launch
from workbench.protocol.records import Kind, process_of
from workbench.replay.exact import replay
from workbench.tape import open_tape

pytestmark = [pytest.mark.usefixtures("real_processes"), pytest.mark.slow, pytest.mark.timeout(3600)]

SLEEP_S = 300.0
LOAD_S = 45.0


def assert_nobody_was_ended(run: Run) -> None:
    assert not hangs_of(run.path)
    assert {record.value for record in of_kind(records_of(run.path), Kind.PROCESS_STARTED)} == {1.0}
    assert run.outcome() == (0, "")


def await_steps(run: Run, learner: int, count: int = 3) -> None:
    def read_step() -> int:
        return run.status()["learners"][learner].get("step", 0)

    goal = read_step() + count
    until(lambda: read_step() >= goal, "it steps on", 3 * LONG_S)


def find_longest_step_s(run: Run) -> float:
    steps = open_tape(run.path)["steps"]
    return float((steps["end_ns"] - steps["start_ns"]).max()) / 1e9


def test_long_compilations(tmp_path: Path, obstacles: Obstacles) -> None:
    """The first outlasts the 40 s that a start has without computing, and the second is XLA's, in mid-run."""
    obstacles.put("trace-L0", "compute 45")
    with launch(obstacle_config(learners=1, **SHORT), tmp_path / "run") as run:
        run.wait(rounds=3, timeout_s=3 * LONG_S)
        obstacles.put("links-L0", "300")
        obstacles.put("rows-L0", "")
        await_steps(run, 0, count=20)
    print("first step", of_kind(records_of(run.path), Kind.STEP_ENDED)[0].time_ns / 1e9, find_longest_step_s(run))
    assert find_longest_step_s(run) > SHORT["machine.hang_limit_s"]
    assert_nobody_was_ended(run)


@pytest.mark.parametrize(("step_s", "limit_s"), [(0.1, 2.0), (3.0, 30.0), (5.0, 30.0)])
def test_one_step_ten_times_as_long(tmp_path: Path, obstacles: Obstacles, step_s: float, limit_s: float) -> None:
    obstacles.put("step-L0-always", f"sleep {step_s}")
    with launch(obstacle_config(learners=1, **{"machine.hang_limit_s": limit_s}), tmp_path / "run") as run:
        for place in ("step", "data"):
            await_steps(run, 0)
            obstacles.put(f"{place}-L0", f"sleep {10 * step_s}")
            obstacles.await_met(f"{place}-L0")
        await_steps(run, 0)
    assert find_longest_step_s(run) >= 10 * step_s
    assert_nobody_was_ended(run)


def test_a_long_evaluation_at_the_end(tmp_path: Path, obstacles: Obstacles) -> None:
    """It makes two passes over its batches, for their losses and for their weights."""
    obstacles.put("evaluation-evaluator-always", "sleep 1")
    with launch(obstacle_config(learners=1, rounds=6, eval_every=6, eval_batches=45, **SHORT), tmp_path / "run") as run:
        until(lambda: not run.running, "the run ends by itself", LONG_S)
    assert of_kind(records_of(run.path), Kind.EVALUATED)[-1].detail["seconds"] >= 90
    assert_nobody_was_ended(run)


def test_injected_faults_waits_and_a_slow_merge_rule(tmp_path: Path, obstacles: Obstacles) -> None:
    config = obstacle_config(method="diloco", fragments=1, merge=f"{MODEL}:mean", **SHORT)
    with launch(config, tmp_path / "run") as run:
        run.wait(rounds=2, timeout_s=LONG_S)
        journal = Journal(run.path)
        run.stall(1, for_s=8)  # the other learner waits for it
        until(lambda: journal.ended("stall", 1), "the stall is over", LONG_S)
        run.slow(1, 80, for_s=10)
        until(lambda: journal.ended("slow", 1), "the slowdown is over", LONG_S)
        run.inject("stall_syncer", "syncer", for_s=8)
        await_merges(run, 2)
        obstacles.put("merge-syncer", "sleep 8")  # within machine.call_limit_s
        obstacles.await_met("merge-syncer")
        await_merges(run, 2)
    assert_nobody_was_ended(run)
    assert replay(run.path, trust=True).bit_exact


def test_a_syncer_that_waits_for_room_on_the_disk(tmp_path: Path) -> None:
    with launch(tiny(1, **SHORT), tmp_path / "run") as run:
        run.wait(rounds=3, timeout_s=LONG_S)
        syncer = run.status()["syncer"]["pid"]
        room = resource.prlimit(syncer, resource.RLIMIT_FSIZE)
        resource.prlimit(syncer, resource.RLIMIT_FSIZE, (run.folder.journal.stat().st_size, room[1]))
        until(lambda: run.status()["phase"] == "storage_full", "the run says that there is no room")
        time.sleep(5 * SHORT["machine.hang_limit_s"])
        resource.prlimit(syncer, resource.RLIMIT_FSIZE, room)
        await_merges(run)
    assert_nobody_was_ended(run)


def test_a_sudden_load_of_ten_on_two_cores(tmp_path: Path, obstacles: Obstacles) -> None:
    obstacles.put("step-L0-always", "compute 0.15")
    cores = sorted(os.sched_getaffinity(0))[:2]
    spin = (
        f"import os, time\nos.sched_setaffinity(0, {cores})\nend = time.time() + {LOAD_S}\nwhile time.time() < end: 0"
    )
    config = obstacle_config(eval_every=3, eval_batches=2, checkpoint_every_s=2, **SHORT)
    with launch(config, tmp_path / "run") as run, ExitStack() as spinners:
        run.wait(rounds=6, timeout_s=LONG_S)
        for process in list_processes(run):
            for thread in process.threads():
                os.sched_setaffinity(thread.id, cores)
        for _ in range(10):
            spinners.enter_context(subprocess.Popen([sys.executable, "-c", spin]))
        spinners.close()
        await_merges(run)
    print("longest step", find_longest_step_s(run))
    assert_nobody_was_ended(run)


def test_a_whole_run_that_sleeps_for_five_minutes(tmp_path: Path, obstacles: Obstacles) -> None:
    with launch(obstacle_config(eval_every=3, eval_batches=2, checkpoint_every_s=2, **SHORT), tmp_path / "run") as run:
        run.wait(rounds=12, timeout_s=LONG_S)
        processes = list_processes(run)
        for process in reversed(processes):  # the supervisor is the last to sleep, and the first to wake
            process.suspend()
        try:
            time.sleep(SLEEP_S)
        finally:
            for process in processes:
                process.resume()
        await_merges(run, 30)
    assert_nobody_was_ended(run)
    steps = [step for step in of_kind(records_of(run.path), Kind.STEP_ENDED) if step.process == process_of(1)]
    assert steps[-1].time_ns > SLEEP_S * 1e9
    assert replay(run.path, trust=True).bit_exact


def test_checkpoints_of_a_pretrained_model(tmp_path: Path) -> None:
    """It takes 8 GB of memory. Each checkpoint has 2.7 GB, and lasts several times as long as the limit."""
    config = load(model=SMOLLM2, **{**SETTINGS, "learners": 1, "rounds": 10**6, "eval_every": 0, **SHORT})
    with launch(config, tmp_path / "run") as run:
        run.wait(rounds=2, timeout_s=3 * LONG_S)
        began_s = time.monotonic()
        run.checkpoint()
        print("checkpoint", time.monotonic() - began_s)
    assert len(of_kind(records_of(run.path), Kind.CHECKPOINT_COMPLETED)) == 2
    assert_nobody_was_ended(run)
