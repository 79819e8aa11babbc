"""Pool of worker processes for independent calls: the runs of a sweep, cluster simulations, the fuzzer's schedules.

Workers are new interpreters that run this module. Unlike with `concurrent.futures.ProcessPoolExecutor`, the caller's
script needs no ``__main__`` guard, workers can differ in their environment, and one that dies fails only its own call.
No worker outlives the process that started it, even if that is killed.
"""

import itertools
import os
import pickle
import queue
import signal
import subprocess
import sys
import threading
from collections.abc import Callable, Hashable, Iterator, Mapping, Sequence
from concurrent.futures import FIRST_COMPLETED, CancelledError, Future, ThreadPoolExecutor, wait
from contextlib import ExitStack, nullcontext
from functools import partial
from typing import Any

from workbench.host.cores import usable_cores
from workbench.host.lifeline import exit_on_close, open_lifeline
from workbench.utils.environ import remember_caller, worker_environment
from workbench.utils.garbage import frozen_imports
from workbench.utils.interpreter import python_command
from workbench.utils.interrupts import first_interrupt, leave_interrupts_to_parent

POLL_S = 0.25


class WorkerDied(RuntimeError):
    """A worker process ended during a call, for example for lack of memory."""


class WorkerPool:
    """Worker processes for threads that need one; `close` ends them. ``variables`` are added to their environment."""

    def __init__(self, variables: Mapping[str, str] | None = None) -> None:
        self.variables = dict(variables or {})
        self.idle: queue.SimpleQueue[subprocess.Popen[bytes]] = queue.SimpleQueue()
        self.all: list[subprocess.Popen[bytes]] = []
        self.pools: dict[Hashable, WorkerPool] = {}
        self.closed = False
        self._starting = threading.Lock()
        self._lifelines = ExitStack()

    def run(self, function: Callable[..., Any], *arguments: Any) -> Any:
        """Call a function of a module in another process; return its result, or raise its exception."""
        try:
            process = self.idle.get_nowait()
        except queue.Empty:
            with self._starting:
                if self.closed:  # nobody would end the process
                    raise CancelledError from None
                process = self._start()
        assert process.stdin is not None and process.stdout is not None
        try:
            pickle.dump((function, arguments), process.stdin)
            process.stdin.flush()
            result, error = pickle.load(process.stdout)
        except (EOFError, BrokenPipeError, pickle.UnpicklingError) as lost:
            if self.closed:
                raise
            code = process.wait()
            how = f"signal {-code} ({signal.strsignal(-code)})" if code < 0 else f"exit code {code}"
            raise WorkerDied(f"its process ended with {how}") from lost
        self.idle.put(process)
        if error is not None:
            raise error
        return result

    def _start(self) -> subprocess.Popen[bytes]:
        lifeline = self._lifelines.enter_context(open_lifeline())
        process = subprocess.Popen(
            python_command("workbench.host.worker_pool", str(lifeline)),
            pass_fds=[lifeline],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            env=worker_environment(self.variables),
        )
        self.all.append(process)
        return process

    def close(self) -> None:
        with self._starting:
            self.closed = True
        for pool in list(self.pools.values()):
            pool.close()
        for process in self.all:
            process.kill()
            process.communicate()
        self._lifelines.close()


def serve() -> None:
    """Serve the requests on stdin until it is closed; only the parent handles Ctrl-C."""
    leave_interrupts_to_parent()
    remember_caller()
    answers = os.fdopen(os.dup(1), "wb")
    os.dup2(2, 1)  # native code and child processes print too
    sys.stdout = sys.stderr
    for number in itertools.count():
        try:
            with frozen_imports() if number == 0 else nullcontext():  # a request imports its function's module
                function, arguments = pickle.load(sys.stdin.buffer)
        except EOFError:
            return
        answer: tuple[Any, Exception | None]
        try:
            answer = function(*arguments), None
        except Exception as error:  # raised again by the parent
            answer = None, error
        pickle.dump(answer, answers)
        answers.flush()


def parallel_map[Task: Hashable, Result](
    function: Callable[[Task], Result], tasks: Sequence[Task], processes: int, chunk_size: int = 1
) -> Iterator[Result]:
    """Yield ``function(task)`` for all tasks, in their order.

    Parameters
    ----------
    function : callable
        Function of a module, which the workers import by name.
    tasks : sequence
        Its arguments; they and the results must be picklable.
    processes : int
        Number of workers. With 1 the calls are made in this process.
    chunk_size : int
        Tasks that a worker gets at a time.
    """
    if processes <= 1:
        yield from map(function, tasks)
        return
    chunks = itertools.batched(tasks, chunk_size, strict=False)
    workers = WorkerPool()
    with ThreadPoolExecutor(processes) as threads:
        try:
            for results in threads.map(partial(workers.run, _map_chunk, function), chunks):
                yield from results
        finally:
            threads.shutdown(wait=False, cancel_futures=True)
            workers.close()  # before the threads are joined: each waits for its worker


def _map_chunk[Task: Hashable, Result](function: Callable[[Task], Result], chunk: Sequence[Task]) -> list[Result]:
    return [function(task) for task in chunk]


def on_all_cores[Task: Hashable, Result](
    tasks: Sequence[Task],
    do: Callable[[Task, WorkerPool], Result],
    done_so_far: Callable[[int], None],
    look: Callable[[], None] = lambda: None,
    workers: WorkerPool | None = None,
) -> tuple[dict[Task, Result], bool]:
    """Do each distinct task once, in their order; return the results, and whether Ctrl-C came.

    ``do`` runs in a thread; work that holds the interpreter lock should go to one of the workers. ``done_so_far`` gets
    the number of results whenever there are more, and ``look`` is called several times a second. Given
    ``workers`` are used in place of new ones, and closed too.
    """
    done: dict[Task, Result] = {}
    pool = workers or WorkerPool()
    reported = 0

    def poll() -> None:
        nonlocal reported
        if len(done) > reported:
            reported = len(done)
            done_so_far(reported)
        look()

    different = list(dict.fromkeys(tasks))
    is_interrupted = run_in_threads(
        different, lambda task: do(task, pool), usable_cores(), done.__setitem__, poll, pool.close
    )
    if not pool.closed:
        pool.close()
    return done, is_interrupted


def run_in_threads[Task: Hashable, Result](
    tasks: Sequence[Task],
    do: Callable[[Task], Result],
    threads: int,
    keep: Callable[[Task, Result], None],
    poll: Callable[[], None],
    abort: Callable[[], None],
) -> bool:
    """Do tasks in their order, in so many threads; return whether Ctrl-C came.

    This thread gives each result to ``keep``, and calls ``poll`` at least every `POLL_S`. After Ctrl-C or an exception
    it calls ``abort``, which must end the tasks under way.
    """
    left = iter(tasks)
    waiting: dict[Future[Result], Task] = {}
    with first_interrupt() as interrupted, ThreadPoolExecutor(threads) as executor, ExitStack() as on_abort:
        on_abort.callback(abort)  # before the threads are joined: each waits for its worker
        on_abort.callback(executor.shutdown, wait=False, cancel_futures=True)
        while not interrupted():
            for task in itertools.islice(left, 2 * threads - len(waiting)):
                waiting[executor.submit(do, task)] = task
            if not waiting:
                on_abort.pop_all()
                return False
            for future in wait(waiting, POLL_S, FIRST_COMPLETED).done:
                keep(waiting.pop(future), future.result())
            poll()
    return True


if __name__ == "__main__":
    exit_on_close(int(sys.argv.pop()))
    serve()
