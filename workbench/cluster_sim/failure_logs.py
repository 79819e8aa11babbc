"""Reading of failure logs: CSV, JSON or Parquet with a node, a time and an event, or a start and an end; and the list
of jobs from SLURM's ``sacct``.

Names of columns and events are those of public traces. Rows may be unsorted, overlap and lack their ends; such rows are
corrected and counted. One outage of a node is one failure, however many rows tell of it.
"""

from __future__ import annotations

import csv
import io
import math
import re
import unicodedata
from collections import Counter, defaultdict, deque
from collections.abc import Collection
from contextlib import closing, suppress
from itertools import product
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

import numpy as np

from workbench.cluster_sim.failures import DAY_S, FailureLog
from workbench.config.aliases import SECONDS
from workbench.errors import ConfigError
from workbench.importers.dates import parse_dates
from workbench.importers.parsers import CSV, open_log
from workbench.tape.errors import TapeError
from workbench.utils.files import decoded, open_bytes
from workbench.utils.paths import local_path

if TYPE_CHECKING:
    import pandas as pd


Array = np.ndarray[Any, np.dtype[Any]]
COLUMNS = {
    "node": (
        "node",
        "node_id",
        "nodeid",
        "node_name",
        "nodename",
        "nodenum",
        "host",
        "hostname",
        "host_id",
        "machine",
        "machine_id",
        "server",
        "server_id",
        "instance",
        "instance_id",
        "gpu_id",
        "chip_id",
        "nodelist",
    ),
    "time": ("time", "event_time", "timestamp", "ts", "date", "datetime", "time_s", "occurred_at"),
    "event": ("event", "event_type", "type", "status", "state", "action"),
    "start": (
        "start",
        "start_time",
        "event_start_time",
        "time_start",
        "timestart",
        "started",
        "started_at",
        "begin",
        "begin_time",
        "prob_started",
        "down_at",
        "failed_at",
        "failure_start",
        "fault_start",
    ),
    "end": (
        "end",
        "end_time",
        "event_end_time",
        "event_stop_time",
        "time_end",
        "timeend",
        "stop_time",
        "ended_at",
        "prob_fixed",
        "up_at",
        "fixed_at",
        "recovered_at",
        "resolved_at",
        "failure_end",
        "fault_end",
    ),
}
"""Names of a column in lower case, blanks as underscores; the first that a file has is taken."""
DOWN = {
    "fault_start",
    "fault",
    "failure",
    "fail",
    "failed",
    "failure_start",
    "down",
    "node_down",
    "remove",
    "removed",
    "offline",
    "unavailable",
    "drain",
    "drained",
    "draining",
    "error",
    "crash",
    "crashed",
    "interrupted",
    "unhealthy",
    "lost",
    "start",
    "not_ready",
    "notready",
    "nodenotready",
}
UP = {
    "fault_end",
    "failure_end",
    "recover",
    "recovered",
    "recovery",
    "repair",
    "repaired",
    "up",
    "node_up",
    "add",
    "added",
    "online",
    "available",
    "resume",
    "resumed",
    "fixed",
    "resolved",
    "healthy",
    "restored",
    "return",
    "returned",
    "end",
}
"""Events in lower case, blanks and hyphens as underscores."""
WELL = {
    "ready",
    "nodeready",
    "idle",
    "alloc",
    "allocated",
    "mixed",
    "mix",
    "running",
    "completing",
    "up",
    "online",
    "available",
    "healthy",
    "ok",
}
"""States of a working node."""
JOB_STATES = {"completed", "cancelled", "timeout", "node_fail", "boot_fail", "out_of_memory", "preempted"}
POLLS_MIN = 3
"""Repeats at one interval that show a monitor which lists only the nodes that are down."""
IN_DAYS = {"node_id", "event_time", "event_type", "fault_type"}
"""Columns of the InfiniteHBD trace, whose times are days."""
NONE = dict.fromkeys(("unsorted", "repeated", "overlapping", "without_end", "without_start", "ignored"), 0)
"""Counts of a log without anything odd."""


def read_failures(
    path: str | Path, *, nodes: int | None = None, unit: str | None = None, days: float | None = None
) -> FailureLog:
    """Read a failure log.

    Parameters
    ----------
    path : path
        CSV, JSON (a list, or one row per line), Parquet, or the output of ``sacct``.
    nodes : int, optional
        Number of nodes of the cluster; by default the nodes in the log, which overestimates the failure rate if other
        nodes never failed.
    unit : str, optional
        Unit of numeric times: ns, us, ms, s, min, h or d. Seconds since 1970 need none.
    days : float, optional
        Time that the log covers [d]; from its first to its last row by default.

    Raises
    ------
    ConfigError
        The log has no usable rows, or a column, date or unit cannot be understood.
    """
    file = local_path(path)
    if unit is not None and unit not in UNITS_S:
        raise ConfigError(f"unit = {unit!r} is unknown; allowed: {', '.join(UNITS_S)}")
    text = _text(file)
    failures = _of_jobs(file.name, _rows(text)) if is_sacct(text) else _of_table(file, text, unit)
    return _log(file.name, _outages(failures), nodes, days)


class RawFailures(NamedTuple):
    """Failures in the log's own times [s]; an end is NaN if unknown, infinite if the node stayed away.

    ``seen`` is the number of nodes in the log, ``counts`` as in `FailureLog`. The log ``covers`` the time from its
    first to its last row.
    """

    node: Array
    start_s: Array
    end_s: Array
    seen: int
    counts: dict[str, int]
    covers: tuple[float, float]


def _outages(failures: RawFailures) -> RawFailures:
    """Join the failures of a node that overlap or touch, such as SLURM's DRAIN and then DOWN."""
    node, start, end = failures.node, failures.start_s, failures.end_s.copy()
    kept: list[int] = []
    for row in np.lexsort((start, node)).tolist():
        if kept and node[row] == node[kept[-1]] and start[row] <= np.fmax(end[kept[-1]], start[kept[-1]]):
            end[kept[-1]] = np.maximum(end[kept[-1]], end[row])
        else:
            kept.append(row)
    kept.sort()
    end_s = np.where(np.isnan(end[kept]), np.inf, end[kept])
    counts = failures.counts | {"overlapping": len(start) - len(kept), "without_end": int(np.isinf(end_s).sum())}
    return failures._replace(node=node[kept], start_s=start[kept], end_s=end_s, counts=counts)


def _log(name: str, failures: RawFailures, nodes: int | None, days: float | None) -> FailureLog:
    """Check the caller's numbers against the log, and let its times start at 0."""
    start, end, seen = failures.start_s, failures.end_s, failures.seen
    first, last = failures.covers
    span = (last - first) / DAY_S
    if nodes is not None and nodes < seen:
        raise ConfigError(f"nodes = {nodes} are fewer than the {seen} that {name} names; allowed: from {seen}")
    if days is not None and days < span:
        raise ConfigError(f"days = {days:g} are fewer than the {span:.4g} from first to last row; allowed: from that")
    if not (days or span):
        raise ConfigError(f"all rows of {name} are of one moment; say what time it covers, as days=30")
    order = np.argsort(start, kind="stable")
    times = (start - first)[order], (end - first)[order]
    return FailureLog(name, nodes or seen, days or span, *times, failures.counts, failures.node[order])


def _text(file: Path) -> str:
    """Return the text of a log, "" for Parquet."""
    if not file.is_file():
        raise ConfigError(f"{file} does not exist; expected: a failure log (CSV, JSON, Parquet, or sacct's list)")
    try:
        with file.open("rb") as stream:
            if stream.read(4) == b"PAR1":
                return ""
        with open_bytes(file) as stream:
            text = decoded(stream.read())
    except (ValueError, EOFError, OSError) as error:
        raise ConfigError(f"{file.name} cannot be read as a failure log: {error}") from error
    if not text.strip():
        raise ConfigError(f"{file.name} is empty; expected: a row for each failure")
    return text


def _table(file: Path, text: str) -> pd.DataFrame:
    """Return the rows of a log; its text is "" for Parquet."""
    import pandas as pd

    try:
        if not text:
            table = pd.read_parquet(file)
        elif _is_fixed_width(text):
            table = pd.DataFrame(_rows(text)).replace("", None)
        elif (log := open_log(file)).shape == CSV or text.lstrip()[0] in "[{":
            with closing(log.rows()) as rows:
                table = pd.DataFrame([row for _, row in rows])
        else:
            table = pd.read_csv(io.StringIO(text), sep=None, engine="python", comment="#", skipinitialspace=True)
    except ImportError as error:
        raise ConfigError(f"{file.name}: Parquet needs pyarrow; type pip install pyarrow") from error
    except TapeError as error:
        raise ConfigError(str(error)) from error
    except (ValueError, csv.Error, OSError) as error:
        reason = str(error).splitlines()[0][:120] if str(error) else type(error).__name__
        raise ConfigError(f"{file.name} cannot be read as a table: {reason}") from error
    if not len(table):
        raise ConfigError(f"{file.name} is empty; expected: a row for each failure")
    return table


def _state(text: Any) -> str:
    """Return an event; of a state with flags (SLURM's ``IDLE+DRAIN``, ``DOWN*``), the part that means down."""
    parts = [part.rstrip("*~#!%$@^") for part in plain(text).split("+")]
    return next((part for part in parts if part in DOWN), parts[0])


def _of_table(file: Path, text: str, unit: str | None) -> RawFailures:
    """Return the failures of a log that has a row for each, or rows for their starts and ends."""
    import pandas as pd

    table = _table(file, text)
    columns = {plain(name): name for name in table.columns}
    column_of = {
        what: next((columns[name] for name in names if name in columns), None) for what, names in COLUMNS.items()
    }
    if column_of["node"] is None or not ((column_of["time"] and column_of["event"]) or column_of["start"]):
        raise ConfigError(
            f"{file.name} has the columns {', '.join(map(str, table.columns[:12]))}; "
            "expected: node, time and event (down, up), or node, start and end, in the first line"
        )
    state = columns.get("state") or columns.get("status") or column_of["event"]
    states = table[state].map(_state) if state else pd.Series("", table.index)
    if column_of["start"] and _lists_jobs(columns, set(states)):
        names = {column_of["node"]: "nodelist", column_of["start"]: "start", column_of["end"]: "end", state: "state"}
        jobs = (
            table.astype(object)
            .fillna("")
            .astype(str)
            .rename(columns=lambda c: names.get(c, plain(c).replace("_", "")))
        )
        return _of_jobs(file.name, jobs.to_dict("records"), unit)
    table = table[table[column_of["node"]].notna()]  # a line of blanks names none
    if unit is None and set(columns) >= IN_DAYS:
        unit = "d"
    nodes, repeated = table[column_of["node"]].astype(str).to_numpy(), table.astype(str).duplicated().to_numpy()
    counts = NONE | {"rows": len(table), "repeated": int(repeated.sum())}
    if column_of["start"] is not None:
        times = start = seconds(file.name, table[column_of["start"]], unit)
        end = seconds(file.name, table[column_of["end"]], unit) if column_of["end"] else start + durations(table)
        if (end < start).any():
            row = np.flatnonzero(end < start)[0] + 1
            raise ConfigError(f"{file.name}: row {row} ends before it starts; expected: start, then end")
        counts["without_start"] = int(np.isnan(start).sum())
        working = states[table.index].isin(WELL).to_numpy()
        counts["ignored"], start = int(working.sum()), np.where(working, np.nan, start)
    else:
        times = seconds(file.name, table[column_of["time"]], unit)
        start, end = _matched(file.name, table[column_of["event"]], nodes, np.where(repeated, np.nan, times), counts)
    kept = np.isfinite(start) & ~repeated
    if not kept.any():
        raise ConfigError(f"{file.name} holds no failure; its {len(table):,} rows are of other events")
    if cut_off := [node for node in nodes if node.endswith("+")]:
        raise ConfigError(f"{file.name}: names of nodes are cut off ({cut_off[0]!r:.40}); write it with --parsable2")
    counts["unsorted"] = int((np.diff(times[np.isfinite(times)]) < 0).sum())
    covers = float(np.nanmin(times)), float(np.nanmax([times, end]))
    return RawFailures(nodes[kept], start[kept], end[kept], len(set(nodes)), counts, covers)


def _lists_jobs(columns: Collection[str], states: set[str]) -> bool:
    """Return whether rows are jobs; ``completed`` alone may also be the state of a repair."""
    if any(column.startswith("job") for column in columns):
        return not JOB_STATES.isdisjoint(states)
    return "completed" in states and not states.isdisjoint({"node_fail", "failed", "timeout"})


def _ends_of_polls(nodes: Array, times: Array) -> Array:
    """Return the next poll after each row, if a monitor lists the nodes that are down at a fixed interval; else NaN."""
    order = np.lexsort((times, nodes))
    gaps = np.where(nodes[order][1:] == nodes[order][:-1], np.diff(times[order]), np.nan)
    ends = np.full(len(times), np.nan)
    if (gaps > 0).sum() >= POLLS_MIN:
        interval = np.median(gaps[gaps > 0])
        repeats = np.abs(gaps - interval) <= 0.1 * interval
        if repeats.sum() >= 0.75 * (gaps > 0).sum():
            ends = times + interval
            ends[order[:-1][repeats]] = times[order[1:][repeats]]
    return ends


def _in_pairs(nodes: Array, down: Array) -> bool:
    """Return whether, in the order of time, each up has a down of its own, and a node that ends up has none left."""
    open_faults, is_down = Counter[str](), {}
    for node, goes_down in zip(nodes.tolist(), down.tolist(), strict=True):
        open_faults[node] += 1 if goes_down else -1
        is_down[node] = goes_down
        if open_faults[node] < 0:
            return False
    return all(count == is_down[node] for node, count in open_faults.items())


def _matched(name: str, events: pd.Series, nodes: Array, times: Array, counts: dict[str, int]) -> tuple[Array, Array]:
    """Return start and end of the failure that begins with each row [s], NaN without one; add to the ``counts``.

    If starts and ends come in pairs, an end belongs to the earliest open fault of its node. Other events are
    states, which may be repeated.
    """
    words = events.map(_state).to_numpy()
    down, unknown = np.isin(words, list(DOWN)), ~np.isin(words, list(DOWN | UP | WELL))
    if not down.any():
        there = ", ".join(sorted(set(words[unknown]))[:5])
        raise ConfigError(
            f"{name}: no event in {events.name!r} says that a node went down (there are {there}); expected words as "
            "down and up, fault_start and fault_end"
        )
    counts["ignored"] = int(unknown.sum())
    if (down | unknown).all():
        start = np.where(down, times, np.nan)
        return start, _ends_of_polls(nodes, start)
    start, end = np.full((2, len(times)), np.nan)
    open_failures = defaultdict[str, deque[int]](deque)
    order = np.lexsort((~down, times))
    order = order[(np.isfinite(times) & ~unknown)[order]]
    has_ends = any(word.endswith("end") for word in words[order])
    states = not (has_ends or ((WELL - UP).isdisjoint(words) and _in_pairs(nodes[order], down[order])))
    for row in order.tolist():
        waiting = open_failures[nodes[row]]
        if states and down[row] == bool(waiting):
            counts["repeated"] += 1
        elif down[row]:
            waiting.append(row)
            start[row] = times[row]
        elif waiting:
            end[waiting.popleft()] = times[row]
        else:
            counts["without_start"] += 1
    return start, end


NEEDED = {"nodelist", "state", "start", "end"}
"""Columns of a list of jobs."""
FAILED = ("NODE_FAIL", "NF", "BOOT_FAIL", "BF")
"""States of a job that ended with the failure of a node."""
NODES_MAX = 100_000
"""Most nodes of one list."""
_PART = re.compile(r"(?:[^,\[]|\[[^\]]*\])+")


def is_sacct(text: str) -> bool:
    """Return whether a text is a list of jobs, with columns of fixed width or bars between them."""
    return set(re.split(r"[|\s]+", text.lstrip().split("\n", 1)[0].lower())) >= NEEDED


def _is_fixed_width(text: str) -> bool:
    """Return whether dashes below the header mark the columns, as SLURM's commands print them."""
    return bool(re.match(r"[^\n]+\n\s*-+( +-+)+ *\r?(\n|$)", text.lstrip()))


def _rows(text: str) -> list[dict[str, str]]:
    """Return the cells of a table from SLURM by column."""
    lines = [line for line in text.splitlines() if line.strip()]
    if _is_fixed_width(text):
        spans = [match.span() for match in re.finditer("-+", "".join(lines[1:2]))]
        header, *rows = ([line[first:last].strip() for first, last in spans] for line in [lines[0], *lines[2:]])
    else:
        header, *rows = (line.split("|") for line in lines)
    return [dict(zip(map(plain, header), cells, strict=False)) for cells in rows]


def _of_jobs(name: str, rows: list[dict[str, str]], unit: str | None = None) -> RawFailures:
    """Return the failures that ended jobs, each up to the start of the next job that uses the node.

    A list without the column FailedNode does not name the node. It is then the one of the job's nodes that other jobs
    use last again, or never.
    """
    import pandas as pd

    # steps of jobs, and jobs that never began, are left out
    jobs = [job for job in rows if "." not in job.get("jobid", "") and plain(job.get("start", "")) not in UNKNOWN]
    start, end = (
        seconds(name, pd.Series([job.get(key) for job in jobs], dtype=object), unit) for key in ("start", "end")
    )
    nodes = [nodes_of(job["nodelist"], f"{name}, job {job.get('jobid', number)}") for number, job in enumerate(jobs, 1)]
    starts = defaultdict[str, list[float]](list)
    for at in np.argsort(start).tolist():
        for node in nodes[at]:
            starts[node].append(start[at])

    def back(node: str, after_s: float) -> float:
        return next((start_s for start_s in starts[node] if start_s >= after_s), math.inf)

    outages = []
    for job, of_job, end_s in zip(jobs, nodes, end.tolist(), strict=True):
        if job["state"].upper().split(" ")[0].rstrip("+") in FAILED and of_job and math.isfinite(end_s):
            unnamed = job.get("failednode", "").strip() not in of_job
            guessed = unnamed and len(of_job) > 1
            node = max(of_job, key=lambda node: back(node, end_s)) if unnamed else job["failednode"].strip()
            outages.append((node, end_s, back(node, end_s), guessed))
    if not outages:
        raise ConfigError(f"{name} lists {len(jobs):,} jobs, and none that a failed node ended (state NODE_FAIL)")
    node_of, start_s, until_s, guesses = map(np.array, zip(*outages, strict=True))
    counts = {"ignored": len(jobs) - len(outages), "guessed": int(guesses.sum()), "rows": len(jobs)}
    covers = float(start.min()), float(np.nanmax([start, end]))
    return RawFailures(node_of, start_s, until_s, len(starts), NONE | counts, covers)


def nodes_of(text: str, where: str = "the list") -> tuple[str, ...]:
    """Return the names in SLURM's short form of a list of nodes.

    Examples
    --------
    >>> nodes_of("node[01-03,07],login")
    ('node01', 'node02', 'node03', 'node07', 'login')
    """
    text = text.strip()
    if text.lower() in ("", "none assigned", "none", "(null)"):
        return ()
    if text.endswith("+") or text.count("[") != text.count("]"):
        raise ConfigError(
            f"{where}: the list of nodes is cut off ({text[:40]!r}); write the file with sacct --parsable2"
        )
    names: list[str] = []
    for part in _PART.findall(text):
        pieces = re.split(r"\[([^\]]*)\]", part)
        choices = [_numbers(piece, where) if at % 2 else [piece] for at, piece in enumerate(pieces)]
        if len(names) + math.prod(map(len, choices)) > NODES_MAX:
            raise ConfigError(f"{where}: {text[:40]!r} are over {NODES_MAX:,} nodes; allowed: fewer")
        names += map("".join, product(*choices))
    return tuple(names)


def _numbers(text: str, where: str) -> list[str]:
    """Return the numbers of a range, as wide as its first."""
    numbers: list[str] = []
    for part in text.split(","):
        first, _, last = part.partition("-")
        if not first.isdecimal() or not (last or first).isdecimal() or int(last or first) - int(first) > NODES_MAX:
            raise ConfigError(f"{where}: [{text[:40]}] is not a range of nodes; expected as in node[01-04]")
        numbers += [f"{number:0{len(first)}d}" for number in range(int(first), int(last or first) + 1)]
    return numbers


UNITS_S = {unit: SECONDS[unit] for unit in ("ns", "us", "ms", "s", "min", "h", "d")}
UNKNOWN = ("", "unknown", "none", "n/a", "null", "-")
"""Words for an unknown time."""
DURATION = re.compile(r"(?:\w+_)?(?:duration|down_?time|outage|repair_time|ttr)_[\[(]?([a-z]+)[\])]?")
"""Name of a column with the duration of each failure, with its unit, such as ``duration_s`` or ``Downtime (h)``."""


def plain(text: Any) -> str:
    """Return a word in lower case, blanks and hyphens as underscores."""
    return unicodedata.normalize("NFKC", str(text)).strip(" \t\n.").lower().replace(" ", "_").replace("-", "_")


def seconds(name: str, column: pd.Series, unit: str | None) -> Array:
    """Return times in seconds: numbers by their unit, texts as dates of one format; NaN for a missing time."""
    import pandas as pd

    column = column.mask(column.astype(str).str.strip().str.lower().isin(UNKNOWN))
    is_date = pd.api.types.is_datetime64_any_dtype(column)
    numbers = pd.Series(np.nan, column.index) if is_date else pd.to_numeric(column, errors="coerce")
    given, times_s = column.notna(), pd.Series(np.nan, column.index)
    if numbers.notna().any():
        if (given & numbers.isna()).any():
            raise _two_spellings(name, column, numbers.notna(), given & numbers.isna())
        times_s = numbers * _unit_s(name, numbers.to_numpy(float), unit, column.name)
    elif given.any():
        dates = _dates(name, column[given].astype(str).str.strip())
        times_s[given] = (dates - pd.Timestamp(0, tz="UTC")) / pd.Timedelta(seconds=1)
    return times_s.to_numpy(float)


def durations(table: pd.DataFrame) -> Array:
    """Return the duration of each failure [s]; NaN without a column for it that has a unit."""
    import pandas as pd

    for column in table.columns:
        if match := DURATION.fullmatch(plain(column)):
            with suppress(ValueError):  # another word than a unit of time
                unit_s = pd.Timedelta(1, match[1]).total_seconds()
                return pd.to_numeric(table[column], errors="coerce").to_numpy(float) * unit_s
    return np.full(len(table), np.nan)


def _unit_s(name: str, values: Array, unit: str | None, column: Any) -> float:
    """Return the seconds of a unit; without one, the size of times since 1970 shows it."""
    if unit is not None:
        return UNITS_S[unit]
    largest = float(np.nanmax(np.abs(values)))
    for since_1970, size in ((3e8, "s"), (3e11, "ms"), (3e14, "us"), (3e17, "ns")):
        if since_1970 <= largest < 20 * since_1970:
            return UNITS_S[size]
    raise ConfigError(
        f"{name}: the times in {str(column)!r} go up to {largest:g}, without a unit; say which they have: "
        f"{', '.join(UNITS_S)}"
    )


def _dates(name: str, texts: pd.Series) -> pd.Series:
    """Return dates that all have one format, or refuse them with an example."""
    import pandas as pd

    if (dates := parse_dates(texts)) is not None:
        return dates
    iso = pd.to_datetime(texts, utc=True, format="ISO8601", errors="coerce").notna()
    shape = texts.str.replace(r"\d", "0", regex=True)
    like = iso if iso.any() else shape == shape.iloc[0]
    if like.all():
        raise ConfigError(f"{name}: {texts.iloc[0][:40]!r} is not a date; expected: as in 2026-03-31 14:05:00")
    raise _two_spellings(name, texts, like, ~like)


def _two_spellings(name: str, column: pd.Series, like: pd.Series, other: pd.Series) -> ConfigError:
    """Return the error of a column with times in two formats; it shows one of each."""
    rows = [int(np.flatnonzero(mask.to_numpy())[0]) for mask in (like, other)]
    examples = [f"{str(column.iloc[row])[:40]!r}" for row in rows]
    places = [column.index[row] + 1 for row in rows]
    return ConfigError(
        f"{name}: times are written in two ways, {examples[0]} in row {places[0]} "
        f"and {examples[1]} in row {places[1]}; allowed: one spelling in a column"
    )
