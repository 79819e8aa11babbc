"""Clock and timers of a run's supervisor."""

import time
from collections.abc import Callable
from sched import scheduler


class RunClock:
    """Time of a run, which is zero at the monotonic time ``origin_ns``, and the calls that wait for their time."""

    def __init__(self) -> None:
        self._timers = scheduler(time.monotonic)
        self.origin_ns = time.monotonic_ns()

    def now(self) -> int:
        """Return the time since the run began [ns]."""
        return time.monotonic_ns() - self.origin_ns

    def continue_from(self, time_ns: int) -> None:
        """Set the clock so that it shows this time now."""
        self.origin_ns = time.monotonic_ns() - time_ns

    def after(self, delay_s: float, callback: Callable[..., object], *arguments: object) -> None:
        """Let `run_due_timers` call ``callback(*arguments)`` once the delay has passed."""
        self._timers.enter(delay_s, 0, callback, arguments)

    def run_due_timers(self) -> float | None:
        """Make the calls that are due; return the time until the next [s], None if there is none."""
        return self._timers.run(blocking=False)
