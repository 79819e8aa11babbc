"""The loop of a standalone learner under one syncer, with its signals, its notes and its exit code."""

import logging
import os
import signal
import time
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from workbench.engine.processes import child
from workbench.engine.remote.handshake import NamedTimeout
from workbench.protocol.records import label_of, process_of
from workbench.protocol.syncer.membership import REMOVED
from workbench.utils import work_marks
from workbench.utils.logs import NO_PREFIX

if TYPE_CHECKING:
    from workbench.engine.learner.driver import LearnerDriver

logger = logging.getLogger(__name__)

LOG_EVERY_S = 10.0
AWAY_FOR_S = 2.0
"""Absence of a syncer after which its return is reported [s]."""
SUPERSEDED = "superseded"
LINGER_MS = 5000
"""Most time for the last messages [ms]."""

DONE = 0
WRONG = 2
LOST = 3
"""Exit codes."""


class ForegroundLoop:
    """Foreground loop of a driver, until it is told to leave, interrupted, or without a syncer.

    It waits ``first_limit`` for the first WELCOME, and ``patience_s`` for a syncer that has gone. ``poll_hosts``
    returns the reason that the learner cannot continue on this machine, "" if it can. ``moved`` returns whether another
    syncer has taken over. A learner that has trained and ends without a syncer is ``orphaned``.
    """

    def __init__(
        self,
        driver: LearnerDriver,
        address: str,
        first_limit: NamedTimeout,
        patience_s: float,
        poll_hosts: Callable[[], str] = str,
        moved: Callable[[], bool] = bool,
    ) -> None:
        self.driver = driver
        self.address = address
        self.first_limit = first_limit
        self.patience_s = patience_s
        self.poll_hosts = poll_hosts
        self.state = driver.machine.state
        self.label = label_of(process_of(self.state.learner))
        self.signal = 0
        self.signal_sent = False
        self.incarnation = 0
        self.since = self.logged_at = time.monotonic()
        self.away = True
        self.moved = moved
        self.has_moved = self.orphaned = False

    def run(self) -> tuple[int, str]:
        for number in (signal.SIGINT, *child.NOTICES):
            signal.signal(number, self._interrupt)
        self.driver.begin()
        try:
            while not self.driver.left:
                self.driver.turn()
                if self.signal and not self.signal_sent:
                    self.signal_sent = True
                    does = "finishes its step" if self.signal == signal.SIGINT else "hands in what it has trained"
                    self._log(f"{does} and leaves; a further Ctrl-C ends it at once")
                if line := self.poll_hosts():
                    return LOST, line
                self.has_moved = self.moved()
                if (line := self._poll_syncer(time.monotonic())) or self.has_moved:
                    self.driver.halt()
                    self.orphaned = bool(self.incarnation)
                    return LOST, line or "another syncer has taken over"
            self.driver.turn()  # send the last messages
            self.orphaned = bool(self.signal and self.incarnation and not self.state.welcomed)
        finally:
            work_marks.mark_loop(work_marks.Phase.IDLE)
            self.driver.wire.close(LINGER_MS if self.driver.left and self.state.welcomed else 0)
        return self._outcome()

    def is_interrupted(self) -> bool:
        return bool(self.signal)

    def _interrupt(self, number: int, frame: Any) -> None:
        if self.signal and number == signal.SIGINT:
            os._exit(128 + number)
        if self.signal:  # `timeout` and schedulers repeat their notices
            return
        self.signal = number
        if not (self.orphaned or self.has_moved):  # else its wire is closed
            self.driver.on_signal(number)

    def _poll_syncer(self, now: float) -> str:
        """Report changes; return a line if there has been no syncer for too long."""
        if self.state.welcomed:
            if self.state.incarnation != self.incarnation:
                again = " again" if self.incarnation else ""
                self.incarnation = self.state.incarnation
                self._log(f"takes part{again}: incarnation {self.incarnation}, after local step {self.state.n}")
            self.away = False
            return ""
        if not self.away:
            self.away = True
            self.since = now
            self.logged_at = now - LOG_EVERY_S + AWAY_FOR_S
        gone_s = now - self.since
        why = self.driver.wire.refusal
        reason = f" ({why})" if why else ""
        if not self.incarnation and gone_s >= self.first_limit.seconds:
            return (
                f"found no syncer at {self.address} within {self.first_limit}{reason}: its run may be over; start "
                "the syncer first, or give its address with --connect"
            )
        if self.incarnation and gone_s >= self.patience_s:
            return (
                f"has had no syncer at {self.address} for {gone_s:.0f} s{reason}, the limit is --patience "
                f"{self.patience_s:g}; local steps up to {self.state.n} were made, the last are not merged"
            )
        if now - self.logged_at >= LOG_EVERY_S:
            self.logged_at = now
            doing = f"trains on, at local step {self.state.n}" if self.incarnation else "waits"
            self._log(f"has had no syncer at {self.address} for {gone_s:.0f} s{reason}: it {doing}")
        return ""

    def _outcome(self) -> tuple[int, str]:
        if self.signal:
            rest = "it had no syncer" if self.orphaned else "the run goes on without it"
            return 128 + self.signal, f"left after local step {self.state.n}; {rest}"
        if self.driver.left == REMOVED:
            return DONE, f"was removed from the run, after local step {self.state.n}"
        if self.driver.left == SUPERSEDED:
            return LOST, f"another process, started later, is {self.label} now; this one has left the run"
        return DONE, f"the run is over ({self.driver.left}), after local step {self.state.n}"

    def _log(self, message: str) -> None:
        logger.info("%s %s", self.label, message, extra=NO_PREFIX)
