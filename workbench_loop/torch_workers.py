"""The workers of PyTorch's loaders outlast a notice of preemption, as their script does; its loop would fail with them.

From Python 3.14 on they come from a fork server, inherit nothing of the script, and end with that server.
"""

from __future__ import annotations

import os
import signal
from multiprocessing import forkserver
from typing import Any

from torch.utils.data._utils import signal_handling, worker

from workbench_loop.preemption import has_job_notice, wait_for_job_notice

_run_plain_worker = worker._worker_loop


def protect_workers() -> None:
    """Protect the workers that loaders start from now on, and the fork server if it has not started yet."""
    worker._worker_loop = _run_worker
    server: Any = forkserver
    server.set_forkserver_preload([*server._forkserver._preload_modules, "workbench_loop.fork_server_preload"])


def _run_worker(*args: Any) -> None:
    """Run the loop of a worker, with our handlers in place of those that it sets first."""
    set_native_handlers = signal_handling._set_worker_signal_handlers

    def on_first_signal(signal_number: int, frame: Any) -> None:
        set_native_handlers()  # a script that exits ends its workers by a further SIGTERM, and waits for them
        if not wait_for_job_notice():
            os._exit(0)  # as PyTorch's handler does when a loader ends its worker

    def set_handlers() -> None:
        set_native_handlers()
        if has_job_notice():
            return
        signal.signal(signal.SIGTERM, on_first_signal)
        if signal.getsignal(signal.SIGUSR1) is signal.SIG_DFL:
            signal.signal(signal.SIGUSR1, on_first_signal)

    signal_handling._set_worker_signal_handlers = set_handlers
    _run_plain_worker(*args)
