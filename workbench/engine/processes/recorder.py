"""Recorder process: it turns the journal into the tape about once a second, and closes the tape at the end."""

from __future__ import annotations

import logging
import os
import threading
import time
from pathlib import Path
from typing import Any

from workbench.engine.processes import child
from workbench.engine.transport.control_link import ProcessLink
from workbench.tape.errors import StorageFull, TapeError
from workbench.tape.run_folder import RunFolder, held
from workbench.trackers.tensorboard import TensorBoardFollower
from workbench.utils.logs import NO_PREFIX

logger = logging.getLogger(__name__)

WRITER_LIMIT_S = 10.0
ORPHAN_LIMIT_S = 8.0


def main(link: ProcessLink, arguments: dict[str, Any]) -> int:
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
    began = time.monotonic()
    while True:
        message = link.receive(recorder.interval_s(time.monotonic() - began))
        if link.closed or (message is not None and "close" in message):
            break
        try:
            recorder.drain()
            tensorboard.follow()
        except StorageFull as error:
            link.send({"storage_full": str(error)})
        except TapeError as error:
            link.send({"failed": str(error)})
            recorder.release()
            return 3
    return close(link, recorder, folder, tensorboard)


def close(link: ProcessLink, recorder: Any, folder: RunFolder, tensorboard: TensorBoardFollower) -> int:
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
