"""Ctrl-C and SIGTERM as requests that long work can finish cleanly."""

from __future__ import annotations

import signal
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from types import FrameType
from typing import Any

Handler = Callable[[int, FrameType | None], Any]


class Terminated(KeyboardInterrupt):
    """SIGTERM, raised in the main thread as Ctrl-C is."""


def _raise_terminated(number: int, frame: FrameType | None) -> None:
    # `timeout` signals its command and then the whole group, which must not count as an impatient second Ctrl-C.
    signal.signal(signal.SIGTERM, lambda number, frame: None)
    raise Terminated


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
        signal.signal(number, expected)


@contextmanager
def sigterm_as_interrupt() -> Iterator[None]:
    """Let the first SIGTERM raise `Terminated`, unless the application has a handler of its own."""
    with _replaced(signal.SIGTERM, signal.SIG_DFL, _raise_terminated):
        yield


@contextmanager
def first_interrupt() -> Iterator[Callable[[], bool]]:
    """Yield a function that returns whether Ctrl-C or SIGTERM came; a second Ctrl-C raises `KeyboardInterrupt`.

    SIGTERM counts only within `sigterm_as_interrupt`, so it still ends a user's program. With another handler
    installed, or outside the main thread, a signal stays as it is.
    """
    is_interrupted = False

    def note(number: int, frame: FrameType | None) -> None:
        nonlocal is_interrupted
        if is_interrupted and number == signal.SIGINT:
            raise KeyboardInterrupt
        is_interrupted = True

    with (
        _replaced(signal.SIGINT, signal.default_int_handler, note),
        _replaced(signal.SIGTERM, _raise_terminated, note),
    ):
        yield lambda: is_interrupted
