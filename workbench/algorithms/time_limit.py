"""Time limit for calls of custom functions, so that one that never ends does not hold up the run."""

from __future__ import annotations

import contextlib
import ctypes
import threading
import time
from collections.abc import Iterator

POLL_EVERY_S = 1.0
"""Interval between checks for calls beyond the limit, which end so much later at most [s]."""


class TimeLimitExceeded(BaseException):
    """Raised within a call at the time limit; no Exception, so that the function's own handlers let it pass."""


class _Watchdog:
    """Calls of this process, and the thread that ends those beyond the limit."""

    def __init__(self) -> None:
        self.limit_s = 0.0
        self._lock = threading.Lock()
        self._until: dict[int, float] = {}
        self._thread: threading.Thread | None = None

    def begin(self, caller: int) -> None:
        with self._lock:
            self._until[caller] = time.monotonic() + self.limit_s
            if self._thread is None or not self._thread.is_alive():  # none yet, or this process was forked
                self._thread = threading.Thread(target=self._watch, name="time limit", daemon=True)
                self._thread.start()

    def end(self, caller: int) -> None:
        with self._lock:
            if self._until.pop(caller, None) is None:
                ctypes.pythonapi.PyThreadState_SetAsyncExc(ctypes.c_ulong(caller), None)

    def _watch(self) -> None:
        while True:
            time.sleep(POLL_EVERY_S)
            with self._lock:
                now = time.monotonic()
                for caller in [caller for caller, until in self._until.items() if now > until]:
                    del self._until[caller]
                    ctypes.pythonapi.PyThreadState_SetAsyncExc(
                        ctypes.c_ulong(caller), ctypes.py_object(TimeLimitExceeded)
                    )


_watch = _Watchdog()


def limit_calls(limit_s: float) -> None:
    """Limit each later call of a custom function in this process to some seconds; 0: no limit."""
    _watch.limit_s = limit_s


@contextlib.contextmanager
def enforce_time_limit() -> Iterator[None]:
    """Raise `TimeLimitExceeded` in this context at the time limit, at the next Python instruction."""
    if not _watch.limit_s:
        yield
        return
    caller = threading.get_ident()
    _watch.begin(caller)
    try:
        yield
    finally:
        _watch.end(caller)
