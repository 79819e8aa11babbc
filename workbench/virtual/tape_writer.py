"""Journal and tape of a run in virtual time, and a monitor that reads the records as they are written."""

import logging
import time
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from itertools import starmap
from typing import Any

from workbench.algorithms.logged.entries import LogChecker
from workbench.config import from_toml
from workbench.protocol.divergence import DivergenceDetector
from workbench.protocol.failures import FailureTally
from workbench.protocol.learner.input_log import InputRow
from workbench.protocol.records import Kind, Record, failure_of, learner_of
from workbench.protocol.same_data import SameDataDetector, watches_same_data
from workbench.protocol.syncer.checkpoint_notices import notice_of
from workbench.protocol.syncer.fresh_opt_states import FreshOptStates, fresh_opt_state_line
from workbench.tape.errors import StorageFull
from workbench.tape.journal.file import Input, JournalWriter
from workbench.tape.recorder import Recorder
from workbench.tape.run_folder import RunFolder
from workbench.trackers.tensorboard import TensorBoardFollower
from workbench.training.checkpoints.write_errors import MakeRoom

logger = logging.getLogger(__name__)


class RecordMonitor:
    """Reader of a run's new records, which logs warnings and collects the evidence for stopping the run early.

    Attributes
    ----------
    divergence : DivergenceDetector
        Tells whether training has diverged.
    same_data : SameDataDetector or None
        Tells whether the copies of a script train on the same batches; None if that is not watched.
    failures : FailureTally
        Skipped merges, and the errors of custom parts.
    failures_since_merge : list of str
        Messages of such errors since the last merge.
    has_lost_checkpoint : bool
        Whether a checkpoint has failed.
    """

    def __init__(self, watches_data: bool) -> None:
        self.divergence = DivergenceDetector()
        self.same_data = SameDataDetector() if watches_data else None
        self.failures = FailureTally()
        self.failures_since_merge: list[str] = []
        self.has_lost_checkpoint = False

        self._log_checker = LogChecker()
        self._fresh_opt_states: FreshOptStates | None = None
        self._has_merged = False

    def watch_opt_states(self, has_merged: bool) -> None:
        """From now on, warn of each learner that joins after the first merge and gets no opt_state.

        ``has_merged`` says whether the run already has merges from before a resume.
        """
        self._fresh_opt_states = FreshOptStates()
        self._has_merged = has_merged

    def observe(self, records: list[Record]) -> None:
        """Pass new records to the detectors, log warnings about them, and count the errors of custom parts."""
        self.divergence.observe(records)
        if self.same_data is not None:
            self.same_data.observe(records)

        details = [record.detail for record in records]
        for refusal in self._log_checker.new_refusals(details):  # of values that custom code tried to log
            logger.warning("%s", refusal)

        for record in records:
            checkpoint_notice = notice_of(record)
            if checkpoint_notice:
                logger.warning("%s", checkpoint_notice)
                if record.kind == Kind.CHECKPOINT_ABANDONED:
                    self.has_lost_checkpoint = True

            self._warn_of_fresh_opt_state(record)

            self.failures.note(record)
            part_failure = failure_of(record)
            if part_failure:
                self.failures_since_merge.append(part_failure)

        if self.failures_since_merge and any(record.kind == Kind.MERGED for record in records):
            self.failures_since_merge.clear()

    def _warn_of_fresh_opt_state(self, record: Record) -> None:
        """Warn if a record shows that a learner starts with a fresh opt_state although the run has already merged."""
        if not self._has_merged:
            if record.kind != Kind.MERGED:
                return  # at the start of a run, every opt_state is fresh
            self._has_merged = True
        if self._fresh_opt_states is None:
            return  # `watch_opt_states` was not called

        starts_fresh = self._fresh_opt_states.note(record)
        if starts_fresh:
            learner = learner_of(record.process)
            logger.warning("%s", fresh_opt_state_line(learner))


class TapeWriter:
    """Writer of the syncer's journal, and of the tape that follows it. It locks the run until `close` or `release`.

    Parameters
    ----------
    folder : RunFolder
        Folder of the run.
    header : dict
        Header of the journal.
    sound_bytes : int
        Length of the start of an existing journal that is known to be intact [bytes].
    keeps_tape : bool
        If false, no tape is written before `close`.

    Attributes
    ----------
    monitor : RecordMonitor
        Sees every record that is passed to `append`.
    make_room : callable
        Frees space if the disk is full, and returns whether it did. By default it frees nothing.
    """

    def __init__(
        self, folder: RunFolder, header: dict[str, Any], sound_bytes: int = 0, keeps_tape: bool = True
    ) -> None:
        self.folder = folder
        self.keeps_tape = keeps_tape
        with ExitStack() as on_error:  # a lock that stayed would refuse the next resume in this process
            self.journal = JournalWriter(folder.journal, header, sound_bytes=sound_bytes)
            on_error.callback(self.journal.close)
            self.recorder = Recorder(folder, lazy=True)
            on_error.callback(self.recorder.release)
            self.tensorboard = TensorBoardFollower(folder, header)
            on_error.pop_all()
        self.monitor = RecordMonitor(watches_data="script" in header and watches_same_data(from_toml(header["config"])))
        self.make_room: MakeRoom = lambda: False

        self._last_update_s = time.monotonic()

    def append(self, inputs: list[InputRow], records: list[Record]) -> None:
        """Write inputs of a state machine and the resulting records to the journal, and show these to the monitor."""
        entries: list[Input | Record] = [*starmap(Input, inputs), *records]
        self._retry_on_full_disk(partial(self.journal.append, entries))
        if records:
            self.monitor.observe(records)

    def update_tape_if_due(self) -> None:
        """Copy the journal's new records to the tape and to TensorBoard, if the interval between commits has passed."""
        now_s = time.monotonic()
        if now_s - self._last_update_s < self.recorder.interval_s:
            return

        self._last_update_s = now_s
        if self.keeps_tape:
            self._retry_on_full_disk(self.recorder.drain)
        self.tensorboard.follow()

    def close(self, complete: bool = True) -> None:
        """Bring the tape up to date and release the locks. The tape is marked closed if the run is ``complete``."""
        self.make_room()
        self.journal.close()
        self.tensorboard.close()
        if complete:
            self.recorder.close()
        else:
            self.recorder.drain()
            self.recorder.release()

    def release(self) -> None:
        """Release the locks without updating the tape. The journal keeps all that was written."""
        self.journal.close()
        self.tensorboard.close()
        self.recorder.release()

    def _retry_on_full_disk(self, write: Callable[[], object]) -> None:
        """Call ``write``, and again after each `StorageFull` for as long as space can be freed."""
        while True:
            try:
                write()
                return
            except StorageFull:
                has_freed_space = self.make_room()
                if not has_freed_space:
                    raise
