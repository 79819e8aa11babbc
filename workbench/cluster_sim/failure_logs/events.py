"""Failures from a table with a row for each, or with rows for their starts and ends."""

from __future__ import annotations

from collections import Counter, defaultdict, deque
from collections.abc import Collection
from pathlib import Path
from typing import TYPE_CHECKING, Any

import numpy as np

from workbench.cluster_sim.failure_logs.files import read_table
from workbench.cluster_sim.failure_logs.outages import NONE, Array, RawFailures
from workbench.cluster_sim.failure_logs.sacct import failures_of_jobs
from workbench.cluster_sim.failure_logs.times import durations, seconds
from workbench.cluster_sim.failure_logs.vocabulary import COLUMNS, DOWN, IN_DAYS, JOB_STATES, UP, WELL, plain
from workbench.errors import ConfigError

if TYPE_CHECKING:
    import pandas as pd


POLLS_MIN = 3
"""Repeats at one interval that show a monitor which lists only the nodes that are down."""


def _state(text: Any) -> str:
    """Return an event; of a state with flags (SLURM's ``IDLE+DRAIN``, ``DOWN*``), the part that means down."""
    parts = [part.rstrip("*~#!%$@^") for part in plain(text).split("+")]
    return next((part for part in parts if part in DOWN), parts[0])


def failures_of_table(file: Path, text: str, unit: str | None) -> RawFailures:
    """Return the failures of a log that has a row for each, or rows for their starts and ends."""
    import pandas as pd

    table = read_table(file, text)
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
        return failures_of_jobs(file.name, jobs.to_dict("records"), unit)
    table = table[table[column_of["node"]].notna()]  # a line of blanks names none
    if unit is None and set(columns) >= IN_DAYS:
        unit = "d"
    nodes = table[column_of["node"]].astype(str).to_numpy()
    repeated = table.astype(str).duplicated().to_numpy()
    counts = NONE | {"rows": len(table), "repeated": int(repeated.sum())}
    if column_of["start"] is not None:
        times = start = seconds(file.name, table[column_of["start"]], unit)
        end = seconds(file.name, table[column_of["end"]], unit) if column_of["end"] else start + durations(table)
        if (end < start).any():
            row = np.flatnonzero(end < start)[0] + 1
            raise ConfigError(f"{file.name}: row {row} ends before it starts; expected: start, then end")
        counts["without_start"] = int(np.isnan(start).sum())
        working = states[table.index].isin(WELL).to_numpy()
        counts["ignored"] = int(working.sum())
        start = np.where(working, np.nan, start)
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
    open_faults = Counter[str]()
    is_down = {}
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
    down = np.isin(words, list(DOWN))
    unknown = ~np.isin(words, list(DOWN | UP | WELL))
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
