"""The last error of a custom part, with its frames, for a debugger. A tape keeps only its line."""

import sys
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar

from workbench.algorithms.part_tracebacks import keep_traceback

_queues: dict[int, deque[BaseException]] = {}
_is_expected: ContextVar[Callable[[BaseException], bool]] = ContextVar("is_expected", default=lambda error: False)


def note_error(error: BaseException, line: str) -> None:
    """Keep the traceback of a part's error, and pass the error to every open `keep_last_error` block.

    ``line`` is what its record will hold. An error that the caller expects is ignored. Outside such a block the error
    itself is not kept, because its frames would keep large arrays alive.
    """
    is_expected = _is_expected.get()
    if is_expected(error):
        return
    keep_traceback(line, error)
    for queue in list(_queues.values()):  # a copy, since other threads may open or close a block
        queue.append(error)


@contextmanager
def expect_errors(is_expected: Callable[[BaseException], bool]) -> Iterator[None]:
    """Make `note_error` ignore the errors that the caller handles itself, so that they do not displace a real one."""
    token = _is_expected.set(is_expected)
    try:
        yield
    finally:
        _is_expected.reset(token)


@contextmanager
def keep_last_error() -> Iterator[deque[BaseException]]:
    """Yield a queue for the last error of a part in any thread. ``%debug`` and ``pdb.pm()`` open it afterwards."""
    queue: deque[BaseException] = deque(maxlen=1)
    _queues[id(queue)] = queue
    try:
        yield queue
    finally:
        del _queues[id(queue)]

    is_interactive = hasattr(sys, "ps1")
    if queue and is_interactive:
        error = queue[0]
        # Debuggers look for the last uncaught error under these names.
        vars(sys).update(
            last_exc=error,
            last_type=type(error),
            last_value=error,
            last_traceback=error.__traceback__,
        )
