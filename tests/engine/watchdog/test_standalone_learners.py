"""A standalone learner that hangs exits with an error code, so that its scheduler restarts it."""

import subprocess
import sys

import pytest

from tests.engine.real_runs import GUARD_S
from workbench.engine.watchdog.ending import HANG_SIGNAL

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
