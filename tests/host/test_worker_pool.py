"""Calls in worker processes: order of results, errors, and the end of the workers."""

import math
import operator
import os
import signal
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress

import psutil
import pytest

from tests.engine.real_runs import is_alive, until
from workbench.host.worker_pool import WorkerDied, WorkerPool, parallel_map


def test_results_come_in_the_order_of_the_tasks():
    assert list(parallel_map(math.factorial, range(11), 2, chunk_size=3)) == [math.factorial(n) for n in range(11)]


def test_a_single_process_is_the_callers():
    assert list(parallel_map(operator.call, [os.getpid], 1)) == [os.getpid()]


def test_workers_end_when_the_caller_stops_early():
    pids = parallel_map(operator.call, [os.getpid] * 100, 2)
    pid = next(pids)
    assert pid != os.getpid() and psutil.pid_exists(pid)
    pids.close()
    assert not psutil.pid_exists(pid)


@pytest.mark.parametrize(("function", "task", "error"), [(math.factorial, -1, ValueError), (os._exit, 7, WorkerDied)])
def test_the_failure_of_a_worker_is_raised_in_the_caller(function, task, error):
    with pytest.raises(error):
        list(parallel_map(function, [task], 2))


def test_a_worker_outlives_the_thread_that_started_it():
    with closing(WorkerPool()) as pool:
        with ThreadPoolExecutor(1) as thread:
            pid = thread.submit(pool.run, os.getpid).result()
            thread_id = thread.submit(threading.get_native_id).result()
        until(lambda: not os.path.exists(f"/proc/self/task/{thread_id}"), "the thread has ended")
        assert pool.run(os.getpid) == pid


KILLED_PARENT = """
import os, signal
from workbench.host.worker_pool import WorkerPool

signal.signal(signal.SIGIO, signal.SIG_IGN)  # as on macOS; the worker inherits it
stdin = os.dup(0)
os.close(0)  # as in some daemons
pool = WorkerPool()
pool.run(os.getpid)
if os.fork() == 0:  # it outlives the parent, with copies of its descriptors
    os.read(stdin, 1)
    os._exit(0)
# The sum is one native call, which never releases the interpreter lock.
pool.run(exec, "import os; print(os.getpid(), flush=True); sum(range(10**15))")
"""


def test_a_worker_in_a_native_call_ends_with_its_killed_parent():
    command = [sys.executable, "-W", "ignore", "-c", KILLED_PARENT]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stderr=subprocess.PIPE) as parent:
        worker = psutil.Process(int(parent.stderr.readline()))
        try:
            parent.kill()
            until(lambda: not is_alive(worker.pid), "the worker has ended")
        finally:
            with suppress(psutil.NoSuchProcess):
                worker.kill()


def test_a_worker_whose_parent_is_already_dead_ends_at_once():
    read_end, write_end = os.pipe()
    os.close(write_end)
    code = "from workbench.host.lifeline import exit_on_close; exit_on_close(0)"
    with open(read_end, "rb") as lifeline:
        assert subprocess.run([sys.executable, "-c", code], stdin=lifeline).returncode == signal.SIGIO
