"""Ctrl-C and SIGTERM as requests that long work can finish cleanly."""

import os
import signal
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from types import FrameType
from typing import Any

type Handler = Callable[[int, FrameType | None], Any]

PARENT_FIRST_S = 2.0
"""Time that a worker leaves its parent to act on a SIGTERM to both [s]."""


class Terminated(KeyboardInterrupt):
    """SIGTERM, raised in the main thread as Ctrl-C is."""


def _ignore(number: int, frame: FrameType | None) -> None:
    """Do nothing; unlike SIG_IGN, this does not pass on to child processes."""


def _raise_terminated(number: int, frame: FrameType | None) -> None:
    # `timeout` signals its command and then the whole group, which must not count as an impatient second Ctrl-C.
    signal.signal(signal.SIGTERM, _ignore)
    raise Terminated


def _reset_in_fork() -> None:
    """Let SIGTERM end a forked process again: a user's pool ends its workers by it, and waits for them."""
    if getattr(signal.getsignal(signal.SIGTERM), "__module__", "") == __name__:
        signal.signal(signal.SIGTERM, signal.SIG_DFL)


os.register_at_fork(after_in_child=_reset_in_fork)


@contextmanager
def _replaced(number: signal.Signals, expected: Handler | signal.Handlers, handler: Handler) -> Iterator[None]:
    """Replace the handler of a signal in a block, if it is the expected one and this is the main thread."""
    if threading.current_thread() is not threading.main_thread() or signal.getsignal(number) is not expected:
        yield
        return
    signal.signal(number, handler)
    try:
        yield
    finally:
        if signal.getsignal(number) in (handler, _ignore):  # else the application has set its own meanwhile
            signal.signal(number, expected)


@contextmanager
def sigterm_as_interrupt() -> Iterator[None]:
    """Let the first SIGTERM raise `Terminated`, unless the application has a handler of its own."""
    with _replaced(signal.SIGTERM, signal.SIG_DFL, _raise_terminated):
        yield


@contextmanager
def first_interrupt() -> Iterator[Callable[[], bool]]:
    """Yield a function that returns whether Ctrl-C or SIGTERM came; a second Ctrl-C raises `KeyboardInterrupt`.

    A SIGTERM that would have ended the program raises `Terminated` after the block, so that a user's program does not
    go on with a partial result. With a handler of the application, or outside the main thread, a signal stays as it is.
    """
    received: set[int] = set()
    is_fatal = signal.getsignal(signal.SIGTERM) is signal.SIG_DFL

    def note(number: int, frame: FrameType | None) -> None:
        if received and number == signal.SIGINT:
            raise KeyboardInterrupt
        received.add(number)

    with (
        _replaced(signal.SIGINT, signal.default_int_handler, note),
        _replaced(signal.SIGTERM, signal.SIG_DFL if is_fatal else _raise_terminated, note),
    ):
        yield lambda: bool(received)
    if is_fatal and signal.SIGTERM in received:
        raise Terminated


def leave_interrupts_to_parent() -> None:
    """Ignore Ctrl-C in a worker, and delay its end by SIGTERM: its parent would take an earlier one for a crash."""

    def end_later(number: int, frame: FrameType | None) -> None:
        time.sleep(PARENT_FIRST_S)
        signal.signal(number, signal.SIG_DFL)
        signal.raise_signal(number)

    signal.signal(signal.SIGINT, signal.SIG_IGN)
    signal.signal(signal.SIGTERM, end_later)
