"""End of a hung process: a signal at which it writes the stacks of all its threads to stderr, and dies."""

import ctypes
import faulthandler
import os
import signal

HANG_SIGNAL = signal.SIGUSR2
"""Its default action ends a process without a core dump, which for a learner would take gigabytes."""
ENDING_SIGNALS = (HANG_SIGNAL, signal.SIGCONT)
"""A suspended process handles the first as soon as the second wakes it."""
STACK_WAIT_S = 5.0
"""Time after which SIGKILL follows, as for a process in which a library has taken the signal [s]."""
STDERR = 2


def dump_stack_at_hang_signal() -> None:
    """Prepare this process and its forks. The handler is native, so it needs neither the GIL nor a Python thread."""
    faulthandler.unregister(HANG_SIGNAL)
    signal.signal(HANG_SIGNAL, signal.SIG_DFL)
    if os.getpid() == 1:  # the first process of a container only gets signals that it handles
        libc = ctypes.CDLL(None)
        libc.signal(HANG_SIGNAL, libc._exit)
    faulthandler.register(HANG_SIGNAL, file=STDERR, all_threads=True, chain=True)
