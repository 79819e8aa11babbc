"""A test run that is killed leaves nothing behind."""

import os
import subprocess
import sys
import time

import pytest

from tests.process_cleanup import MARK, marked

KILLED = """
import os, signal, subprocess, sys
from tests.process_cleanup import watch
watch()
subprocess.Popen([sys.executable, "-S", "-c", "import os, time; os.fork(); time.sleep(600)"], start_new_session=True)
print(os.environ["{mark}"], flush=True)
sys.stdin.read(1)
os.kill(os.getpid(), signal.SIGKILL)
"""


@pytest.mark.usefixtures("real_processes")
def test_child_processes_end_with_a_killed_test_run() -> None:
    run = subprocess.Popen(
        [sys.executable, "-c", KILLED.format(mark=MARK)],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
        env={**os.environ, "PYTHONPATH": os.getcwd()},
    )
    assert run.stdin is not None and run.stdout is not None
    with run.stdin, run.stdout:
        mark = run.stdout.readline().strip()
        while len(marked(mark)) < 3:  # the one that goes on alone, what it has forked, and the watcher
            time.sleep(0.05)
        run.stdin.write("k")
        run.stdin.flush()
        run.wait()
        while marked(mark):
            time.sleep(0.05)
