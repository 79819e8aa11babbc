"""Logs that hold only the evaluations of another log, and so are no replica of their own."""

import re
from collections.abc import Sequence
from copy import replace

import numpy as np

from workbench.config.splits import SPLITS
from workbench.importers.detect_fields import DetectedFields, is_test_loss
from workbench.importers.field_map import FILE
from workbench.importers.ordering import LogLines
from workbench.importers.parsers import EVENT_FILE, LogFile

_SPLIT_WORD = re.compile(rf"(?<![a-z])({'|'.join(SPLITS)})(?![a-z])")


def join_split_files(
    logs: Sequence[LogFile], fields: Sequence[DetectedFields], replicas: Sequence[str]
) -> tuple[list[DetectedFields], list[str]]:
    """Return the fields and the replica of each log, after giving those of evaluations to the log of their training.

    Such a log has ``val`` or a similar word in its path where the other has ``train``, or it is an event file without
    a training loss in the other's folder. The loss of a test set counts only if there is no validation set.
    """
    paths = [(log.path.absolute().parent if log.shape == EVENT_FILE else log.path.absolute()) for log in logs]
    words = [_SPLIT_WORD.split(str(path).lower()) for path in paths]
    trainings = [at for at, detected in enumerate(fields) if detected.log_map.loss]

    joined_fields = list(fields)
    joined_replicas = list(replicas)
    for at, detected in enumerate(fields):
        log_map = detected.log_map
        if log_map.replica != FILE or log_map.sync:
            continue
        for training in trainings:
            training_map = fields[training].log_map
            split = _find_split(words[at], words[training])
            is_in_its_folder = paths[at] == paths[training] and not log_map.loss
            if training_map.replica != FILE or not (split or is_in_its_folder):
                continue
            val_loss = log_map.val_loss or log_map.loss
            if (split == "test" or is_test_loss(val_loss)) and _has_validation(fields, words, training):
                val_loss = ""
            time = log_map.time if training_map.time else ""
            note = f"{logs[at].path} is taken to hold evaluations of {replicas[training]}"
            joined_fields[at] = detected._replace(
                log_map=replace(log_map, loss="", val_loss=val_loss, tokens="", duration="", time=time),
                notes=(*detected.notes, note if val_loss else f"{logs[at].path} holds no validation loss"),
            )
            joined_replicas[at] = replicas[training]
            break
    return joined_fields, joined_replicas


def place_evaluations(lines: LogLines, file: int) -> None:
    """Give each line of a file without times and training losses the time at which its replica logged that step."""
    columns = lines.columns
    own = columns["file"] == file
    steps = np.flatnonzero(columns["has_loss"] & np.isin(columns["replica"], columns["replica"][own]))
    if len(steps):
        steps = steps[np.argsort(columns["step"][steps], kind="stable")]
        times_ns = np.r_[columns["time_ns"][steps].min() - 1, columns["time_ns"][steps] + 1]
        columns["time_ns"][own] = times_ns[np.searchsorted(columns["step"][steps], columns["step"][own], "right")]


def _has_validation(fields: Sequence[DetectedFields], words: Sequence[list[str]], training: int) -> bool:
    """Return whether a log of training, or one that belongs to it, has the losses of a validation set."""
    return any(
        _find_split(path, words[training]) == "validation"
        or (path == words[training] and log_map.val_loss and not is_test_loss(log_map.val_loss))
        for path, (log_map, *_) in zip(words, fields, strict=True)
    )


def _find_split(words: list[str], of_training: list[str]) -> str:
    """Return ``validation`` or ``test`` if a path differs from another only by that split in place of ``train``."""
    if len(words) != len(of_training):
        return ""
    changes = {(SPLITS.get(old), SPLITS.get(new)) for old, new in zip(of_training, words, strict=True) if old != new}
    return next((split for split in ("validation", "test") if changes == {("train", split)}), "")
