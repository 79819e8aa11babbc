"""A script outlasts a notice of preemption to all processes of its job: the run needs it for the last checkpoint.

Such a notice is a SIGTERM or a SIGUSR1. The script's parent gets it too, and creates a file. A script that gets the
signal waits a second for that file. If none appears, the signal was for the script alone, and acts as it always does.
So ``kill`` and launchers can still end the script, which counts as a failure.

A script is protected from its call of ``join`` on, and so are the workers that a PyTorch ``DataLoader`` starts after
it. Its other child processes are not, and ``torchrun`` kills its ranks 30 seconds after a SIGTERM. A handler of the
script's own stays in force.
"""

from __future__ import annotations

import os
import signal
import sys
import time
from functools import partial
from typing import Any

NOTICE_VARIABLE = "WORKBENCH_LOOP_NOTICE"
"""Environment variable with the path of that file."""
SPREAD_S = 1.0
"""Longest time between the signals of one notice to two processes [s]."""
POLL_INTERVAL_S = 0.01
LOADER_WORKER_MODULE = "torch.utils.data._utils.worker"


def install_signal_handlers() -> None:
    """Make SIGTERM and SIGUSR1 harmless if they are a notice of preemption to the whole job.

    A handler of the script's own stays, but Lightning's is wrapped. Nothing is installed without `NOTICE_VARIABLE`, or
    outside the main thread.
    """
    if NOTICE_VARIABLE not in os.environ:
        return
    for signal_number in (signal.SIGTERM, signal.SIGUSR1):
        previous = signal.getsignal(signal_number)
        if previous is signal.SIG_DFL or _is_lightning_handler(previous):
            handler = partial(_on_signal, previous)
            try:
                signal.signal(signal_number, handler)
            except ValueError:  # not the main thread
                return
            # A pool of multiprocessing ends its workers by SIGTERM, even within native code, and waits for them.
            os.register_at_fork(after_in_child=partial(_restore_handler, signal_number, handler, previous))
    _protect_loader_workers()


def _is_lightning_handler(handler: Any) -> bool:
    """Return whether a handler consists only of those with which Lightning ends its loop."""
    parts = getattr(handler, "signal_handlers", [handler])
    return all("SignalConnector." in getattr(part, "__qualname__", "") for part in parts)


def _restore_handler(signal_number: int, handler: Any, previous: Any) -> None:
    """Put the ``previous`` handler back in a forked child, unless the script has replaced our ``handler``."""
    if signal.getsignal(signal_number) is handler:
        signal.signal(signal_number, previous)


def _has_job_notice() -> bool:
    """Return whether the parent has created the file which says that the whole job is being preempted."""
    return os.path.exists(os.environ.get(NOTICE_VARIABLE, ""))


def _wait_for_job_notice() -> bool:
    """Wait up to `SPREAD_S` for the parent's file of a preemption, and return whether it has appeared."""
    deadline_s = time.monotonic() + SPREAD_S
    while not _has_job_notice():
        if time.monotonic() > deadline_s:
            return False
        time.sleep(POLL_INTERVAL_S)
    return True


def _on_signal(previous: Any, signal_number: int, frame: Any) -> None:
    """Ignore a notice to the whole job, and pass any other signal on to the ``previous`` handler."""
    if not _wait_for_job_notice():
        signal.signal(signal_number, previous)
        signal.raise_signal(signal_number)


def _protect_loader_workers() -> None:
    """Let the workers of PyTorch's loaders outlast a notice too; the loop would fail with them.

    From Python 3.14 on they come from a fork server, and end with it. So they inherit nothing of this process.
    """
    module: Any = sys.modules.get(LOADER_WORKER_MODULE)
    if module is None or module._worker_loop is _run_loader_worker:
        return
    module._unprotected_worker_loop = module._worker_loop
    module._worker_loop = _run_loader_worker

    from multiprocessing import forkserver  # only these scripts pay for the import

    server: Any = forkserver
    server.set_forkserver_preload([*server._forkserver._preload_modules, "workbench_loop.fork_server_preload"])


def _run_loader_worker(*args: Any) -> None:
    """Run the loop of a loader's worker, with our handlers in place of those that it sets first."""
    from torch.utils.data._utils import signal_handling, worker

    set_native_handlers = signal_handling._set_worker_signal_handlers

    def on_first_signal(signal_number: int, frame: Any) -> None:
        set_native_handlers()  # a script that exits ends its workers by a further SIGTERM, and waits for them
        if not _wait_for_job_notice():
            os._exit(0)  # as PyTorch's handler does when a loader ends its worker

    def set_handlers() -> None:
        set_native_handlers()
        if _has_job_notice():
            return
        signal.signal(signal.SIGTERM, on_first_signal)
        if signal.getsignal(signal.SIGUSR1) is signal.SIG_DFL:
            signal.signal(signal.SIGUSR1, on_first_signal)

    signal_handling._set_worker_signal_handlers = set_handlers
    getattr(worker, "_unprotected_worker_loop", worker._worker_loop)(*args)  # a new interpreter has PyTorch's own
