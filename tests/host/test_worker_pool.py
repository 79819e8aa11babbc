"""Calls in worker processes: order of results, errors, and the end of the workers."""

import math
import operator
import os

import psutil
import pytest

from workbench.host.worker_pool import WorkerDied, parallel_map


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
