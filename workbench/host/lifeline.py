"""A pipe whose closing ends a child process, on Linux and macOS. The kernel closes it however the parent ends.

``PR_SET_PDEATHSIG`` would not do for the workers of a pool: it comes when the thread that started them ends. Nor would
a thread that watches the parent, which cannot run while native code holds the interpreter lock.
"""

import ctypes
import fcntl
import os
import signal
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import BinaryIO

_write_ends: set[BinaryIO] = set()


@contextmanager
def open_lifeline() -> Iterator[int]:
    """Yield the descriptor that one child inherits for `exit_on_close`. That child ends with this context."""
    read_descriptor, write_descriptor = map(_move_above_stderr, os.pipe())
    with open(read_descriptor, "rb", buffering=0), open(write_descriptor, "wb", buffering=0) as write_end:
        _write_ends.add(write_end)
        try:
            yield read_descriptor
        finally:
            _write_ends.discard(write_end)


def _move_above_stderr(descriptor: int) -> int:
    """Renumber a descriptor: where a standard stream is closed, a new pipe takes its number."""
    try:
        return fcntl.fcntl(descriptor, fcntl.F_DUPFD_CLOEXEC, 3)
    finally:
        os.close(descriptor)


def exit_on_close(descriptor: int) -> None:
    """End this process as soon as its lifeline closes, and at once if it is closed already."""
    os.set_inheritable(descriptor, False)
    # macOS ignores SIGIO by default, and a handler in Python would wait for the end of a native call.
    libc = ctypes.CDLL(None)
    libc.signal(signal.SIGIO, libc._exit)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGIO])
    fcntl.fcntl(descriptor, fcntl.F_SETOWN, os.getpid())
    fcntl.fcntl(descriptor, fcntl.F_SETFL, os.O_ASYNC | os.O_NONBLOCK)
    with suppress(BlockingIOError):
        os.read(descriptor, 1)  # nothing is ever written, so this returns only for a closed pipe
        os._exit(signal.SIGIO)


def _close_in_fork() -> None:
    """Keep a fork of the parent, such as a worker of a data loader, from holding the lifelines open."""
    while _write_ends:
        with suppress(OSError):
            _write_ends.pop().close()


os.register_at_fork(after_in_child=_close_in_fork)
