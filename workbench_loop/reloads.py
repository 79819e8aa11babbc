"""Detection of a script that loads its best checkpoint after the loop, in place of the run's final weights."""

from __future__ import annotations

import os
import sys
import tempfile
from contextlib import suppress
from typing import Any

from workbench_loop.file_view import is_view_busy
from workbench_loop.notices import warn

CHECKPOINT_SUFFIXES = (".pt", ".pth", ".ckpt", ".bin", ".tar", ".npz", ".pkl", ".msgpack", ".eqx", ".safetensors")


def watch_reloads(began_s: float) -> None:
    """From now on, warn if Python reads a checkpoint that was written between ``began_s`` [Unix time] and now."""
    with tempfile.TemporaryFile() as file:  # the clock of files lags behind time.time()
        ended_s = os.fstat(file.fileno()).st_mtime

    def on_event(event: str, arguments: tuple[Any, ...]) -> None:
        if event != "open" or arguments[2] & (os.O_WRONLY | os.O_RDWR) or is_view_busy():
            return
        with suppress(OSError, TypeError, ValueError):
            path = os.fsdecode(arguments[0])
            if path.endswith(CHECKPOINT_SUFFIXES) and began_s <= os.stat(path).st_mtime < ended_s:
                warn(
                    "reloads_checkpoint",
                    f"after its loop the script reads {os.path.basename(path)}, which one learner saved before the "
                    "last merge; to test and save the run's final weights, skip that load if learner.over",
                )

    sys.addaudithook(on_event)
