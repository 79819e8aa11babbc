"""Processes of the operating system: forks, death with the parent, niceness, signals, logs, and waiting."""

import contextlib
import ctypes
import faulthandler
import gc
import os
import re
import signal
import subprocess
import sys
import threading
import time
import traceback
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

import psutil

from workbench.engine.transport.control_link import ProcessLink
from workbench.utils import work_marks
from workbench.utils.environ import child_environment
from workbench.utils.files import private
from workbench.utils.interpreter import python_command
from workbench.utils.keys.variables import hide_variable_keys

PR_SET_PDEATHSIG = 1
PR_SET_NAME = 15
PARENT_EVERY_S = 0.25
BEAT_EVERY_S = 0.5
"""Longest wait of an idle process between two signs to its watchdog [s]."""
LINE_MAX = 300
ERROR_LINE = re.compile(r"^(?:[\w.]+(?:Error|Exception)\b|F\d{4} ).*", re.MULTILINE)
"""Line that names a Python exception, or a fatal error of XLA."""
NOTICES = (signal.SIGTERM, signal.SIGUSR1)
"""Signals that announce a preemption: SLURM, Kubernetes and spot machines send them."""


def start(module: str, *words: str, log: Path, **options: Any) -> subprocess.Popen[bytes]:
    """Run a module in an interpreter of its own; what it prints is appended to a log (0600)."""
    with open(log, "ab", opener=private) as file:
        command = python_command(module, *words)
        return subprocess.Popen(command, stdout=file, stderr=file, env=child_environment(), **options)


def fork(main: Callable[[], int], tied: bool = True, kept: int = -1) -> int:
    """Fork a child that runs ``main`` and exits; return its pid. If ``tied``, it dies with this process.

    With ``kept``, the child closes all other file descriptors above stderr. Otherwise it would keep this process's
    locks and connections open for as long as it lives.
    """
    parent = os.getpid()
    pid = os.fork()
    if pid == 0:

        def entry_point() -> int:
            if tied:
                die_with_parent(parent)
            if kept >= 0:
                gc.freeze()  # else collecting an inherited object could close a reused file descriptor
                os.closerange(3, kept)
                # Not up to SC_OPEN_MAX, which is 2**63 - 1 on macOS without a limit.
                os.closerange(kept + 1, max(map(int, os.listdir("/dev/fd"))) + 1)
            return main()

        run_and_leave(entry_point)
    return pid


def die_with_parent(parent: int) -> None:
    """End this process when its parent dies, at once if it is dead already."""
    if sys.platform == "linux":
        ctypes.CDLL(None, use_errno=True).prctl(PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)
    else:
        threading.Thread(target=_watch_parent, args=(parent,), name="parent", daemon=True).start()
    # PR_SET_PDEATHSIG sends nothing for a parent that died between the fork and the call.
    if os.getppid() != parent:
        os._exit(1)


def _watch_parent(parent: int) -> None:
    while os.getppid() == parent:
        time.sleep(PARENT_EVERY_S)
    os._exit(1)


def name_process(name: str) -> None:
    if sys.platform == "linux":
        ctypes.CDLL(None, use_errno=True).prctl(PR_SET_NAME, name.encode()[:15], 0, 0, 0)


def default_signals() -> None:
    """Leave Ctrl-C and the notices to the supervisor, which needs this process for the last checkpoint."""
    # A fork inherits the supervisor's wake-up fd, which is closed here: signals would be written to whatever reuses it.
    signal.set_wakeup_fd(-1)
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    signal.signal(signal.SIGUSR1, signal.SIG_IGN)
    signal.signal(signal.SIGTERM, lambda number, frame: None)  # SIG_IGN would pass on to a user's script
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)


def log_to(path: Path) -> None:
    """Append stdout and stderr, of all libraries, to a file (0600)."""
    with open(path, "ab", opener=private) as file:
        os.dup2(file.fileno(), 1)
        os.dup2(file.fileno(), 2)
    sys.stdout = os.fdopen(1, "w", buffering=1, closefd=False)
    sys.stderr = os.fdopen(2, "w", buffering=1, closefd=False)
    faulthandler.enable(sys.stderr)


def settle(nice: int, cores: Sequence[int]) -> None:
    """Lower the priority, and pin the process to cores if any are given."""
    if nice:
        os.nice(nice)
    stay_on(cores)


def lower_priority(nice: int) -> None:
    """Add to the niceness of this process and of those that it has started, when their threads exist already."""
    niceness = os.nice(0) + nice
    this_process = psutil.Process()
    for process in (this_process, *this_process.children(recursive=True)):
        with contextlib.suppress(psutil.Error):
            # On Linux each thread has a niceness of its own.
            ids = [thread.id for thread in process.threads()] if sys.platform == "linux" else [process.pid]
            for id_ in ids:
                with contextlib.suppress(OSError):  # it has ended
                    os.setpriority(os.PRIO_PROCESS, id_, niceness)


def stay_on(cores: Sequence[int]) -> None:
    """Pin the calling thread, and those that it starts, to these cores; without cores, do nothing."""
    if cores and hasattr(os, "sched_setaffinity"):
        os.sched_setaffinity(0, cores)


def move_aside(beside: Sequence[int]) -> tuple[int, ...]:
    """Move the calling thread, and those that it starts later, to the cores ``beside``; return those that it leaves.

    Threads that exist keep theirs. Without ``beside`` it stays, and the result is empty.
    """
    if not beside or not hasattr(os, "sched_getaffinity"):
        return ()
    left = tuple(sorted(os.sched_getaffinity(0)))
    stay_on(beside)
    return left


def orders[Outgoing: Mapping[str, object], Incoming: Mapping[str, object]](
    link: ProcessLink[Outgoing, Incoming],
) -> Iterator[Incoming]:
    """Yield the parent's messages until it sends ``close`` or is gone."""
    while not link.closed:
        work_marks.beat()
        message = link.receive(BEAT_EVERY_S)
        if message is None:
            continue
        if "close" in message:
            return
        yield message


def wait_for(what: Callable[[], Any], limit_s: float, every_s: float = 0.05) -> bool:
    """Poll ``what`` until it is true; return False after ``limit_s`` seconds."""
    until = time.monotonic() + limit_s
    while not what():
        if time.monotonic() > until:
            return False
        with work_marks.allowing(every_s):
            time.sleep(every_s)
    return True


def how_ended(code: int) -> str:
    """Return how a process ended from its exit code, which is negative for a signal: ``exit 0``, ``SIGKILL``."""
    return signal.Signals(-code).name if code < 0 else f"exit {code}"


def is_stopped(pid: int) -> bool:
    """Return whether a process of this machine is suspended by a signal or a debugger."""
    try:
        return pid > 0 and psutil.Process(pid).status() in (psutil.STATUS_STOPPED, psutil.STATUS_TRACING_STOP)
    except psutil.Error:
        return False


def thread_exists(thread: threading.Thread) -> bool:
    """Return whether a thread runs, or is still in the destructors of its thread-local data.

    `Thread.is_alive` is false before those have run. jaxlib's take locks, which would stay locked for ever in a child
    that is forked at that moment. Only Linux tells.
    """
    # In this order, because is_alive blocks until the destructors have returned.
    return os.path.exists(f"/proc/self/task/{thread.native_id}") or thread.is_alive()


def last_line(error: BaseException) -> str:
    """Return the line of a traceback that names the error."""
    return hide_variable_keys("".join(traceback.format_exception_only(error))).strip().partition("\n")[0][:LINE_MAX]


def find_last_error(output: str) -> str:
    """Return the last `ERROR_LINE` that a process has printed, "" if there is none."""
    errors = ERROR_LINE.findall(output)
    return hide_variable_keys(errors[-1])[:LINE_MAX] if errors else ""


def run_and_leave(main: Callable[[], int]) -> None:
    """Run ``main`` and end this process with its code, without exit handlers: in a fork they belong to the parent."""
    code = 3
    try:
        code = main()
    except SystemExit as leave:
        code = leave.code if isinstance(leave.code, int) else 3
    except BaseException:
        sys.stderr.write(hide_variable_keys(traceback.format_exc()))
    finally:
        for stream in (sys.stdout, sys.stderr):
            with contextlib.suppress(OSError, ValueError):
                stream.flush()
        os._exit(code)
