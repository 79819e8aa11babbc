"""Recorder process: it turns the journal into the tape and the log for TensorBoard, and closes the tape at the end."""

import logging
import os
import threading
import time
from pathlib import Path
from typing import TYPE_CHECKING, Any

from workbench.engine.processes import child
from workbench.engine.processes.arguments import ProcessArguments
from workbench.engine.transport.control_link import ProcessLink
from workbench.supervisor.messages import CloseMessage, FromRecorder
from workbench.tape.errors import StorageFull, TapeError
from workbench.tape.run_folder import RunFolder, held
from workbench.trackers.tensorboard import TensorBoardFollower
from workbench.utils import work_marks
from workbench.utils.logs import NO_PREFIX

if TYPE_CHECKING:
    from workbench.tape.recorder import Recorder

logger = logging.getLogger(__name__)

TURN_S = 1.0
"""Time between two looks at the journal. Only some of them commit the tape."""
WRITER_LIMIT_S = 10.0
ORPHAN_LIMIT_S = 8.0
STANDBY_PAUSE_S = 10.0
STANDBY_SLICE_BYTES = 1 << 20
"""A takeover waits for the slice that is being recorded."""


def main(link: ProcessLink[FromRecorder, CloseMessage], arguments: ProcessArguments) -> int:
    """Follow the journal of ``arguments["run"]`` until told to close, or until the supervisor is gone."""
    from workbench.tape.recorder import Recorder

    folder = RunFolder(Path(arguments["run"]))
    try:
        recorder = Recorder(folder)
    except TapeError as error:
        link.send({"failed": str(error)})
        return 3
    tensorboard = TensorBoardFollower(folder, recorder.header)
    link.send({"up": True})
    next_drain_s = 0.0
    has_caught_up = False
    while True:
        work_marks.mark_loop(work_marks.Phase.IDLE, step=recorder.offset)
        message = link.receive(TURN_S)
        work_marks.beat(step=recorder.offset)
        if link.closed or (message is not None and "close" in message):
            break
        try:
            if time.monotonic() >= next_drain_s:
                recorder.drain()
                next_drain_s = time.monotonic() + recorder.interval_s
            tensorboard.follow()
            if not has_caught_up:
                has_caught_up = link.send({"caught_up": True})
        except StorageFull as error:
            link.send({"storage_full": str(error)})
        except TapeError as error:
            link.send({"failed": str(error)})
            recorder.release()
            return 3
    return close(link, recorder, folder, tensorboard)


def close(
    link: ProcessLink[FromRecorder, CloseMessage], recorder: Any, folder: RunFolder, tensorboard: TensorBoardFollower
) -> int:
    """Complete and close the tape once the journal has no writer."""
    if link.closed:
        # Without a supervisor, nobody else would kill a recorder that hangs while it closes the tape.
        guard = threading.Timer(ORPHAN_LIMIT_S, os._exit, (3,))
        guard.daemon = True
        guard.start()
    # The syncer gets its order to close at the same time, and may still append its last records.
    child.wait_for(lambda: not held(folder.journal_lock), WRITER_LIMIT_S, 0.02)
    try:
        recorder.close()
        tensorboard.close()
    except TapeError as error:
        link.send({"failed": str(error)})
        logger.error("recorder: %s", error, extra=NO_PREFIX)
        return 3
    link.send({"recorded": recorder.events})
    return 0


class StandbyRecorder:
    """Recorder of a standby's copy of the journal. After an error it leaves the rest to the run's own recorder."""

    def __init__(self, folder: RunFolder) -> None:
        self._folder = folder
        self._recorder: Recorder | None = None
        self._has_failed = False
        self.pause_s = 0.0
        """Time until `follow` should be called again."""

    def follow(self) -> None:
        """Record one slice of the journal."""
        from workbench.tape.recorder import Recorder

        self.pause_s = STANDBY_PAUSE_S
        if self._has_failed:
            return
        try:
            self._recorder = self._recorder or Recorder(self._folder)
            start = self._recorder.offset
            self._recorder.drain(limit_bytes=STANDBY_SLICE_BYTES)
            if self._recorder.offset - start > STANDBY_SLICE_BYTES // 2:
                self.pause_s = 0.0
        except (TapeError, OSError) as error:
            logger.warning("the standby's tape no longer follows the journal: %s", error)
            self._has_failed = True

    def close(self) -> None:
        if self._recorder is not None:
            self._recorder.release()
