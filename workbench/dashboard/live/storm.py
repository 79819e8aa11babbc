"""The thread that injects a storm of random faults into a running run."""

import threading
import time
from collections.abc import Callable

from workbench.faults.chaos import RATE_MAX, STORM_KINDS, Storm, StormFault

TICK_S = 0.05
"""Interval at which the faults that have come due are injected [s]."""


class StormThread:
    """Source of random faults at a given rate, in a thread that ends when the rate is 0.

    inject: function that sends a fault and returns whether it had a target
    is_running: returns whether the run is still running
    injected, missed: numbers of the faults so far with a target, and without one
    """

    def __init__(self, storm: Storm, inject: Callable[[StormFault], bool], is_running: Callable[[], bool]) -> None:
        self.storm = storm
        self.injected = 0
        self.missed = 0
        self._inject = inject
        self._is_running = is_running
        self._lock = threading.Lock()
        self._thread: threading.Thread | None = None

    def set_rate(self, rate: float, kinds: tuple[str, ...]) -> None:
        """Change rate and kinds, and start the thread if need be. A rate of 0 or no valid kind ends the storm."""
        valid_kinds = tuple(kind for kind in kinds if kind in STORM_KINDS)
        with self._lock:
            if not valid_kinds:
                self.storm.rate = 0.0
                return
            self.storm.kinds = valid_kinds
            self.storm.rate = min(max(rate, 0.0), RATE_MAX)
            if self.storm.rate > 0 and self._thread is None:
                self._thread = threading.Thread(target=self._run, name="storm", daemon=True)
                self._thread.start()

    def set_targets(self, learners: tuple[int, ...]) -> None:
        with self._lock:
            self.storm.learners = learners

    def _run(self) -> None:
        previous_s = time.monotonic()
        while True:
            with self._lock:
                if self.storm.rate <= 0 or not self._is_running():
                    self.storm.rate = 0.0
                    self._thread = None
                    return
                now_s = time.monotonic()
                due_faults = self.storm.advance(now_s - previous_s)
                previous_s = now_s

            for fault in due_faults:  # without the lock, because each waits for the run's answer
                if self._inject(fault):
                    self.injected += 1
                else:
                    self.missed += 1
            time.sleep(TICK_S)
