"""A standalone learner that hangs exits with an error code, so that its scheduler restarts it."""

import json
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from tests.engine.multihost_helpers import Command
from tests.engine.real_runs import GUARD_S, TINY, until
from tests.engine.watchdog.obstacles import LONG_S, MODEL, SHORT, Obstacles, obstacle_settings
from workbench.config import ConfigError
from workbench.engine.launch import attach
from workbench.engine.watchdog.ending import HANG_SIGNAL
from workbench.replay.exact import replay

pytestmark = [pytest.mark.usefixtures("real_processes"), pytest.mark.timeout(1800)]

HOLDS_THE_GIL = """
import ctypes, time
from workbench.engine.watchdog.sidecar import start_sidecar
from workbench.utils import work_marks

def stuck_step():
    ctypes.PyDLL(None).sleep(10**6)

start_sidecar("L1", 2.0, report=lambda hang: print(hang.part, hang.step, flush=True))
for step, work in enumerate([bool, stuck_step], 1):
    with work_marks.working("step", kind=0, step=step):
        work()
"""


def test_the_sidecar_ends_a_process_that_holds_the_gil() -> None:
    done = subprocess.run([sys.executable, "-c", HOLDS_THE_GIL], capture_output=True, text=True, timeout=GUARD_S)
    assert (done.returncode, done.stdout) == (-HANG_SIGNAL, "step 2\n")
    assert "in stuck_step" in done.stderr


class Terminals:
    """A syncer and its only learner, as commands."""

    def __init__(self, place: Path, **values: Any) -> None:
        self.place = place
        settings = {key: value for key, value in obstacle_settings(learners=1, **values).items() if value is not None}
        self.flags = [word for key, value in settings.items() for word in ("--set", f"{key}={value}")]
        self.commands = [
            Command(place, "syncer", "syncer", "--listen", "tcp://127.0.0.1:0", "--out", "run", *self.flags)
        ]

    def read_status(self) -> dict[str, Any]:
        try:
            return dict(attach(self.place / "run").status())
        except ConfigError:
            return {}

    def start_learner(self, *words: str) -> Command:
        until(lambda: bool(self.read_status().get("address")), "the syncer listens", LONG_S)
        connect = ("--connect", self.read_status()["address"], "--learner", "0")
        self.commands.append(
            Command(self.place, f"learner-{len(self.commands)}", "learner", *connect, *self.flags, *words)
        )
        return self.commands[-1]

    def await_merges(self) -> None:
        goal = self.read_status()["merges"] + 3
        until(lambda: self.read_status()["merges"] >= goal, "it is merged", LONG_S)


@contextmanager
def open_terminals(place: Path, **values: Any) -> Iterator[Terminals]:
    terminals = Terminals(place, **values)
    try:
        yield terminals
    finally:
        attach(place / "run").stop()
        for command in terminals.commands:
            command.kill()


@pytest.mark.slow
def test_a_hung_learner_exits_also_after_sigterm(tmp_path: Path, obstacles: Obstacles) -> None:
    with open_terminals(tmp_path) as terminals:
        learner = terminals.start_learner("--set", "machine.hang_limit_s=2", "--json")
        terminals.await_merges()
        obstacles.put("data-L0", "block")
        assert learner.process.wait(LONG_S) == -HANG_SIGNAL
        assert json.loads(learner.out.read_text())["code"] == 128 + HANG_SIGNAL
        assert "in meet_obstacle" in learner.output

        # Only the notice can end this one.
        learner = terminals.start_learner("--set", "machine.hang_limit_s=100000", "--set", "machine.notice_s=3")
        terminals.await_merges()
        obstacles.put("step-L0", "block")
        obstacles.await_met("step-L0")
        learner.process.send_signal(signal.SIGTERM)
        assert learner.process.wait(LONG_S) == -HANG_SIGNAL
    assert replay(tmp_path / "run", trust=True).bit_exact


@pytest.mark.slow
def test_all_hosts_of_a_learner_exit_when_one_hangs(tmp_path: Path, obstacles: Obstacles) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        coordinator = f"tcp://127.0.0.1:{server.getsockname()[1]}"
    decoder = {"model": None, "data": f"{MODEL}:tokens", "inner.mesh": "data=2", **TINY}
    with open_terminals(tmp_path, connect_limit_s=LONG_S, **decoder, **SHORT) as terminals:
        hosts = [terminals.start_learner("--coordinator", coordinator, "--host", f"{host}/2") for host in range(2)]
        terminals.await_merges()
        obstacles.put("data-L0", "block")
        assert [host.process.wait(LONG_S) for host in hosts] == [-HANG_SIGNAL, 3]
