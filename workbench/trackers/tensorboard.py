"""TensorBoard scalars from a run's records, written while it runs or afterwards. The x axis is the global step."""

from __future__ import annotations

import logging
import time
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from workbench.protocol.records import Kind, Record, label_of
from workbench.tape.journal.tail import JournalTail
from workbench.tape.run_folder import RunFolder
from workbench.utils.files import read_toml

EVENT_FILES = "events.out.tfevents.*"

logger = logging.getLogger(__name__)


class ScalarWriter:
    """Event file in a folder. ``start_s`` is the Unix time at which the run's clock was 0."""

    def __init__(self, folder: Path, start_s: float) -> None:
        # SummaryWriter would write from a thread, which hides a full disk and then blocks its caller.
        from tensorboardX.event_file_writer import EventsWriter

        self._file = EventsWriter(str(folder.resolve() / "events"))
        self._start_s = start_s
        self._merge_steps = [0]  # global step after each number of merges

    def write(self, records: Iterable[Record]) -> None:
        """Append the scalars of the next records, in journal order."""
        from tensorboardX.proto.event_pb2 import Event

        for record in records:
            for step, scalars in self._scalars(record):
                event = Event(wall_time=self._start_s + record.time_ns / 1e9, step=step)
                for tag, value in scalars.items():
                    event.summary.value.add(tag=tag, simple_value=value)
                self._file.write_event(event)
        self._file.flush()

    def _scalars(self, record: Record) -> Iterator[tuple[int, dict[str, float]]]:
        detail = record.detail
        if record.kind == Kind.STEP_ENDED:
            yield record.global_step if record.global_step >= 0 else record.step, _step_scalars(record)
        elif record.kind == Kind.MERGED:
            # Rounds may finish out of order, and TensorBoard drops points when a series steps back.
            self._merge_steps.append(max(record.round, self._merge_steps[-1]))
            scalars = {"merge/learners": len(detail["learners"]), "merge/tokens": float(record.tokens)}
            if "norm" in detail:
                scalars["merge/outer_grad_norm"] = detail["norm"]
            yield self._merge_steps[-1], scalars
        elif record.kind == Kind.EVALUATED:
            scalars = {"validation/loss": record.value}
            if "accuracy" in detail:
                scalars["validation/accuracy"] = detail["accuracy"]
            merges = min(record.steps, len(self._merge_steps) - 1)
            yield record.step if record.step >= 0 else self._merge_steps[merges], scalars  # imported logs have a step
        elif record.kind == Kind.SYNCER_STARTED and detail.get("cut"):
            del self._merge_steps[sum(detail["cut"]["versions"]) + 1 :]

    def close(self) -> None:
        self._file.close()


def _step_scalars(record: Record) -> dict[str, float]:
    metrics = record.detail.get("measures", {})
    scalars = {name: value for name, value in metrics.items() if isinstance(value, int | float)}
    scalars["loss"] = record.value
    duration_ns = record.detail.get("end_ns", 0) - record.detail.get("start_ns", 0)
    if duration_ns > 0 and record.tokens:
        scalars["tokens_per_s"] = record.tokens * 1e9 / duration_ns
    return {f"train/{name}/{label_of(record.process)}": value for name, value in scalars.items()}


class TensorBoardFollower:
    """Follower of a journal that keeps ``RUN/tensorboard`` up to date, if the configuration in its header says so.

    After a resume it writes the log anew from the journal's start, so no point is missing or doubled.
    """

    def __init__(self, folder: RunFolder, header: Mapping[str, Any]) -> None:
        self._folder = folder
        self._enabled = read_toml(header.get("config") or "").get("tensorboard", False)
        self._writer: ScalarWriter | None = None
        self._tail = JournalTail(folder.journal)

    def follow(self) -> None:
        """Log the journal's new records. A log that cannot be written does not end the run: it can be exported."""
        try:
            if self._enabled:
                self._drain()
        except OSError as error:
            logger.warning("TensorBoard logging stopped: %s", error)
            self._enabled = False

    def _drain(self) -> None:
        if self._writer is None:
            logdir = self._folder.path / "tensorboard"
            logdir.mkdir(mode=0o700, exist_ok=True)
            for stale in logdir.glob(EVENT_FILES):
                stale.unlink()
            self._writer = ScalarWriter(logdir, start_time_s(self._folder.path))
        self._writer.write(self._tail.records())

    def close(self) -> None:
        self.follow()
        self._enabled = False
        if self._writer is not None:
            with suppress(OSError):  # `follow` has flushed, or reported why it could not
                self._writer.close()
            self._writer = None


def start_time_s(run: Path | None) -> float:
    """Return the Unix time at which a run's ``config.toml`` was written, else the present: a tape holds no date."""
    config = None if run is None else RunFolder(run).config
    return config.stat().st_mtime if config is not None and config.exists() else time.time()
