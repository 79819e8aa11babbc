"""Time limit for calls of custom functions, so that one that never ends does not hold up the run."""

import contextlib
import ctypes
import threading
import time
from collections.abc import Iterator

from workbench.utils import work_marks

POLL_EVERY_S = 1.0
"""Interval between the checks for calls that have exceeded the limit [s]."""


class TimeLimitExceeded(BaseException):
    """Raised within a call at the time limit. It is not an `Exception`, so the function's own handlers let it pass."""


class _Watchdog:
    """The deadlines of this process's running calls, and a thread that interrupts the overdue ones."""

    def __init__(self) -> None:
        self.limit_s = 0.0  # 0 means no limit, as in the setting ``machine.call_limit_s``
        self._lock = threading.Lock()
        self._deadlines_s: dict[int, float] = {}  # by the calling thread's id, on the monotonic clock
        self._thread: threading.Thread | None = None

    def begin_call(self, thread_id: int) -> None:
        """Set the deadline of a thread's call, and start the watchdog's thread if necessary."""
        with self._lock:
            self._deadlines_s[thread_id] = time.monotonic() + self.limit_s
            if self._thread is None or not self._thread.is_alive():  # none yet, or this process was forked
                self._thread = threading.Thread(target=self._interrupt_overdue_calls, name="time limit", daemon=True)
                self._thread.start()

    def end_call(self, thread_id: int) -> None:
        """Remove the deadline of a thread's call."""
        with self._lock:
            deadline_s = self._deadlines_s.pop(thread_id, None)
            if deadline_s is None:  # the watchdog has fired: cancel its exception, in case that is still pending
                ctypes.pythonapi.PyThreadState_SetAsyncExc(ctypes.c_ulong(thread_id), None)

    def _interrupt_overdue_calls(self) -> None:
        """Poll for ever, and raise `TimeLimitExceeded` once in each thread that is past its deadline."""
        exception = ctypes.py_object(TimeLimitExceeded)
        while True:
            time.sleep(POLL_EVERY_S)
            with self._lock:
                now_s = time.monotonic()
                for thread_id, deadline_s in list(self._deadlines_s.items()):
                    if now_s > deadline_s:
                        del self._deadlines_s[thread_id]
                        ctypes.pythonapi.PyThreadState_SetAsyncExc(ctypes.c_ulong(thread_id), exception)


_watchdog = _Watchdog()


def limit_calls(limit_s: float) -> None:
    """Set the time limit for each later call of a custom function in this process. 0 means no limit."""
    _watchdog.limit_s = limit_s


@contextlib.contextmanager
def enforce_time_limit() -> Iterator[None]:
    """Raise `TimeLimitExceeded` in the block if it outlasts the limit of `limit_calls`.

    The exception arrives at the next Python instruction, so it cannot interrupt compiled code. A call that
    hangs there is left to the watchdog of the process, whose limit begins where this one ends.
    """
    if not _watchdog.limit_s:
        with work_marks.allowing():
            yield
        return

    thread_id = threading.get_ident()
    with work_marks.allowing(_watchdog.limit_s):
        _watchdog.begin_call(thread_id)
        try:
            yield
        finally:
            _watchdog.end_call(thread_id)
