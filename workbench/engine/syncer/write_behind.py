"""Threads that deal with a remote run folder for a syncer with local slots, so that its merges need not wait."""

import logging
import threading
import time
from collections.abc import Sequence
from contextlib import ExitStack, suppress

from workbench.engine.syncer.slot_copier import SlotCopier, StaleSlot
from workbench.tape.local_slots import locked
from workbench.tape.run_folder import RunFolder
from workbench.training.checkpoints.checkpoint_thinning import JOURNAL_RESERVE_BYTES
from workbench.training.checkpoints.disk_arrays import has_room

logger = logging.getLogger(__name__)

RETRY_S = 5.0
ROOM_EVERY_S = 0.25
PAUSE_RATIO = 9.0
"""Pause after copies that merges have all outdated, over the time of those copies. Such copies save nothing, and take
the link from the journal and from checkpoints."""


class WriteBehind:
    """Follower that copies committed versions from the ``local`` folder into that of the ``run``.

    ``sizes`` are the parameters of each fragment, and ``versions`` those that are committed at the start.
    ``has_journal_room`` says whether the run's disk recently had its reserve; to ask takes a round trip.
    """

    def __init__(self, run: RunFolder, local: RunFolder, sizes: Sequence[int], versions: Sequence[int]) -> None:
        self._run = run
        self._lock = ExitStack()
        self._lock.enter_context(locked(local))
        self._copier = SlotCopier(run, local, sizes)
        self._versions = list(versions)
        self._committed = threading.Event()
        self._hurried = threading.Event()
        self._closed = threading.Event()
        self._has_warned = False
        self.has_journal_room = True
        self._thread = threading.Thread(target=self._follow, name="write-behind", daemon=True)
        self._thread.start()
        threading.Thread(target=self._watch_room, name="room", daemon=True).start()

    def note_commit(self, fragment: int, version: int) -> None:
        self._versions[fragment] = version
        self._committed.set()

    def hurry(self) -> None:
        """Copy at full speed from now on: the run is ending, and its job may be killed soon."""
        self._hurried.set()

    def close(self) -> None:
        """Wait until the committed versions are copied or that has failed, and unlock the local folder."""
        self._closed.set()
        self._hurried.set()
        self._committed.set()
        self._thread.join()
        self._lock.close()

    def _follow(self) -> None:
        while True:
            self._committed.clear()
            is_last = self._closed.is_set()
            try:
                while due := self._due_slots():
                    self._copy(due)
            except OSError as error:
                self._warn(error)
                self._closed.wait(RETRY_S)
                self._committed.set()
            if is_last:
                return
            self._committed.wait()

    def _due_slots(self) -> list[StaleSlot]:
        """Return the stale slots of current versions, or without any, those of earlier ones."""
        versions = self._versions.copy()  # before the headers: only a committed version keeps its values
        committed = [stale for stale in self._copier.stale_slots() if 0 <= stale.version <= versions[stale.fragment]]
        return [stale for stale in committed if stale.version == versions[stale.fragment]] or committed

    def _copy(self, due: list[StaleSlot]) -> None:
        if self._hurried.is_set():
            self._copier.copy(due)
            return
        began = time.monotonic()
        versions_before = self._versions.copy()
        for stale in due:
            if not self._hurried.is_set():
                self._copier.copy([stale])  # one at a time, since many dirty pages would hold up the journal's writes
        if all(now > before for now, before in zip(self._versions, versions_before, strict=True)):
            self._hurried.wait(PAUSE_RATIO * (time.monotonic() - began))

    def _warn(self, error: OSError) -> None:
        if not self._has_warned:
            logger.warning("the newest weights cannot be copied to %s, which is tried again: %s", self._run.path, error)
        self._has_warned = True

    def _watch_room(self) -> None:
        while not self._closed.wait(ROOM_EVERY_S):
            with suppress(OSError):  # the supervisor ends a run whose folder is gone
                self.has_journal_room = has_room(self._run.path, JOURNAL_RESERVE_BYTES)
