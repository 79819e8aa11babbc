"""Content of a log's rows: steps, syncs and evaluations, each value checked."""

import math
import os
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import fields
from datetime import UTC, datetime, timedelta
from itertools import islice
from pathlib import Path
from typing import Any, NamedTuple, NoReturn

import numpy as np

from workbench.config.keys import quote_value
from workbench.importers.cells import CellError, CellNote, is_missing
from workbench.importers.dates import DateReader, has_day
from workbench.importers.detect_fields import OF_TEST, OF_VALIDATION, marked, unfold_row
from workbench.importers.field_map import FILE, ISO, MEANINGS, UNITS_NS, LogMap
from workbench.importers.numbers import NumberColumn, PrintedDuration, check_unrounded
from workbench.importers.ordering import NUMBER_MAX, TIME_NS_MAX, LogLines
from workbench.importers.parsers import CONSOLE, LogFile, unreadable
from workbench.tape.errors import TapeError
from workbench.tape.journal.file import PROCESSES_MAX
from workbench.utils.array_type import Array
from workbench.utils.files import READ_ERRORS, unpacked_size

FILES_MAX = 4096
FILE_BYTES_MAX = 1 << 30
"""Limits: number of files, and total size after decompression [bytes]."""
NAME_MAX = 200
WORDS = {"true": True, "yes": True, "1": True, "false": False, "no": False, "0": False}
"""Truth as text."""
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_MICROSECOND = timedelta(microseconds=1)


class LineCounts(NamedTuple):
    """Lines of a file.

    Those ``skipped`` report nothing that the map names, one ``torn`` was cut off by a crash, those ``damaged`` are no
    JSON and were passed over. ``notes`` are for readers of the tape. ``with_zone`` and ``without_zone`` are the first
    dates of their kind.
    """

    lines: int
    skipped: int
    torn: int
    damaged: int = 0
    first_damaged: str = ""
    notes: tuple[str, ...] = ()
    with_zone: CellNote | None = None
    without_zone: CellNote | None = None


def check_files(files: Sequence[Path]) -> None:
    """Refuse files that cannot be logs, before any is parsed: too many, too large, missing, or no regular file."""
    if len(files) > FILES_MAX:
        raise TapeError(f"{len(files)} logs; allowed: up to {FILES_MAX}")
    total = 0
    for path in files:
        if not path.exists():
            raise unreadable(path, "there is no such file")
        if not path.is_file():
            raise unreadable(path, "it is not a regular file")
        try:
            total += unpacked_size(path, FILE_BYTES_MAX - total)
        except READ_ERRORS as error:
            raise unreadable(path, error) from error
        if total > FILE_BYTES_MAX:
            raise TapeError(f"the logs have at least {total:,} bytes; allowed: up to {FILE_BYTES_MAX:,}")


def name_replicas(files: Sequence[Path]) -> list[str]:
    """Return a name for each file's replica: the file's own, or the parts of its path that differ from the others'.

    >>> name_replicas([Path("w0/metrics.jsonl"), Path("w1/metrics.jsonl")])
    ['w0', 'w1']
    """
    for names in ([path.stem for path in files], [path.name for path in files]):
        if len(set(names)) == len(files):
            return names
    common = os.path.commonpath([path.resolve() for path in files])
    parts = [path.resolve().relative_to(common).parts for path in files]
    depth = max(map(len, parts))
    padded = [("",) * (depth - len(each)) + each for each in parts]
    differing = [at for at in range(depth) if len({each[at] for each in padded}) > 1]
    return ["/".join(each[at] for at in differing if each[at]) for each in padded]


ROWS = 1 << 14
"""Lines that are read together."""


def read_log(log: LogFile, file: int, log_map: LogMap, replica: str, lines: LogLines) -> LineCounts:
    """Add the lines of one log that report a step, a sync or an evaluation to ``lines``.

    Parameters
    ----------
    log, file
        The log, and its place among the files of the import.
    log_map
        Its fields by meaning.
    replica
        The replica of its lines if the map names no field for that.
    lines
        The lines of all logs so far.

    Raises
    ------
    TapeError
        A value is invalid. The message has its file and line, and what is expected.
    """
    reader = _RowReader(log, file, log_map, replica, lines)
    log.holds_names = lambda column: column == log_map.replica
    rows = log.rows()
    taken = 0
    while block := list(islice(rows, ROWS)):
        taken += reader.take(*zip(*block, strict=True))
    reader.check_whole_file()
    lines.has_times &= bool(log_map.time)
    lines.names_files &= log_map.replica == FILE
    if log.messages:
        lines.messages[file] = log.messages
    return LineCounts(
        lines=log.lines,
        skipped=log.lines - log.torn - log.damaged - taken,
        torn=log.torn,
        damaged=log.damaged,
        first_damaged=log.first_damaged,
        notes=reader.notes(),
        with_zone=reader.dates.first_times.get(True),
        without_zone=reader.dates.first_times.get(False),
    )


Rows = Sequence[dict[str, Any]]


def _getter(path: str) -> Callable[[Rows], list[Any]]:
    """Return what looks a field up in rows: by its whole name, else by its parts into tables."""
    parts = path.split(".")

    def inside(row: dict[str, Any]) -> Any:
        if path in row:
            return row[path]
        value: Any = row
        for part in parts:
            if not isinstance(value, dict):
                return None
            value = value.get(part)
        return value

    if not path:
        return lambda rows: [None] * len(rows)
    if len(parts) == 1:
        return lambda rows: [row.get(path) for row in rows]
    return lambda rows: list(map(inside, rows))


class _RowReader:
    """Reader of one file's rows, many at a time; ``numbers`` are the lines that are being read."""

    def __init__(self, log: LogFile, file: int, log_map: LogMap, replica: str, lines: LogLines) -> None:
        self.log = log
        self.file = file
        self.map = log_map
        self.replica = replica
        self.lines = lines
        self.numbers: Sequence[int] = ()
        self.clock_ns = 0
        self.clock_step = NUMBER_MAX
        self.dates = DateReader(log.notation.date_order)
        self.columns: dict[str, NumberColumn] = {}
        self.codes: dict[Any, int] = {}
        names = (each.name for each in fields(log_map) if isinstance(getattr(log_map, each.name), str))
        self.get = {name: _getter(getattr(log_map, name)) for name in names}
        if log.shape == CONSOLE:
            self.get["time"] = _console_time_getter(log_map.time)
            self.get["duration"] = _console_time_getter(log_map.duration)
        self.counted = Counter[str]()
        self.others = {"step": Counter[str](), "sync": Counter[str]()}

    def take(self, numbers: Sequence[int], rows: Rows) -> int:
        """Add what lines report; return the number of those that report something."""
        if self.map.loss or self.map.val_loss:
            rows = list(map(unfold_row, rows))
        if self.map.val_loss in (OF_VALIDATION, OF_TEST):
            rows = list(map(marked, rows))
        self.numbers = numbers
        step = self._read_reported("step", self.map.step_when, rows)
        sync = self._read_reported("sync", self.map.sync_when, rows)
        if self.map.committed:
            for at, committed in enumerate(self.get["committed"](rows)):
                if sync[at] is not None and not self._is_true(at, committed):
                    sync[at] = None

        kept = [at for at, pair in enumerate(zip(step, sync, strict=True)) if pair != (None, None)]
        if len(kept) < len(rows):
            self.numbers = [numbers[at] for at in kept]
            rows = [rows[at] for at in kept]
            step = [step[at] for at in kept]
            sync = [sync[at] for at in kept]
        if kept:
            self._add_lines(rows, step, sync)
        return len(kept)

    def _add_lines(self, rows: Rows, step: list[Any], sync: list[Any]) -> None:
        """Check and add rows, of which each has the number of a ``step``, of a ``sync``, or both."""
        of_steps = {name: self.get[name](rows) for name in ("loss", "tokens", "duration")}
        if None in step:
            for at, number in enumerate(step):
                if number is None:
                    for values in of_steps.values():
                        values[at] = None

        duration_ns = self._read_durations_ns(of_steps["duration"])
        step_numbers = self._read_integers("step", step, "the number of a step")
        val_losses = self.get["val_loss"](rows)
        columns = {
            "file": self.file,
            "number": self.numbers,
            "replica": self._read_replicas(rows),
            "time_ns": self._find_times_ns(rows, step_numbers, duration_ns),
            "step": step_numbers,
            "tokens": np.maximum(0, self._read_integers("tokens", of_steps["tokens"], "a number of tokens")),
            "loss": self._read_reals("loss", of_steps["loss"], "a loss"),
            "duration_ns": duration_ns,
            "sync": self._read_integers("sync", sync, "the number of a sync"),
            "val_loss": self._read_reals("val_loss", val_losses, "a loss"),
            "has_loss": _has_values(of_steps["loss"]),
            "evaluated": _has_values(val_losses),
        }
        self.lines.extend(columns, len(rows))
        if self.map.participants:
            for at, listed in enumerate(self.get["participants"](rows)):
                if sync[at] is not None:
                    self.lines.listed[self.file, self.numbers[at]] = self._read_participants(at, listed)

    def refuse(self, name: str, at: int, value: Any, expected: str) -> NoReturn:
        """Refuse the value of a field in the ``at``-th of the lines."""
        raise TapeError(self._describe(name, CellNote(self.numbers[at], value, f"expected {expected}")))

    def _describe(self, name: str, note: CellNote) -> str:
        return note.describe(self.log.path, getattr(self.map, name), self.log.counted_as)

    def _read_reported(self, name: str, when: Mapping[str, Any], rows: Rows) -> list[Any]:
        """Return the number of the step or sync that each row reports, None where the map's condition is not met."""
        numbers = self.get[name](rows)
        if str in set(map(type, numbers)):
            numbers = [None if is_missing(number) else number for number in numbers]
        for at, values in enumerate(zip(*(_getter(path)(rows) for path in when), strict=True)):
            if numbers[at] is not None and not all(map(_is_same, values, when.values(), strict=True)):
                self.others[name][" ".join(map(_quote, values))] += 1
                numbers[at] = None
        self.counted[name] += len(numbers) - numbers.count(None)
        return numbers

    def check_whole_file(self) -> None:
        """Refuse a cell whose column or whose date is still in doubt after the last line."""
        used = [*(getattr(self.map, name) for name in MEANINGS), *self.map.step_when, *self.map.sync_when]
        if misplaced := self.log.find_misplaced_cell(used):
            raise TapeError(misplaced)
        if open_date := self.dates.find_open_date():
            raise TapeError(self._describe("time", open_date))

    def notes(self) -> tuple[str, ...]:
        """Return a hint if the map's condition left no step, or no sync."""
        hints = []
        for name, when in (("step", self.map.step_when), ("sync", self.map.sync_when)):
            if self.others[name] and not self.counted[name]:
                seen = ", ".join(f"{value} ({count:,})" for value, count in self.others[name].most_common(3))
                wanted = ", ".join(f"{path} = {value!r}" for path, value in when.items())
                hints.append(
                    f"{self.log.path}: lines hold {getattr(self.map, name)}, and none has {wanted}; they have {seen}"
                )
        return tuple(hints)

    def _is_true(self, at: int, value: Any) -> bool:
        if is_missing(value) or (isinstance(value, float) and math.isnan(value)):  # tables fill their gaps with NaN
            return False
        if isinstance(value, str):
            value = WORDS.get(value.strip().lower(), value)
        if not isinstance(value, int | float):
            self.refuse("committed", at, value, "true or false")
        return bool(value)

    def _read_replicas(self, rows: Rows) -> Any:
        """Return the place of each row's replica in the names of all."""
        if self.map.replica == FILE:
            return self.lines.code(self.replica)
        values = self.get["replica"](rows)
        for at, value in enumerate(values):
            if type(value) not in (int, str) or value not in self.codes:
                values[at] = self._read_name("replica", at, value)
                self.codes[values[at]] = self.codes[value] = self.lines.code(values[at])
        return [self.codes[value] for value in values]

    def _read_name(self, name: str, at: int, value: Any) -> str:
        if isinstance(value, float) and value.is_integer():
            value = int(value)  # tables write whole numbers so where a column has gaps
        if isinstance(value, bool) or not isinstance(value, str | int) or not str(value) or len(str(value)) > NAME_MAX:
            self.refuse(name, at, value, "the name or number of a replica")
        return str(value)

    def _read_participants(self, at: int, value: Any) -> tuple[str, ...]:
        if not isinstance(value, list) or not 0 < len(value) <= PROCESSES_MAX:
            self.refuse("participants", at, value, "a list of replicas, of one at least")
        names = tuple(self._read_name("participants", at, each) for each in value)
        if len(set(names)) < len(names):
            self.refuse("participants", at, value, "each replica once")
        return names

    def _read_reals(
        self, name: str, values: Sequence[Any], what: str, *, is_whole: bool = False, unit: str | None = None
    ) -> Array:
        """Return the numbers of a field, NaN where there is none; ``unit`` is that of a time."""
        if name not in self.columns:
            self.columns[name] = NumberColumn(
                what,
                is_whole=is_whole,
                unit_s=None if unit is None else UNITS_NS[unit] / 1e9,
                decimal_commas_likely=self.log.decimal_commas_likely,
                decimal=self.log.notation.decimal,
            )
        try:
            return self.columns[name].read(values, self.numbers)
        except CellError as error:
            raise TapeError(self._describe(name, error.note)) from error

    def _check(self, name: str, values: Sequence[Any], right: Array, expected: str) -> None:
        """Refuse the first value that is not right."""
        if not right.all():
            at = int(np.argmin(right))
            self.refuse(name, at, values[at], expected)

    def _read_integers(self, name: str, values: Sequence[Any], what: str) -> Array:
        """Return the whole numbers of a field, -1 where there is none."""
        numbers = self._read_reals(name, values, what, is_whole=True)
        none = ~_has_values(values)
        if name == "tokens":
            none |= np.isnan(numbers)  # tables fill their gaps so
        right = none | ((numbers >= 0) & (numbers <= NUMBER_MAX) & (numbers == np.rint(numbers)))
        self._check(name, values, right, f"{what}, whole, from 0 to {NUMBER_MAX}")
        return np.where(none, -1, numbers).astype(np.int64)

    def _read_durations_ns(self, values: Sequence[Any]) -> Array:
        durations = self._read_reals("duration", values, "a length of time", unit=self.map.duration_unit)
        unit_ns = UNITS_NS[self.map.duration_unit]
        none = np.isnan(durations)
        self._check(
            "duration",
            values,
            none | ((durations >= 0) & (durations < TIME_NS_MAX / unit_ns)),
            "a length of time, from 0",
        )
        return np.where(none, -1, np.rint(durations * unit_ns)).astype(np.int64)

    def _find_times_ns(self, rows: Rows, steps: Array, durations_ns: Array) -> Array:
        if self.map.time:
            return self._read_times_ns(rows)
        return self._make_up_times_ns(steps, durations_ns)

    def _make_up_times_ns(self, steps: Array, durations_ns: Array) -> Array:
        """Return times for a log that has none: durations add up over the steps, or rows lie a second apart."""
        timed = durations_ns >= 0
        gaps_ns = np.full(len(steps), 0.0 if self.map.duration else 1e9)
        if timed.any():
            counts = np.maximum(1.0, np.diff(steps[timed], prepend=self.clock_step))
            gaps_ns[timed] = durations_ns[timed] * counts
            self.clock_step = int(steps[timed][-1])
        self._check(
            "step", steps.tolist(), self.clock_ns + np.cumsum(gaps_ns) < TIME_NS_MAX, "under a century of steps"
        )
        times = self.clock_ns + np.cumsum(gaps_ns.astype(np.int64))
        self.clock_ns = int(times[-1])
        return times

    def _read_times_ns(self, rows: Rows) -> Array:
        values = self.get["time"](rows)
        unit = self.map.time_unit
        if unit == ISO:
            try:
                return np.array([self._read_iso_ns(at, value) for at, value in enumerate(values)], np.int64)
            except TapeError:
                if (times := self._read_dates_ns(values)) is None:
                    raise
                return times
        in_units = self._read_reals("time", values, f"a time in {unit}", unit=unit)
        expected = f"a time in {unit}; the map's time_unit may name another unit"
        self._check("time", values, np.abs(in_units) < TIME_NS_MAX / UNITS_NS[unit], expected)
        times_s = in_units * (UNITS_NS[unit] / 1e9)
        try:
            check_unrounded(values, self.numbers, times_s)
        except CellError as error:
            raise TapeError(self._describe("time", error.note)) from error
        return np.rint(in_units * UNITS_NS[unit]).astype(np.int64)

    def _read_dates_ns(self, values: Sequence[Any]) -> Array | None:
        """Return the nanoseconds since 1970 of dates in another spelling than ISO's; None if they are no dates."""
        # a time of day alone would scramble the lines at midnight
        if not isinstance(values[0], str) or not has_day(values[0]):
            return None
        expected = "a time with its date, such as 2026-01-31T12:00:00.5Z"
        self._check("time", values, np.array([isinstance(value, str) and has_day(value) for value in values]), expected)
        try:
            dates = self.dates.read(values, self.numbers)
        except CellError as error:
            raise TapeError(self._describe("time", error.note)) from error
        self._check("time", values, dates.dt.year.between(1970, 2100).to_numpy(), expected)
        times: Array = dates.dt.as_unit("ns").astype("int64").to_numpy()
        return times

    def _read_iso_ns(self, at: int, value: Any) -> int:
        """Return the nanoseconds since 1970 of a time that is text."""
        try:
            timestamp = datetime.fromisoformat(value.strip().removesuffix(" UTC"))
        except AttributeError, TypeError, ValueError:
            self.refuse("time", at, value, "a time such as 2026-01-31T12:00:00.5Z")
        self.dates.observe_zone(value, self.numbers[at], has_zone=timestamp.tzinfo is not None)
        if timestamp.tzinfo is None:
            timestamp = timestamp.replace(tzinfo=UTC)
        return (timestamp - _EPOCH) // _MICROSECOND * 1000


def _console_time_getter(field: str) -> Callable[[Rows], list[Any]]:
    """Return what looks up a console's field such as ``dt (ms)``, for which a line may have printed the other unit."""
    name, _, unit = field.rpartition(" ")
    other_units = {"(ms)": "(s)", "(s)": "(ms)"}
    if unit not in other_units:
        return _getter(field)
    other_field = f"{name} {other_units[unit]}"

    def look_up(row: dict[str, Any]) -> Any:
        if field in row:
            return row[field]
        value = row.get(other_field)
        if isinstance(value, int | float) and not isinstance(value, PrintedDuration):  # only its name has the unit
            return f"{value} {other_units[unit].strip('()')}"
        return value

    return lambda rows: list(map(look_up, rows))


def _has_values(values: Sequence[Any]) -> Array:
    """Return whether each row has a value, which may be NaN."""
    if str in set(map(type, values)):
        return np.array([not is_missing(value) for value in values])
    return np.array([value is not None for value in values])


def _is_same(value: Any, wanted: Any) -> bool:
    """Compare a field with the map's value; for text, case and outer blanks do not matter."""
    if isinstance(value, str) and isinstance(wanted, str):
        return value.strip().casefold() == wanted.strip().casefold()
    return bool(value == wanted)


def _quote(value: Any) -> str:
    return "missing" if value is None else quote_value(value)
