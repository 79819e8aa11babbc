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
    if "torch.utils.data._utils.worker" in sys.modules:
        from workbench_loop.torch_workers import protect_workers

        protect_workers()


def _is_lightning_handler(handler: Any) -> bool:
    """Return whether a handler consists only of those with which Lightning ends its loop."""
    parts = getattr(handler, "signal_handlers", [handler])
    return all("SignalConnector." in getattr(part, "__qualname__", "") for part in parts)


def _restore_handler(signal_number: int, handler: Any, previous: Any) -> None:
    """Put the ``previous`` handler back in a forked child, unless the script has replaced our ``handler``."""
    if signal.getsignal(signal_number) is handler:
        signal.signal(signal_number, previous)


def has_job_notice() -> bool:
    """Return whether the parent has created the file which says that the whole job is being preempted."""
    return os.path.exists(os.environ.get(NOTICE_VARIABLE, ""))


def wait_for_job_notice() -> bool:
    """Wait up to `SPREAD_S` for the parent's file of a preemption, and return whether it has appeared."""
    deadline_s = time.monotonic() + SPREAD_S
    while not has_job_notice():
        if time.monotonic() > deadline_s:
            return False
        time.sleep(POLL_INTERVAL_S)
    return True


def _on_signal(previous: Any, signal_number: int, frame: Any) -> None:
    """Ignore a notice to the whole job, and pass any other signal on to the ``previous`` handler."""
    if not wait_for_job_notice():
        signal.signal(signal_number, previous)
        signal.raise_signal(signal_number)
