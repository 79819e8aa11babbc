"""Heartbeats of a learner whose network thread is busy, for example with encoding a large fragment."""

import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from workbench.engine.processes import child


class BusyHeartbeats:
    """Thread that calls ``send_heartbeat`` while the network thread is away from its sockets.

    A ZeroMQ socket may pass between threads if a lock separates their calls. The network thread hands its sockets
    over for the duration of `covering`, and this thread uses them at no other time.
    """

    def __init__(self, send_heartbeat: Callable[[], None]) -> None:
        self._send_heartbeat = send_heartbeat
        self._lock = threading.Lock()
        self._busy_since_s: float | None = None
        self._stopped = threading.Event()

    def start(self, interval_s: float, limit_s: float) -> None:
        """Send a heartbeat every ``interval_s`` of a busy stretch; one shorter than half of that gets none.

        After ``limit_s`` the heartbeats end, so that a learner that hangs is declared lost.
        """
        threading.Thread(target=self._run, args=(interval_s, limit_s), name="heartbeats", daemon=True).start()

    def stop(self) -> None:
        self._stopped.set()

    @contextmanager
    def covering(self) -> Iterator[None]:
        """Keep the heartbeats going during a block, which must not use the sockets."""
        with self._lock:
            self._busy_since_s = time.monotonic()
        try:
            yield
        finally:
            with self._lock:
                self._busy_since_s = None

    def _run(self, interval_s: float, limit_s: float) -> None:
        child.name_process("wb-heartbeats")  # this thread alone
        while not self._stopped.wait(interval_s):
            with self._lock:
                busy_s = 0.0 if self._busy_since_s is None else time.monotonic() - self._busy_since_s
                if interval_s / 2 <= busy_s <= limit_s:
                    self._send_heartbeat()
