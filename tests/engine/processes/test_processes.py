"""Starts and restarts: backoff, ends, timers, plans."""

import ctypes
import re
import subprocess
import sys
import threading
from pathlib import Path

import msgspec
import numpy as np
import pytest

from tests.engine.real_runs import until
from workbench.config import ConfigError
from workbench.engine.processes.child import how_ended, thread_exists
from workbench.engine.run_files import PLAN_FILE, read_plan
from workbench.engine.supervisor.clock import RunClock
from workbench.engine.supervisor.coordinators import StartBarrier
from workbench.engine.transport.sockets import wait_ms
from workbench.faults.kinds import NO_FAULTS, Fault, FaultPlan
from workbench.supervisor.events import ManagedProcess
from workbench.supervisor.machine import Supervisor
from workbench.training.checkpoints.checkpoint_files import load_initial, save_initial
from workbench.utils.environ import MALLOC_ADVICE, child_environment
from workbench.utils.files import write_private


@pytest.mark.parametrize(
    ("states", "late", "goes"),
    [
        ({1: "starting"}, (), False),
        ({1: "starting"}, (1,), True),
        ({1: "ended", 2: "failed"}, (), True),
        ({1: "starting", 2: "starting"}, (2,), False),
        ({0: "starting"}, (0, 1, 2), True),
    ],
)
def test_the_first_learners_wait_for_each_other_but_for_none_that_is_late_or_over(
    states: dict[int, str], late: tuple[int, ...], goes: bool
) -> None:
    machine = Supervisor(3, 0)
    machine.learners = [
        ManagedProcess("learner", f"L{m}", learner=m, number=1, ready=m not in states) for m in range(3)
    ]
    for m, state in states.items():
        machine.learners[m].state = state
    machine.injector.late = {m: Fault("late", 0, m) for m in late}
    clock = RunClock()
    line = StartBarrier(machine, clock, start_limit_s=60.0)
    line.ready(machine.learners[2])
    assert line.away == goes
    assert (clock.run_due_timers() is None) == goes, "the start limit runs while somebody is waited for"


@pytest.mark.skipif(sys.platform != "linux", reason="needs unnamed semaphores and Linux's thread ids")
def test_a_thread_exists_until_its_thread_local_data_are_destroyed() -> None:
    libc = ctypes.CDLL(None)
    key = ctypes.c_uint()
    semaphore = (ctypes.c_long * 8)()
    assert libc.sem_init(semaphore, 0, 0) == 0
    assert libc.pthread_key_create(ctypes.byref(key), libc.sem_wait) == 0  # a destructor that waits for this test
    thread = threading.Thread(target=libc.pthread_setspecific, args=(key, semaphore), daemon=True)
    assert not thread_exists(thread)
    thread.start()
    try:
        # Not is_alive: it joins a thread that is over, and would wait for this test.
        until(lambda: thread.ident not in sys._current_frames(), "Python takes the thread to be over")
        assert thread_exists(thread)
    finally:
        libc.sem_post(semaphore)
    until(lambda: not thread_exists(thread), "the destructor has returned")
    libc.pthread_key_delete(key)


def test_another_interpreter_gets_good_memory_settings_unless_there_are_some(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("MALLOC_ARENA_MAX", "7")
    monkeypatch.delenv("MALLOC_TOP_PAD_", raising=False)
    env = child_environment()
    assert env["MALLOC_ARENA_MAX"] == "7" and env["MALLOC_TOP_PAD_"] == MALLOC_ADVICE["MALLOC_TOP_PAD_"]


@pytest.mark.usefixtures("real_processes")
def test_how_a_process_ended_has_a_name() -> None:
    for code, name in ((0, "exit 0"), (3, "exit 3")):
        assert how_ended(subprocess.Popen(["sh", "-c", f"exit {code}"]).wait()) == name
    process = subprocess.Popen(["sleep", "60"])
    process.kill()
    assert how_ended(process.wait()) == "SIGKILL"


def test_plan_is_read_as_it_was_written(tmp_path: Path) -> None:
    plan = FaultPlan((Fault("kill", 0, 1, 10**9), Fault("loss", 5, 2, share=0.25, at_merge=7)), "mtbi=4")
    write_private(tmp_path / PLAN_FILE, msgspec.json.encode(plan))
    assert read_plan(tmp_path) == plan


def test_time_to_the_first_of_several_moments() -> None:
    assert wait_ms(10, 250, -1, -1) == 250
    assert wait_ms(5_000_000, 250, 7_000_001, -1) == 3
    assert wait_ms(5_000_000, 250, 7_000_000, 4_000_000) == 0
    assert wait_ms(0, 250, 10**12) == 250


def test_an_invalid_plan_file_is_refused_in_one_line(tmp_path: Path) -> None:
    assert read_plan(tmp_path) == NO_FAULTS
    (tmp_path / PLAN_FILE).write_text("[1")
    with pytest.raises(ConfigError, match="cannot be read"):
        read_plan(tmp_path)


def test_first_weights_are_read_back_and_those_of_another_model_refused(tmp_path: Path) -> None:
    weights = [np.arange(3, dtype=np.float32), np.ones(5, np.float32)]
    save_initial(tmp_path, weights)
    for loaded, made in zip(load_initial(tmp_path, (3, 5)), weights, strict=True):
        np.testing.assert_array_equal(loaded, made)
    for sizes in ((3, 6), (3,)):
        with pytest.raises(ConfigError, match=re.escape(f"fragments of {list(sizes)}")):
            load_initial(tmp_path, sizes)
