"""The syncer's last reports to the supervisor, and their age."""

import time

from workbench.protocol.syncer_status import SyncerStatus


class SyncerReports:
    """Last ``status`` and ``address`` of the syncer, which outlast its process.

    ``address`` is where it listens for learners of other machines: empty before it does, and if there are none.
    """

    def __init__(self) -> None:
        self.status: SyncerStatus = {}
        self.address = ""
        self._status_at_s: float | None = None
        self._listens_since_s: float | None = None

    def note_address(self, address: str) -> None:
        self.address = address
        if self._listens_since_s is None:
            self._listens_since_s = time.monotonic()

    def note_status(self, status: SyncerStatus) -> None:
        self.status = status
        self._status_at_s = time.monotonic()

    @property
    def is_training(self) -> bool:
        """Whether training has begun, and the syncer is not gathering its learners."""
        return bool(self.status.get("began")) and not self.status.get("gathers")

    @property
    def silent_s(self) -> float:
        """Time since the last status, 0 before the first [s]."""
        if self._status_at_s is None:
            return 0.0
        return time.monotonic() - self._status_at_s

    def has_listened_for(self, duration_s: float) -> bool:
        """Return whether this supervisor's first syncer came up at least so long ago."""
        return self._listens_since_s is not None and time.monotonic() - self._listens_since_s >= duration_s
