"""A script outlasts a notice of preemption to all processes of its job: the run needs it for the last checkpoint.

The script's parent gets such a notice too, and makes a file. A signal to the script alone acts as it always does, so
``kill`` and launchers can still end it.

Such a script ends a second later, which counts as a failure. A script is protected from its call of ``join`` on, and so
are the workers that a PyTorch ``DataLoader`` forks after it. Its other child processes are not, and ``torchrun`` kills
its ranks 30 seconds after a SIGTERM. A handler of the script's own stays in force.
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
POLL_S = 0.01


def outlast_notices() -> None:
    """Handle SIGTERM and SIGUSR1, unless the script has a handler of its own."""
    if NOTICE_VARIABLE not in os.environ:
        return
    for number in (signal.SIGTERM, signal.SIGUSR1):
        previous = signal.getsignal(number)
        if previous is signal.SIG_DFL or _is_lightnings(previous):
            handler = partial(_on_signal, previous)
            try:
                signal.signal(number, handler)
            except ValueError:  # not the main thread
                return
            # A pool of multiprocessing ends its workers by SIGTERM, even within native code, and waits for them.
            os.register_at_fork(after_in_child=partial(_restore, number, handler, previous))
    _protect_loader_workers()


def _is_lightnings(handler: Any) -> bool:
    """Return whether a handler consists only of those with which Lightning ends its loop."""
    parts = getattr(handler, "signal_handlers", [handler])
    return all("SignalConnector." in getattr(part, "__qualname__", "") for part in parts)


def _restore(number: int, handler: Any, previous: Any) -> None:
    if signal.getsignal(number) is handler:
        signal.signal(number, previous)


def _has_job_notice() -> bool:
    return os.path.exists(os.environ.get(NOTICE_VARIABLE, ""))


def _await_job_notice() -> bool:
    until = time.monotonic() + SPREAD_S
    while not _has_job_notice():
        if time.monotonic() > until:
            return False
        time.sleep(POLL_S)
    return True


def _on_signal(previous: Any, number: int, frame: Any) -> None:
    if not _await_job_notice():
        signal.signal(number, previous)
        signal.raise_signal(number)


def _protect_loader_workers() -> None:
    """Let the forked workers of PyTorch's loaders outlast a notice too; the loop would fail with them."""
    module: Any = sys.modules.get("torch.utils.data._utils.signal_handling")
    set_native_handlers = getattr(module, "_set_worker_signal_handlers", None)
    if set_native_handlers is None:
        return

    def on_first_signal(number: int, frame: Any) -> None:
        set_native_handlers()  # a script that exits ends its workers by a further SIGTERM, and waits for them
        if not _await_job_notice():
            os._exit(0)  # as PyTorch's handler does when a loader ends its worker

    def set_handlers() -> None:
        set_native_handlers()
        if _has_job_notice():
            return
        signal.signal(signal.SIGTERM, on_first_signal)
        if signal.getsignal(signal.SIGUSR1) is signal.SIG_DFL:
            signal.signal(signal.SIGUSR1, on_first_signal)

    module._set_worker_signal_handlers = set_handlers
