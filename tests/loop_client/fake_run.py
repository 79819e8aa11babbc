"""The learner process's side of the wire, so that a test gives a script its orders one by one."""

import os
import socket
import subprocess
import sys
import tempfile
import textwrap
from contextlib import contextmanager
from pathlib import Path

import numpy as np
import pytest

from workbench_loop import wire
from workbench_loop.plan import PLAN_VARIABLE, CopyPlan

ROOT = Path(__file__).parents[2]
CLIENT_PATH = ROOT / "workbench/examples/client"
LOOPS = ROOT / "apps/loops"
SCRIPTS = Path(__file__).with_name("scripts")
PLAN = CopyPlan(learners=2, cadences=[1])


class ScriptCopy:
    """A running script. ``joined`` is the head of its first message."""

    def __init__(self, process, channel):
        self.process = process
        self.channel = channel
        self.joined = channel.receive().head

    def ask(self, kind, params=None, opt_state=(), **keys):
        self.channel.send({"kind": kind, **keys}, params, opt_state)
        head, params, opt_state = self.channel.receive()
        return wire.WireMessage(head, {name: np.array(params[name]) for name in params}, list(map(np.array, opt_state)))

    def step(self, n, params=None, **keys):
        order = {"learner": 0, "learners": 2, "global_step": n - 1, "seed": n, "run_seed": 0, "rate_scale": 1.0}
        return self.ask("step", params, n=n, **order | keys)

    def read(self):
        return self.ask("read", read=list(self.joined["tensors"])).params

    def output(self):
        """Wait for the script's end; return its exit code and what it printed."""
        printed = self.process.communicate()[0]
        return self.process.returncode, printed


def environment(**variables):
    inherited = {name: value for name, value in os.environ.items() if name != "PYTHONPATH"}
    return inherited | {"PYTHONPATH": str(CLIENT_PATH), "OMP_NUM_THREADS": "1", "GLOO_SOCKET_IFNAME": "lo"} | variables


def require_package(python, name):
    """Skip a test unless an interpreter has a package."""
    code = f"import importlib.util, sys; sys.exit(importlib.util.find_spec({name!r}) is None)"
    if not python or subprocess.run([python, "-c", code]).returncode:
        pytest.skip(f"no interpreter with {name}")


def write_script(folder, source):
    path = folder / "script.py"
    path.write_text("import numpy as np\nimport workbench_loop as wl\n" + textwrap.dedent(source))
    return path


@contextmanager
def started(script, *arguments, python=sys.executable, plan=PLAN, **variables):
    with tempfile.TemporaryDirectory() as folder, socket.socket(socket.AF_UNIX) as listener:
        listener.bind(f"{folder}/socket")
        listener.listen()
        listener.settimeout(0.1)
        variables = {wire.ADDRESS_VARIABLE: f"{folder}/socket", wire.FOLDER_VARIABLE: folder, **variables}
        variables[PLAN_VARIABLE] = f"{folder}/plan.json"
        Path(variables[PLAN_VARIABLE]).write_text(plan.to_json())
        command = [python, script, *arguments]
        with subprocess.Popen(command, env=environment(**variables), stdout=subprocess.PIPE, text=True) as process:
            try:
                with _accept(listener, process) as connection:
                    yield ScriptCopy(process, wire.ScriptChannel(connection))
            finally:
                process.kill()


def _accept(listener, process):
    while True:
        had_ended = process.poll() is not None
        try:
            return listener.accept()[0]
        except TimeoutError:
            assert not had_ended, f"the script ended with code {process.returncode} before it joined"


def assert_same_arrays(actual, expected):
    if isinstance(expected, dict):
        assert actual.keys() == expected.keys()
        actual = [actual[name] for name in expected]
        expected = list(expected.values())
    for left, right in zip(actual, expected, strict=True):
        np.testing.assert_array_equal(left, right, strict=True)


def assert_a_joiner_goes_on_as_its_peer(peer, joiner):
    """Check what a rejoin and a replay from a checkpoint need: params and opt_state are all that decides a step."""
    first = peer.read()
    peer.ask("set_opt_state", first)
    first_loss = peer.step(1).head["loss"]
    after_first = peer.read()
    for n in (2, 3):
        peer.step(n)
    opt_state = peer.ask("get_opt_state").opt_state
    joiner.ask("set_opt_state", peer.read(), opt_state)
    assert_same_arrays(joiner.ask("get_opt_state").opt_state, opt_state)
    for n in (4, 5):
        assert joiner.step(n).head["loss"] == peer.step(n).head["loss"]
    assert_same_arrays(joiner.read(), peer.read())

    joiner.ask("set_opt_state", first)
    assert joiner.step(1).head["loss"] == first_loss
    assert_same_arrays(joiner.read(), after_first)
