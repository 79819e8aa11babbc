"""The last error of a custom part, with its frames, for a debugger. A tape keeps only its line."""

from __future__ import annotations

import sys
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager

_queues: dict[int, deque[BaseException]] = {}


def note_error(error: BaseException) -> None:
    """Pass an error to whoever is `keeping_last_error`; nobody else should hold on to the arrays in its frames."""
    for queue in list(_queues.values()):
        queue.append(error)


@contextmanager
def keeping_last_error() -> Iterator[deque[BaseException]]:
    """Yield a queue for the last error of a part in any thread. ``%debug`` and ``pdb.pm()`` open it afterwards."""
    queue: deque[BaseException] = deque(maxlen=1)
    _queues[id(queue)] = queue
    try:
        yield queue
    finally:
        del _queues[id(queue)]
    if queue and hasattr(sys, "ps1"):  # an interactive session
        error = queue[0]
        vars(sys).update(last_exc=error, last_type=type(error), last_value=error, last_traceback=error.__traceback__)
