"""Failures from a table with a row for each, or with rows for their starts and ends."""

from collections import Counter, defaultdict, deque
from collections.abc import Collection
from copy import replace
from typing import Any

import numpy as np

from workbench.cluster_sim.failure_logs.outages import NONE, RawFailures
from workbench.cluster_sim.failure_logs.sacct import failures_of_jobs
from workbench.cluster_sim.failure_logs.table import FailureTable, find_columns
from workbench.cluster_sim.failure_logs.times import durations, seconds
from workbench.cluster_sim.failure_logs.vocabulary import DOWN, IN_DAYS, JOB_STATES, UP, WELL, normalize_word
from workbench.errors import ConfigError
from workbench.utils.array_type import Array

POLLS_MIN = 3
"""Repeats at one interval that show a monitor which lists only the nodes that are down."""
BEGINNING = 0.1
"""Share of a log's time within which a monitor of all nodes has listed most of them."""
_GIVE_TIME = "give the row a time, or delete it"


def _state(text: Any) -> str:
    """Return an event; of a state with flags (SLURM's ``IDLE+DRAIN``, ``DOWN*``), the part that means down."""
    parts = [part.rstrip("*~#!%$@^") for part in normalize_word(text).split("+")]
    return next((part for part in parts if part in DOWN), parts[0])


def failures_of_table(table: FailureTable, unit: str | None) -> RawFailures:
    """Return the failures of a log that has a row for each, or rows for their starts and ends."""
    columns = {normalize_word(name): name for name in table.rows.columns}
    column_of = find_columns(table.rows.columns)
    state = columns.get("state") or columns.get("status") or column_of.get("event")
    if state and "start" in column_of and _lists_jobs(columns, set(_read_states(table, state))):
        meanings = {"node": "nodelist", "start": "start", "end": "end"}
        names = {column_of[meaning]: name for meaning, name in meanings.items() if meaning in column_of}
        return failures_of_jobs(replace(table, rows=table.rows.rename(columns=names | {state: "state"})), unit)
    table = _drop_rows_without_node(table, column_of, state)
    if unit is None and set(columns) >= IN_DAYS:
        unit = "d"
    nodes = _read_nodes(table, column_of["node"])
    repeated = table.rows.astype(str).duplicated().to_numpy()
    counts = NONE | {"rows": len(nodes), "repeated": int(repeated.sum())}
    if "start" in column_of:
        times, end = _read_spans(table, column_of, unit)
        working = np.isin(_read_states(table, state), list(WELL)) if state else np.zeros(len(nodes), bool)
        counts["ignored"] = int(working.sum())
        start = np.where(working, np.nan, times)
    else:
        (times,) = seconds(table, [column_of["time"]], unit)
        table.refuse_if_any(column_of["time"], np.isnan(times), _GIVE_TIME)
        start, end = _matched(table, column_of["event"], nodes, np.where(repeated, np.nan, times), counts)
    kept = np.isfinite(start) & ~repeated
    if not kept.any():
        raise ConfigError(f"{table.name} holds no failure; its {len(nodes):,} rows are of other events")
    counts["unsorted"] = int((np.diff(times[np.isfinite(times)]) < 0).sum())
    all_times = np.concatenate([times, end])
    covers = float(np.nanmin(times)), float(all_times[np.isfinite(all_times)].max())
    is_early = times <= covers[0] + BEGINNING * (covers[1] - covers[0])
    begins_with_most_nodes = 2 * len(set(nodes[is_early])) > len(set(nodes))
    has_healthy_node = state is not None and _lists_healthy(nodes, _read_states(table, state), set(nodes[kept]))
    lists_healthy = has_healthy_node and begins_with_most_nodes
    return RawFailures(nodes[kept], start[kept], end[kept], len(set(nodes)), counts, covers, lists_healthy)


def _lists_healthy(nodes: Array, states: Array, failed_nodes: Collection[str]) -> bool:
    """Return whether a log tells the state of nodes that never failed; ``nodes`` and ``states`` are (row,).

    One ``up`` does not show that, since it may end a failure from before the log.
    """
    returned_nodes = set()
    for node, state in zip(nodes.tolist(), states.tolist(), strict=True):
        if node in failed_nodes or state not in UP | WELL:
            continue
        if state not in UP or node in returned_nodes:
            return True
        returned_nodes.add(node)
    return False


def _read_states(table: FailureTable, column: str) -> Array:
    """Return the event or state (row,) in a column, as `_state` spells it."""
    texts = list(map(str, table.rows[column].tolist()))
    states = {text: _state(text) for text in set(texts)}
    return np.array([states[text] for text in texts], object)


def _drop_rows_without_node(table: FailureTable, column_of: dict[str, str], state: str | None) -> FailureTable:
    has_node = table.rows[column_of["node"]].notna().to_numpy()
    # Neither a line of blanks nor one of SLURM's events of the whole cluster has a state.
    tells_of_node = table.rows[state or column_of["start"]].notna().to_numpy()
    table.refuse_if_any(column_of["node"], tells_of_node & ~has_node, "name the node, or delete the row")
    return table.select(has_node)


def _read_nodes(table: FailureTable, column: str) -> Array:
    """Return the name (row,) of each node."""
    names = list(map(str, table.rows[column].tolist()))
    is_cut_off = np.array([name.endswith("+") for name in names], bool)
    table.refuse_if_any(column, is_cut_off, "the name is cut off; write the file with --parsable2")
    is_garbled = np.array(["\N{REPLACEMENT CHARACTER}" in name for name in names], bool)
    table.refuse_if_any(column, is_garbled, "it is not UTF-8 text; save the file as UTF-8")
    return np.array(names, object)


def _read_spans(table: FailureTable, column_of: dict[str, str], unit: str | None) -> tuple[Array, Array]:
    """Return start and end (row,) of each failure [s], NaN where one is missing."""
    if "end" in column_of:
        start, end = seconds(table, [column_of["start"], column_of["end"]], unit)
        table.refuse_if_any(column_of["end"], end < start, "the failure ends before it starts; expected a later time")
    else:
        (start,) = seconds(table, [column_of["start"]], unit)
        end = start + durations(table, unit)
    table.refuse_if_any(column_of["start"], np.isnan(start), _GIVE_TIME)
    return start, end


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


def _matched(
    table: FailureTable, column: str, nodes: Array, times: Array, counts: dict[str, int]
) -> tuple[Array, Array]:
    """Return start and end of the failure that begins with each row [s], NaN without one; add to the ``counts``.

    If starts and ends come in pairs, an end belongs to the earliest open fault of its node. Other events are
    states, which may be repeated.
    """
    words = _read_states(table, column)
    down = np.isin(words, list(DOWN))
    unknown = ~np.isin(words, list(DOWN | UP | WELL))
    if not down.any():
        there = ", ".join(sorted(set(words[unknown]))[:5])
        raise ConfigError(
            f"{table.name}: no event in {column!r} says that a node went down (there are {there}); expected words as "
            "down and up, fault_start and fault_end"
        )
    table.refuse_if_any(column, unknown, "write down if the node failed, or up if it came back; else delete the row")
    if down.all():
        start = np.where(down, times, np.nan)
        return start, _ends_of_polls(nodes, start)
    start, end = np.full((2, len(times)), np.nan)
    open_failures = defaultdict[str, deque[int]](deque)
    order = np.lexsort((~down, times))
    order = order[np.isfinite(times)[order]]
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
