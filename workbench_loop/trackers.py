"""Flushing of a copy's files and finishing of its experiment trackers, neither of which `os._exit` does.

A copy that exits inside ``learner.step`` has 60 s for this. If its learner is killed, it has 10 s.
"""

from __future__ import annotations

import gc
import io
import logging
import os
import sys
from contextlib import suppress
from pathlib import Path
from typing import Any

logger = logging.getLogger(__name__)

TRACKING_VARIABLE = "WORKBENCH_LOOP_TRACKING"
"""Environment variable with the path of a file. If that exists, a copy whose learner is killed gets time to end."""
TRACKERS = ("wandb", "mlflow", "tensorboardX", "tensorboard.summary.writer.event_file_writer")


def announce_trackers() -> None:
    """Ask the run for time to finish, if the script has imported an experiment tracker."""
    if TRACKING_VARIABLE in os.environ and any(name in sys.modules for name in TRACKERS):
        with suppress(OSError):
            Path(os.environ[TRACKING_VARIABLE]).touch()


def finish_outputs(has_failed: bool = False) -> None:
    """Flush all open files and TensorBoard writers, and finish the runs of W&B and MLflow."""
    objects = gc.get_objects()
    classes = set(map(type, objects))  # far fewer than the objects, so each is examined once
    writers = (io.TextIOWrapper, io.BufferedWriter, io.BufferedRandom)
    stream_classes = {cls for cls in classes if issubclass(cls, writers) or cls.__name__ == "SummaryWriter"}
    streams = [each for each in objects if type(each) in stream_classes]
    for stream in (sys.stdout, sys.stderr, *streams):
        with suppress(OSError, ValueError, AttributeError):
            stream.flush()

    # The flush of tensorboardX leaves its queue behind, and Lightning's loggers hold rows and runs of their own.
    finishers = {cls: _CLASS_FINISHERS[cls.__name__] for cls in classes if cls.__name__ in _CLASS_FINISHERS}
    trackers = [(finishers[type(each)], each) for each in objects if type(each) in finishers]
    trackers += [(finish, sys.modules[name]) for name, finish in _MODULE_FINISHERS.items() if name in sys.modules]
    for finish, tracker in trackers:
        try:
            finish(tracker, has_failed)
        except Exception as error:  # the copy must still exit, and not go on in the script's handler
            logger.warning("workbench_loop: a tracker could not be finished: %r", error)


def _close_writer(writer: Any, has_failed: bool) -> None:
    writer.close()


def _finalize_logger(trainer_logger: Any, has_failed: bool) -> None:
    if hasattr(trainer_logger, "finalize"):
        trainer_logger.finalize("failed" if has_failed else "success")


def _finish_wandb(wandb: Any, has_failed: bool) -> None:
    wandb.finish(exit_code=int(has_failed))
    wandb.teardown(exit_code=int(has_failed))  # further runs, and the process that writes them


def _finish_mlflow(mlflow: Any, has_failed: bool) -> None:
    while mlflow.active_run() is not None:  # runs may be nested
        mlflow.end_run("FAILED" if has_failed else "FINISHED")


_CLASS_FINISHERS = {"SummaryWriter": _close_writer, "CSVLogger": _finalize_logger, "MLFlowLogger": _finalize_logger}
_MODULE_FINISHERS = {"mlflow": _finish_mlflow, "wandb": _finish_wandb}
