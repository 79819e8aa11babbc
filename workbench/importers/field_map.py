"""Map of another trainer's log fields: a small TOML file; and the logs in a folder."""

import json
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, fields
from pathlib import Path
from typing import Any

from workbench.config.aliases import nearest
from workbench.errors import ConfigError
from workbench.importers.deltas import TOKEN_KINDS
from workbench.importers.event_files import is_event_file, read_events
from workbench.tape.errors import TapeError
from workbench.utils.files import load_toml, read_text

UNITS_NS = {"s": 1e9, "ms": 1e6, "us": 1e3, "ns": 1.0, "d": 86400e9}
"""Nanoseconds in each unit of time."""
ISO = "iso"
FILE = "@file"
"""Value that stands for the file's name without its ending, instead of a field."""

KEYS = """\
time          field with the time of a line (optional: without it durations
              add up)
time_unit     s (default), ms, us, ns, d, or iso (as in 2026-01-31T12:00:00Z)
replica       field with the name or number of the replica that wrote it;
              "@file" (default): each file is one replica's, named by
              what differs in the files' paths
step          field with the number of the inner step that the line reports; a
              smaller number than before: the replica was started again
tokens        field with the tokens of the step (optional)
tokens_are    total (so far), per_step, or per_line (since the line before);
              by default the values decide
loss          field with its loss (optional)
val_loss      field with the validation loss (optional)
duration      field with how long it took (optional; without it no goodput)
duration_unit as time_unit, without iso
sync          field with the number of the committed sync that it reports
              (optional); several lines may report the same sync
participants  field with the list of its replicas (optional: who reports it)
committed     field that must be true for a sync to count (optional)
[step_when]   field = value: only such lines report steps (optional)
[sync_when]   field = value: only such lines report syncs (optional)
A field inside a table is named with dots: metrics.loss"""
"""Keys of the file, with explanations."""


@dataclass(frozen=True)
class LogMap:
    """Fields of a log by their meaning (`KEYS`), with dots into tables; optional ones are "" if the log lacks them."""

    time: str = ""
    replica: str = FILE
    step: str = ""
    sync: str = ""
    participants: str = ""
    committed: str = ""
    tokens: str = ""
    loss: str = ""
    duration: str = ""
    time_unit: str = "s"
    duration_unit: str = "s"
    step_when: Mapping[str, Any] = field(default_factory=dict)
    sync_when: Mapping[str, Any] = field(default_factory=dict)
    val_loss: str = ""
    tokens_are: str = ""


MEANINGS = ("time", "replica", "step", "loss", "val_loss", "tokens", "duration", "sync", "participants", "committed")
"""Keys of a map that name fields."""
_TABLES = ("step_when", "sync_when")
_UNITS = {"time_unit": (*UNITS_NS, ISO), "duration_unit": tuple(UNITS_NS)}
_NAMES = tuple(each.name for each in fields(LogMap))


def load_map(path: str | Path) -> LogMap:
    """Read a map from its file."""
    return map_of(read_text(path, "the map of the log"), str(path))


def map_of(text: str, where: str = "the map") -> LogMap:
    """Read a map from TOML text; ``where`` names it in errors."""
    table = load_toml(text, where)
    for key, value in table.items():
        _check(key, value, where)
    if "step" not in table:
        raise ConfigError(f'{where} lacks step; type for example step = "step"')
    return LogMap(**table)


def _check(key: str, value: Any, where: str) -> None:
    if key not in _NAMES:
        raise ConfigError(f"{where}: unknown key {key!r}{nearest(key, _NAMES)}; allowed: {', '.join(_NAMES)}")
    if key in _TABLES:
        if not isinstance(value, dict) or not all(isinstance(each, str | int | bool) for each in value.values()):
            raise ConfigError(f"{where}: {key} = {value!r}; expected a table of field = text, number, true or false")
    elif not isinstance(value, str) or not value:
        raise ConfigError(f"{where}: {key} = {value!r}; expected the name of a field as text")
    if key == "tokens_are" and value not in TOKEN_KINDS:
        raise ConfigError(f"{where}: {key} = {value!r}; allowed: {', '.join(TOKEN_KINDS)}")
    if key in _UNITS and value not in _UNITS[key]:
        raise ConfigError(f"{where}: {key} = {value!r}; allowed: {', '.join(_UNITS[key])}")


def format_map(log_map: LogMap) -> str:
    """Return a map as the text of its file."""
    field_by_unit = {"time_unit": log_map.time, "duration_unit": log_map.duration}
    lines = []
    for name, value in vars(log_map).items():
        is_idle_unit = name in field_by_unit and not field_by_unit[name]
        if isinstance(value, str) and value and not is_idle_unit:
            lines.append(f"{name} = {json.dumps(value, ensure_ascii=False)}")
    return "\n".join(lines)


PATTERNS = ("*tfevents*", "trainer_state.json", "*.jsonl", "*.csv", "*.log")
"""Names of logs, a pattern for each kind."""
_CHECKPOINT = re.compile(r"checkpoint-(\d+)")


def find_logs(paths: Sequence[Path]) -> list[Path]:
    """Return the files, and in the place of each folder the logs below it, which must be of one kind."""
    logs = []
    for path in paths:
        if path.is_dir():
            logs += _find_logs_below(path)
        else:
            logs.append(path)
    return logs


def _find_logs_below(folder: Path) -> list[Path]:
    def is_visible(path: Path) -> bool:
        return path.is_file() and not any(part.startswith((".", "__MACOSX")) for part in path.relative_to(folder).parts)

    matches = [sorted(filter(is_visible, folder.rglob(pattern))) for pattern in PATTERNS]
    kinds = [logs for logs in matches if logs]
    if not kinds:
        raise TapeError(f"{folder} holds no log; expected {', '.join(PATTERNS)}; another log can be named itself")
    if len(kinds) > 1:
        names = ", ".join(str(logs[0]) for logs in kinds)
        raise TapeError(f"{folder} holds several kinds of log; name those of one kind: {names}")
    return _drop_earlier_checkpoints(_drop_idle_event_files(kinds[0]) or kinds[0])


def _drop_idle_event_files(logs: list[Path]) -> list[Path]:
    """Leave out event files without scalars: each writer makes one, also if it only writes into subfolders."""
    return [log for log in logs if not is_event_file(log) or any(read_events(log))]


def _drop_earlier_checkpoints(logs: list[Path]) -> list[Path]:
    """Leave out the logs of earlier checkpoints: the last one has their history, too.

    A log beside the checkpoints is of the end of training, unless that was resumed. So the longer one counts.
    """
    last: dict[Path, tuple[int, Path]] = {}
    for log in logs:
        run = log
        step = 0
        if checkpoint := _CHECKPOINT.fullmatch(log.parent.name):
            run = log.parent.parent / log.name
            step = int(checkpoint[1])
        last[run] = max(last.get(run, (-1, log)), (step, log))
    return [run if run.is_file() and run.stat().st_size > log.stat().st_size else log for run, (_, log) in last.items()]
