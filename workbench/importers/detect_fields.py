"""Recognition of a log's fields: by the names that trainers usually give them, and checked against their values."""

import re
import shlex
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import closing
from typing import Any, NamedTuple

import numpy as np

from workbench.config.keys import quote_value
from workbench.importers.cells import is_missing
from workbench.importers.console import AFTER_LAST_STEP, parse_line
from workbench.importers.dates import has_day
from workbench.importers.deltas import RISES_MIN, TOTAL
from workbench.importers.field_map import FILE, ISO, LogMap, format_map
from workbench.importers.notation import COMMA, POINT
from workbench.importers.numbers import AmbiguousNumber, PrintedDuration, is_clock_reading, parse_duration, parse_number
from workbench.importers.parsers import CONSOLE, CSV, PROBE_BYTES, LogFile
from workbench.tape.errors import TapeError
from workbench.utils.array_type import Array

SAMPLE = 2000
"""Number of steps by whose values a field is checked."""
CONSOLE_PROBE_BYTES = 64 << 20
"""Number of bytes within which a console must show a step: every rank of a large job first prints its settings."""
CONSOLE_SAMPLE_BYTES = 1 << 19
"""Number of bytes whose fields are listed for a console without steps."""
SINCE_1970 = 3e8
"""Seconds above which a number is a date."""
SPREADSHEET_DAYS = (36_526, 53_000)
"""Day numbers of spreadsheets from the year 2000 to 2045."""
OF_VALIDATION = "loss of validation"
"""Field for the ``loss`` of a row that is marked as one of validation, as by ``"split": "val"``."""
OF_TEST = "loss of test"
"""Likewise for a test set, whose loss stands in if the log has none of validation."""
_MARKS = tuple(name for mark in ("split", "mode", "phase", "stage", "event", "type") for name in (mark, mark.title()))
_VALIDATION = ("val", "valid", "validation", "eval", "evaluation")
_FIELD_BY_MARK = {**dict.fromkeys((*_VALIDATION, "dev"), OF_VALIDATION), "test": OF_TEST}
_HELD_OUT_LOSS = re.compile(rf"(?:^|\.| - )((?:{'|'.join(_VALIDATION)}|test)\.loss)$", re.IGNORECASE)
_TOTALS = (
    "tokens seen",
    "n tokens seen",
    "num input tokens seen",
    "train num input tokens seen",
    "consumed tokens",
    "tokens total",
    "trained tokens",
)
"""Names of a running total of tokens."""
_TEST_LOSSES = ("test loss", "test loss epoch", "loss test", OF_TEST)
_MAY_HOLD_STEP = re.compile(r"(?:steps?|iter|iteration|\bn|\btrl)\W+\d|^\s*\d+ (?:train|val) ", re.IGNORECASE)
_DIGIT = re.compile(r"\d")
_LLM_C = {"step": "s", "loss": "trl", "val_loss": "tel"}

# The first name that a log has is taken.  Names are compared in lower case, with one space for each run of other signs.
_USUAL: dict[str, tuple[str, ...]] = {
    "step": (
        "global step",
        "trainer global step",
        "train global step",
        "step",
        "completed step",
        "iteration",
        "iter",
        "steps",
        "current steps",
        "n",
    ),
    "time": (
        "timestamp",
        "time",
        "ts",
        "wall time",
        "time us",
        "time ms",
        "created at",
        "date",
        "datetime",
        "t",
        "elapsed time",
    ),
    "replica": (
        "replica id",
        "replica",
        "replica rank",
        "worker id",
        "worker",
        "learner",
        "global rank",
        "rank",
        "node",
        "process",
    ),
    "loss": (
        "loss",
        "train loss",
        "training loss",
        "lm loss",
        "reduced train loss",
        "train loss step",
        "loss out",
        "loss metrics global avg loss",
        "perplexity loss",
        "learning loss",
        "loss train",
    ),
    "val_loss": (
        "val loss",
        "eval loss",
        "validation loss",
        "valid loss",
        "evaluation loss",
        "validation metrics loss",
        "val loss epoch",
        "loss val",
        "loss valid",
        "loss validation",
        "loss eval",
        OF_VALIDATION,
        *_TEST_LOSSES,
        AFTER_LAST_STEP,
    ),
    "tokens": (
        "tokens",
        "num tokens",
        "batch tokens",
        "total weights",
        "ntokens",
        "train num tokens",
        "total tokens",
        *_TOTALS,
    ),
    "duration": (
        "seconds",
        "step time",
        "elapsed time per iteration (ms)",
        "train step timing in s",
        "duration",
        "duration ms",
        "step time seconds",
        "took",
        "time per step",
        "step time ms",
        "step time s",
        "dt ms",
        "dt (ms)",
        "dt (s)",
        "iter dt (ms)",
        "time (ms)",
        "time (s)",
    ),
    "sync": ("outer step", "sync", "outer round", "outer", "commit", "sync step", "round"),
    "committed": ("commit result", "committed", "ok"),
    "participants": ("participants", "members", "quorum"),
}
_NAME_KEYS = ("name", "key", "tag", "metric")
_VALUE_KEYS = ("value", "Value")
_NAMED = frozenset(_NAME_KEYS)

_FAILURES = tuple(re.compile(sign, re.IGNORECASE) for sign in ("node|host|machine", "event|state|status|start"))
"""Fields of a log of failures."""


class DetectedFields(NamedTuple):
    """Fields of a log as they were recognised; those ``left_out`` hold numbers that mean nothing to a tape."""

    log_map: LogMap
    left_out: tuple[str, ...]
    notes: tuple[str, ...] = ()


def recognise(log: LogFile) -> DetectedFields:
    """Find the fields of a log; refuse one without the number of a step."""
    keys = log.first_keys()
    if keys is not None and not _find_step(dict.fromkeys(keys)):
        raise _explain_missing_steps(log, dict.fromkeys(keys))
    values = _read_first_values(log)
    fields = _match_names(log, values)
    if not fields["step"]:
        raise _explain_missing_steps(log, values)
    if several := _list_runs_of_chart(values, fields):
        raise TapeError(
            f"{log.path} holds the curves of several runs ({', '.join(several[:4])}); name one in a map "
            "(--map MAP.toml; --suggest-map begins one)"
        )
    _check_steps_count_on(log, values, fields)
    detected = _check_fields(log, values, fields)
    if not detected.log_map.time:
        _check_not_reversed(log, fields)
    if _may_be_day_numbers(log, values, fields, detected.log_map):
        raise TapeError(
            f"{log.path}: {fields['time']} may hold seconds, or a spreadsheet's day numbers; give time_unit = "
            '"s" or "d" in a map (--map MAP.toml; --suggest-map begins one)'
        )
    return detected


def _check_steps_count_on(log: LogFile, values: dict[str, Any], fields: dict[str, str]) -> None:
    """Refuse step numbers that go back at each new epoch, which would make a restart of every epoch."""
    epoch = _find_field(values, ("epoch",))
    if not epoch or fields["sync"]:
        return
    steps, epochs = _read_series(log, fields, epoch, None)
    falls = np.diff(steps)[np.diff(np.floor(epochs)) > 0] < 0
    if len(falls) and falls.all():
        raise TapeError(
            f"{log.path}: {fields['step']} begins anew with each {epoch}, which would count as a restart; expected "
            "a field global_step that counts through all epochs"
        )


def _check_not_reversed(log: LogFile, fields: dict[str, str]) -> None:
    """Refuse a log whose last step comes first. Without times to order them, every line would be a restart."""
    steps, _ = _read_series(log, fields, fields["step"], SAMPLE)
    changes = np.diff(steps)
    if (changes < 0).sum() > 1 and not (changes > 0).any():
        raise TapeError(f"{log.path}: {fields['step']} falls from line to line; sort the log by it, lowest first")


def _may_be_day_numbers(log: LogFile, values: dict[str, Any], fields: dict[str, str], log_map: LogMap) -> bool:
    """Return whether a table's times, taken as seconds, all lie among the day numbers of spreadsheets."""
    if log.shape != CSV or not log_map.time or log_map.time_unit != "s" or "elapsed" in log_map.time.lower():
        return False
    low, high = SPREADSHEET_DAYS
    if not low < _estimate_number(values[log_map.time]) < high:
        return False
    _, times = _read_series(log, fields, log_map.time, None)
    return len(times) > 1 and bool(low < times.min() and times.max() < high)


def suggest_map(log: LogFile) -> str:
    """Return the text of a map with the fields that were recognised, and the others as comments."""
    values = _read_first_values(log)
    fields = _match_names(log, values)
    recognised = _check_fields(log, values, fields)

    lines = []
    if not fields["step"]:
        lines.append('step = ""  # fill in one of the fields below')
    lines.append(format_map(recognised.log_map))
    comments = [*recognised.notes, *(f"left out: {name}" for name in recognised.left_out)]
    for comment in comments:
        lines.append(f"# {' '.join(comment.splitlines())}")
    return "\n".join(lines)


def _read_first_values(log: LogFile) -> dict[str, Any]:
    """Return the first value of each field in the whole log: its first evaluation may come late.

    Reading stops early if the beginning of the file has no step.
    """
    values: dict[str, Any] = {}
    of_steps: dict[str, Any] = {}
    settled: set[str] = set()
    counters = {*_USUAL["step"], *_USUAL["sync"]}
    probe_bytes: float = PROBE_BYTES
    if log.shape == CONSOLE:
        probe_bytes = CONSOLE_SAMPLE_BYTES
        if _console_has_step(log):
            probe_bytes = np.inf
    line_shapes = Counter[tuple[str, ...]]()
    for _, row in log.rows():
        if log.shape == CONSOLE:
            line_shapes[tuple(row)] += 1
        if log.position > probe_bytes:
            if not _find_step(of_steps or values):
                break
            probe_bytes = np.inf
        if row.keys() <= settled:  # nearly all rows of a long log
            continue
        # a console also prints settings and source code
        counted = log.shape != CONSOLE or "s" in row or not counters.isdisjoint(map(_normalize_name, row))
        for path, value in _walk_leaves(marked(unfold_row(row))):
            if not is_missing(value):
                (of_steps if counted else values).setdefault(path, value)
        settled |= (row.keys() & of_steps.keys()) - {*_NAME_KEYS, *_MARKS}
    if not log.lines:
        raise TapeError(f"{log.path} holds no values; expected the log of a trainer")
    if not of_steps and not values:
        raise TapeError(f"{log.path} holds no {log.shape} with numbers; expected the log of a trainer")
    return _drop_fields_of_messages(of_steps or values, line_shapes)


def _drop_fields_of_messages(values: dict[str, Any], line_shapes: Counter[tuple[str, ...]]) -> dict[str, Any]:
    """Leave out a console's steps and replicas that are rare beside a loss, as in ``[process=0] saving step 30``."""
    loss = _find_field(values, _USUAL["loss"])
    labels = [name for name in values if _normalize_name(name) in (*_USUAL["step"], *_USUAL["replica"])]
    lines = {name: sum(count for shape, count in line_shapes.items() if {name, loss} <= set(shape)) for name in labels}
    most_lines = max(lines.values(), default=0)
    return {name: value for name, value in values.items() if 2 * lines.get(name, most_lines) >= most_lines}


def _console_has_step(log: LogFile) -> bool:
    """Return whether a step is among the first lines of a console; parsing all of them would take minutes."""
    with closing(log.text_lines()) as lines:
        for line in lines:
            if _DIGIT.search(line) and _MAY_HOLD_STEP.search(line) and _find_step(parse_line(line)):
                return True
            if log.position > CONSOLE_PROBE_BYTES:
                break
    return False


def _find_step(values: dict[str, Any]) -> str:
    """Return the field with the number of a step, empty if there is none."""
    step = _find_field(values, _USUAL["step"])
    if not step and {"s", "trl"} <= values.keys():
        return _LLM_C["step"]
    return step


def _match_names(log: LogFile, values: dict[str, Any]) -> dict[str, str]:
    """Return the field of each meaning, empty if the log has none."""
    fields = {meaning: _find_field(values, names) for meaning, names in _USUAL.items()}
    if not fields["step"] and {"s", "trl"} <= values.keys():
        fields |= {meaning: name for meaning, name in _LLM_C.items() if name in values}
    if not fields["loss"] and {"Step", "Wall time", "Value"} <= values.keys():
        # TensorBoard's download of one curve names it only in the file's name.
        if re.search(r"val|eval|test", log.path.stem, re.IGNORECASE):
            fields["val_loss"] = "Value"
        else:
            fields["loss"] = "Value"
    sync = values.get(fields["sync"])
    if isinstance(sync, PrintedDuration) or (isinstance(sync, str) and not parse_number(sync)):
        fields["sync"] = ""  # such as the time that a checkpoint's commit took, or a commit of git
    if fields["committed"] and not fields["sync"]:
        fields["sync"] = fields["step"]  # torchft commits at each step, or not
    if not isinstance(values.get(fields["participants"]), list):
        fields["participants"] = ""
    if not fields["sync"]:
        fields["committed"] = fields["participants"] = ""
    for meaning in ("time", "duration"):
        if f"{fields[meaning]} (ms)" in values and not isinstance(values[fields[meaning]], str):
            fields[meaning] += " (ms)"
    return fields


def _list_runs_of_chart(values: dict[str, Any], fields: dict[str, str]) -> list[str]:
    """Return the columns of a chart from W&B, ``RUN - METRIC``, if it has one metric of several runs."""
    _, dash, metric = (fields["loss"] or fields["val_loss"]).rpartition(" - ")
    columns = [path for path in values if dash and path.endswith(dash + metric)]
    if len(columns) < 2:
        return []
    return columns


def _explain_missing_steps(log: LogFile, values: dict[str, Any]) -> TapeError:
    if all(any(map(sign.search, values)) for sign in _FAILURES):
        return TapeError(
            f"{log.path} looks like a log of failures, with no steps; train under them: "
            f"workbench train --faults {shlex.quote(str(log.path))}"
        )
    if {"loss", "learning_rate", "epoch"} <= values.keys():
        return TapeError(
            f"{log.path} looks like the console of Hugging Face's Trainer, which prints no step numbers; import "
            "trainer_state.json from its last checkpoint"
        )
    where = "at its beginning" if log.position > CONSOLE_SAMPLE_BYTES else "of it"
    return TapeError(
        f"{log.path} is {log.shape}, and no field {where} looks like the number of a step "
        f"({', '.join(sorted(values)[:8])}); name the fields in a map (--map MAP.toml; --suggest-map begins one)"
    )


def _check_fields(log: LogFile, values: dict[str, Any], fields: dict[str, str]) -> DetectedFields:
    """Return the map without a time or a duration whose values contradict its name."""
    fields = dict(fields)
    notes = []
    if fields["val_loss"] == AFTER_LAST_STEP:
        notes.append("validation losses have no step number: each is placed at the last step logged before it")

    time_unit, time_note = _check_time(log, values, fields)
    if time_note is not None:
        notes.append(time_note)
    if time_unit is None:
        fields["time"] = ""
    if fields["duration"] and _holds_clock_readings(log, fields, time_unit):
        notes.append(f"{fields['duration']} holds readings of a clock, so it is not taken as the duration of a step")
        fields["duration"] = ""

    log_map: dict[str, Any] = fields | {
        "replica": fields["replica"] or FILE,
        "time_unit": time_unit or "s",
        "duration_unit": _find_unit(fields["duration"]),
    }
    if _normalize_name(fields["tokens"]) in _TOTALS:
        log_map["tokens_are"] = TOTAL

    left_out = []
    for path, value in values.items():
        if isinstance(value, int | float) and path not in fields.values() and f"{path} (ms)" not in values:
            left_out.append(path)
    return DetectedFields(log_map=LogMap(**log_map), left_out=tuple(sorted(left_out)), notes=tuple(notes))


def _check_time(log: LogFile, values: dict[str, Any], fields: dict[str, str]) -> tuple[str | None, str | None]:
    """Return the unit of the log's time, None if that field is not to be used; and a note on what was assumed."""
    time = fields["time"]
    if not time:
        return None, None
    value = values[time]
    if _is_unreadable_duration(log, time, value):
        return None, f"{time} is {quote_value(value)}, no duration, so it is not taken as the time"

    unit = _guess_time_unit(time, value)
    if unit != ISO and abs(_estimate_number(value)) < SINCE_1970:
        steps, times = _read_series(log, fields, time, None)  # a clock may start again anywhere
        if not _is_clock(steps, times) and (log.decimal_commas_likely or log.notation.decimal == COMMA):
            steps, times = _read_series(log, fields, time, None, COMMA)
        if not _is_clock(steps, times):
            return None, f"{time} does not rise with the steps, so it is not taken as the time"
        if _is_in_days(times):
            return "d", f"{time} is taken as a spreadsheet's day numbers (time_unit in a map changes that)"
    return unit, None


def _holds_clock_readings(log: LogFile, fields: dict[str, str], time_unit: str | None) -> bool:
    """Return whether the field that is named like a duration keeps rising, is the log's time, or holds dates."""
    time = fields["time"]
    _, durations = _read_series(log, fields, fields["duration"], SAMPLE)
    keeps_rising = len(durations) > RISES_MIN and (np.diff(durations) > 0).mean() > 0.9
    is_the_time = time and time_unit != ISO and fields["duration"] in (time, f"{time} (s)")
    return bool(keeps_rising or is_the_time or (durations >= SINCE_1970).any())


def _is_unreadable_duration(log: LogFile, name: str, value: Any) -> bool:
    """Return whether a field that is named like a time should hold a duration, and does not."""
    if not np.isnan(_estimate_number(value)):
        return False
    if _normalize_name(name) == "elapsed time":
        return True
    return log.shape == CONSOLE and isinstance(value, str) and not has_day(value)


def _read_series(
    log: LogFile, fields: dict[str, str], path: str, most: int | None, decimal: str = POINT
) -> tuple[Array, Array]:
    """Return the steps of the log's first replica that have a field, and its values."""
    log.holds_names = lambda column: column == fields["replica"]
    sample = []
    with closing(log.rows()) as rows:
        for _, row in rows:
            leaves = dict(_walk_leaves(unfold_row(row)))
            if leaves.get(fields["step"]) is not None and leaves.get(path) is not None:
                sample.append((leaves.get(fields["replica"]), leaves[fields["step"]], leaves[path]))
            if len(sample) == most:
                break

    of_first_replica = [
        (_estimate_number(step, decimal), _estimate_number(value, decimal))
        for replica, step, value in sample
        if replica == sample[0][0]
    ]
    pairs = np.array(of_first_replica).reshape(-1, 2)
    steps, numbers = pairs[np.isfinite(pairs).all(axis=1)].T
    return steps, numbers


def _estimate_number(value: Any, decimal: str = POINT) -> float:
    """Return a value as a number, NaN if it is none; a rough reading, by which a field is only recognised."""
    if isinstance(value, AmbiguousNumber) and decimal == COMMA:
        value = value.text
    if isinstance(value, str):
        readings = parse_number(value) or parse_duration(value)
        return readings.get(decimal, next(iter(readings.values()), np.nan))
    try:
        return float(value)
    except TypeError, ValueError, OverflowError:
        return np.nan


def _is_clock(steps: Array, times: Array) -> bool:
    """Return whether times move on, and order the steps at least as well as the file does."""
    falls_by_time = (np.diff(steps[np.argsort(times, kind="stable")]) < 0).sum()
    return len(times) < 2 or bool(np.ptp(times) > 0 and falls_by_time <= (np.diff(steps) < 0).sum())


def _is_in_days(times: Array) -> bool:
    """Return whether times lie among day numbers, and would be under 50 ms apart as seconds."""
    distinct = np.unique(times)
    low, high = SPREADSHEET_DAYS
    return len(distinct) > 1 and bool(low < distinct[0] and distinct[-1] < high and np.median(np.diff(distinct)) < 0.05)


def marked(row: dict[str, Any]) -> dict[str, Any]:
    """Return a row that is marked as one of validation or test with its ``loss`` as `OF_VALIDATION` or `OF_TEST`."""
    loss = "loss" if "loss" in row else "Loss"
    if loss in row:
        for mark in _MARKS:
            if mark in row and (name := _FIELD_BY_MARK.get(str(row[mark]).strip().lower())):
                return {**row, loss: None, name: row[loss]}
    return row


def unfold_row(row: dict[str, Any]) -> dict[str, Any]:
    """Return a row of one named value with a field of that name, as a log with a column for each value has it.

    >>> unfold_row({"key": "loss", "value": 2.5, "step": 7})["loss"]
    2.5
    """
    if _NAMED.isdisjoint(row):  # nearly all rows of a long log
        return row
    name = next((row[key] for key in _NAME_KEYS if isinstance(row.get(key), str)), None)
    if name is None:
        return row
    if name in row:
        return row

    table = row
    if isinstance(row.get("data"), dict):
        table = row["data"]
    for key in _VALUE_KEYS:
        if _is_metric(name, table.get(key)):
            return {**row, name: table[key]}
    return row


def _is_metric(name: str, value: Any) -> bool:
    """Return whether a named value is a number, or has to be one."""
    if isinstance(value, str):
        return bool(parse_number(value)) or _normalize_name(name) in (*_USUAL["loss"], *_USUAL["val_loss"])
    return isinstance(value, int | float)


def _walk_leaves(row: dict[str, Any], before: str = "", depth: int = 3) -> Iterator[tuple[str, Any]]:
    """Yield the path of each field, with dots into tables, and its value."""
    for key, value in row.items():
        if isinstance(value, dict) and depth:
            yield from _walk_leaves(value, f"{before}{key}.", depth - 1)
        else:
            yield f"{before}{key}", value


def _normalize_name(name: str) -> str:
    return re.sub(r"[^a-z0-9()%]+", " ", name.lower()).strip()


def _find_own_name(path: str) -> str:
    """Return the name of a field without its tables and its run. A table such as ``eval`` stays with its loss.

    >>> _find_own_name("metrics.train.loss"), _find_own_name("metrics.eval.loss")
    ('loss', 'eval loss')
    """
    held_out = _HELD_OUT_LOSS.search(path)
    return _normalize_name(held_out[1] if held_out else re.split(r"\.| - ", path)[-1])


def is_test_loss(path: str) -> bool:
    return bool(_find_field({path: None}, _TEST_LOSSES))


def _find_field(values: dict[str, Any], names: Sequence[str]) -> str:
    """Return the path of the field with the first of some names, empty if the log has none.

    A field inside a table, or after the name of a run, goes by its own name alone, too.
    """
    paths_by_name = {_normalize_name(path): path for path in reversed(values)}
    paths_by_own_name = {_find_own_name(path): path for path in reversed(values)}
    for name in names:
        if name in paths_by_name:
            return paths_by_name[name]
        if name in paths_by_own_name:
            return paths_by_own_name[name]
    return ""


def _find_unit(name: str) -> str:
    """Return the unit of time that ends a name; seconds without one."""
    unit = re.search(r"[ _(]([mun]s)\)?$", name.lower())
    return unit[1] if unit else "s"


def _guess_time_unit(name: str, value: Any) -> str:
    """Return the unit of a time: text is a date, and since 2001 a number of seconds has ten digits, others more."""
    size = abs(_estimate_number(value))
    is_time_of_day = isinstance(value, str) and is_clock_reading(value) and "elapsed" not in name.lower()
    if isinstance(value, str) and (np.isnan(size) or is_time_of_day):
        return ISO
    for unit, threshold in (("ns", 1e17), ("us", 1e14), ("ms", 1e11)):
        if size > threshold:
            return unit
    return _find_unit(name)
