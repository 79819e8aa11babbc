"""The supervisor's watch over a run's folder: whether it exists, has room, and has all merges."""

from collections.abc import Callable

from workbench.engine.supervisor.clock import RunClock
from workbench.engine.supervisor.outbox import RecordOutbox
from workbench.protocol.records import SUPERVISOR, Kind
from workbench.supervisor import events as ev
from workbench.supervisor.machine import LOST, ShutdownSequence
from workbench.tape.local_slots import local_folder
from workbench.tape.run_folder import RunFolder

FOLDER_EVERY_S = 1.0
"""Interval between checks that the run's folder still exists [s]."""


class StorageWatch:
    """State of a run's folder. If ``has_local_slots``, it may lack merges, which are still to be written back."""

    def __init__(
        self,
        folder: RunFolder,
        *,
        ending: ShutdownSequence,
        clock: RunClock,
        outbox: RecordOutbox,
        dispatch: Callable[[object], None],
    ) -> None:
        self._folder = folder
        self._ending = ending
        self._clock = clock
        self._outbox = outbox
        self._dispatch = dispatch
        self.has_local_slots = False
        self._full_since_ns: int | None = None

    def begin(self) -> None:
        """Begin to watch a folder that has been prepared."""
        self.has_local_slots = local_folder(self._folder) is not None
        self._check_folder()

    def note_room(self, is_full: bool) -> None:
        """Record a wait for room on the disk once it is over: until then nothing can be written."""
        if is_full and self._full_since_ns is None:
            self._full_since_ns = self._clock.now()
        elif not is_full and self._full_since_ns is not None:
            waited_s = (self._clock.now() - self._full_since_ns) / 1e9
            self._outbox.record(SUPERVISOR, Kind.STORAGE_FREED, value=waited_s)
            self._full_since_ns = None

    def _check_folder(self) -> None:
        """End the run if its folder was removed: nothing more could be recorded, and no command could stop it."""
        if self._ending.over or self._ending.line:
            return
        if self._folder.journal.exists():
            self._clock.after(FOLDER_EVERY_S, self._check_folder)
        else:
            line = f"{self._folder.path} is gone, with the journal: nothing more can be recorded"
            self._dispatch(ev.RunAborted(LOST, line))
