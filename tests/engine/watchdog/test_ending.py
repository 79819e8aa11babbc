"""A suspended process that is ended as hung writes the whole stack of its main thread."""

from __future__ import annotations

import signal
import subprocess
import sys

import psutil
import pytest

from tests.engine.real_runs import GUARD_S, until
from workbench.engine.watchdog.ending import ENDING_SIGNALS, HANG_SIGNAL, send_signal

WITH_THREADS = """
import threading, time
from workbench.engine.watchdog.ending import dump_stack_at_hang_signal

def stuck_step():
    print("ready", flush=True)
    time.sleep(10**6)

dump_stack_at_hang_signal()
for _ in range(16):
    threading.Thread(target=time.sleep, args=(10**6,), daemon=True).start()
stuck_step()
"""


@pytest.mark.skipif(sys.platform != "linux", reason="needs Linux")
def test_the_main_thread_of_a_suspended_process_handles_the_hang_signal() -> None:
    command = [sys.executable, "-c", WITH_THREADS]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
        try:
            assert process.stdout.readline() == "ready\n"
            process.send_signal(signal.SIGSTOP)
            until(lambda: psutil.Process(process.pid).status() == psutil.STATUS_STOPPED, "it is suspended")
            for number in ENDING_SIGNALS:
                send_signal(process.pid, number)
            _, stacks = process.communicate(timeout=GUARD_S)
        finally:
            process.kill()
    assert process.returncode == -HANG_SIGNAL
    _, _, stack_of_handler = stacks.partition("Current thread")
    assert "in stuck_step" in stack_of_handler.split("\n\n")[0]
