"""A standalone learner that hangs exits with an error code, so that its scheduler restarts it."""

import subprocess
import sys
from unittest.mock import Mock

import pytest

from tests.engine.real_runs import GUARD_S
from tests.virtual.test_hangs import STEP_S, build_world
from workbench.engine.syncer import handshake_responder
from workbench.engine.transport.frames import RunInfoRequest
from workbench.engine.watchdog.ending import HANG_SIGNAL
from workbench.protocol.settings import SECOND

pytestmark = [pytest.mark.usefixtures("real_processes"), pytest.mark.timeout(1800)]

HOLDS_THE_GIL = """
import ctypes, subprocess
from workbench.engine.processes import trees
from workbench.engine.watchdog.sidecar import start_sidecar
from workbench.utils import work_marks

def stuck_step():
    ctypes.PyDLL(None).sleep(10**6)

with trees.reaping():
    trees.begin_tree()
    start_sidecar("L1", 2.0, report=lambda hang: print(hang.part, hang.step, flush=True))
    subprocess.Popen(["sleep", "600"])  # it keeps the output open for as long as it lives
    for step, work in enumerate([bool, stuck_step], 1):
        with work_marks.working("step", kind=0, step=step):
            work()
"""


def test_the_sidecar_ends_a_process_that_holds_the_gil_and_its_worker_ends_too() -> None:
    done = subprocess.run([sys.executable, "-c", HOLDS_THE_GIL], capture_output=True, text=True, timeout=GUARD_S)
    assert (done.returncode, done.stdout) == (-HANG_SIGNAL, "step 2\n")
    assert "in stuck_step" in done.stderr


def test_the_syncer_tells_each_later_process_how_long_a_step_takes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(handshake_responder, "claims_of_header", lambda config, header: {})
    world = build_world()
    header = {"run_id": "run", "fingerprint": {}}
    first, restarted = (handshake_responder.HandshakeResponder(Mock(keys=""), world.config, header) for _ in range(2))

    def ask(responder: handshake_responder.HandshakeResponder) -> float:
        facts = responder.facts(RunInfoRequest(1, {}), world.syncer.machine.state, Mock(), world.now)
        return facts.step_ns / SECOND

    world.run(until_ns=1)
    assert ask(first) == 0
    world.run(until_ns=2 * SECOND)
    assert ask(first) == pytest.approx(STEP_S)
    world.syncer.machine.state.members[1].forget_steps()  # a second process has joined, and hangs in its first step
    assert [ask(first), ask(restarted)] == pytest.approx([STEP_S, STEP_S])
