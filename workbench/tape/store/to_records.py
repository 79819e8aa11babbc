"""Conversion of a tape back to the records it was made of, in journal order."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, cast

import msgspec
import numpy as np
import xarray as xr

from workbench.protocol.details import Detail
from workbench.protocol.records import Kind, Record
from workbench.tape.errors import TapeError, first_line
from workbench.tape.journal.file import Input
from workbench.tape.schema import EVENTS, GROUPS, NO_WORD
from workbench.tape.store.ranges import find_rows_between, find_rows_where
from workbench.tape.store.row_builders import EVAL_COLUMNS, FOLD_COLUMNS, STEP_COLUMNS, STEP_METRICS
from workbench.tape.store.tables import ARRIVAL_COLUMNS, LIST_COLUMNS, MERGE_COLUMNS
from workbench.utils.unvalidated import Unvalidated

DetailsByEvent = dict[int, dict[str, Any]]


class _EventRange:
    """Tables of a tape, each with only the rows about the events from ``first`` up to ``stop``, exclusive."""

    def __init__(self, tree: xr.DataTree, first: int, stop: int | None) -> None:
        total = tree["events"].dataset.sizes.get("event", 0)
        self.tree = tree
        self.first = first
        self.stop = total if stop is None else min(stop, total)
        self.is_whole = first == 0 and self.stop == total
        self._rows = {"events": slice(first, self.stop)}

    def rows(self, name: str) -> slice:
        if self.is_whole:
            return slice(0, None)
        if name not in self._rows:
            table = self.tree[name].dataset
            rows = find_rows_between(table["event"], self.first, self.stop)
            if name == "contributions":  # one that arrived earlier may be merged or dropped here
                decided = find_rows_where(table["fate_event"], lambda events: events >= self.first)
                rows = slice(int(decided.min(initial=rows.start)), rows.stop)
            self._rows[name] = rows
        return self._rows[name]

    def column(self, name: str, column: str) -> np.ndarray[Any, Any]:
        stored = self.tree[name].dataset[column].variable
        return np.asarray((stored if self.is_whole else stored[self.rows(name)]).values)

    def with_bytes(self, name: str) -> tuple[dict[str, np.ndarray[Any, Any]], bytes]:
        """Return ``event``, ``offset`` and ``bytes`` of a table of byte slices, and the bytes that they name."""
        table = {column: self.column(name, column) for column in ("event", "offset", "bytes")}
        data = self.tree[name].dataset["data"].variable
        if self.is_whole:
            return table, data.values.tobytes()
        end = int((table["offset"] + table["bytes"]).max(initial=0))
        start = max(0, int(table["offset"].min(initial=end)))
        return {**table, "offset": table["offset"] - start}, data[start:end].values.tobytes()


def read_records(tree: xr.DataTree, first: int = 0, stop: int | None = None) -> list[Record]:
    """Return the records of a tape, equal to those that were journaled: all, or events ``first`` to ``stop - 1``."""
    part = _EventRange(tree, first, stop)
    if part.stop <= first:
        return []
    columns = {v.name: part.column("events", v.name) for v in EVENTS.variables}
    details = _details(part, columns["kind"])
    stored = LazyDetails(*part.with_bytes("details"))
    left = dict(zip(stored.events.tolist(), stored.rows(np.arange(len(stored.events))), strict=True))
    lists = {name: values.tolist() for name, values in columns.items()}
    causes = _causes(tree, columns["cause"])
    words = tree.attrs["words"]
    result = []
    for row in range(len(lists["kind"])):
        event = first + row
        detail = details.get(event, {})
        cause = causes.get(row)
        reason_code = lists["reason"][row]
        reason = words[reason_code] if 0 <= reason_code < len(words) else ""
        if event in left:
            rest, absent, lost_cause, lost_reason = left[event]
            for key in absent:
                detail.pop(key, None)
            if "learners" in rest:
                for key in LIST_COLUMNS:
                    detail.pop(key, None)
            detail.update(rest)
            cause = lost_cause or cause
            reason = lost_reason if reason_code == NO_WORD and lost_reason is not None else reason
        result.append(_record(lists, row, cause, reason, cast("Detail", detail)))
    return result


_PLAIN = [name for name in Record.__struct_fields__ if name not in ("clock", "cause", "reason", "detail")]


def _record(lists: dict[str, list[Any]], row: int, cause: Any, reason: str, detail: Detail) -> Record:
    clock = lists["clock"][row]
    while clock and clock[-1] < 0:
        clock.pop()
    plain = {name: lists[name][row] for name in _PLAIN}
    return Record(**plain, clock=tuple(clock), cause=cause, reason=reason, detail=detail)


def read_inputs(tree: xr.DataTree, first: int = 0, stop: int | None = None) -> list[Input]:
    """Return the inputs of a tape: all, or those that have from ``first`` to ``stop - 1`` events before them."""
    return read_inputs_with_positions(tree, first, stop)[0]


def read_inputs_with_positions(
    tree: xr.DataTree, first: int = 0, stop: int | None = None
) -> tuple[list[Input], list[int]]:
    """Return `inputs`, and for each the number of events before it."""
    part = _EventRange(tree, first, stop)
    if stop is None:
        part.stop += 1  # inputs may follow the last event
    columns = [part.column("inputs", name).tolist() for name in ("process", "incarnation", "time_ns")]
    table, data = part.with_bytes("inputs")
    rows = zip(*columns, ByteSlices(table, data).of(slice(None)), strict=True)
    return [Input(*row) for row in rows], table["event"].tolist()


class ByteSlices:
    """Slices of flat bytes, each named by a row of a table."""

    def __init__(self, table: Any, data: bytes) -> None:
        self._offsets = np.asarray(table["offset"])
        self._lengths = np.asarray(table["bytes"])
        self._data = data
        ends = self._offsets + self._lengths
        if len(ends) and (min(self._offsets.min(), self._lengths.min()) < 0 or ends.max() > len(data)):
            raise TapeError(f"a slice lies outside the {len(data)} bytes stored")

    def of(self, rows: Any) -> list[bytes]:
        places = zip(self._offsets[rows].tolist(), self._lengths[rows].tolist(), strict=True)
        return [self._data[offset : offset + length] for offset, length in places]

    def rows_with(self, pattern: bytes) -> np.ndarray[Any, Any]:
        """Return the rows whose slice contains some bytes."""
        pieces = self.of(slice(None)) if pattern in self._data else []
        return np.flatnonzero([pattern in piece for piece in pieces])


ARRAY_32 = b"\xdd"
"""Beginning of a MessagePack array, before its length in four bytes."""
_decoder = msgspec.msgpack.Decoder(list[tuple[Unvalidated[Detail], list[str], tuple[int, int] | None, str | None]])


class LazyDetails:
    """Details of events beyond the columns of all tables, decoded on first use because a long tape has many."""

    def __init__(self, table: Any, data: bytes) -> None:
        self.events = np.asarray(table["event"])
        self._slices = ByteSlices(table, data)
        self._decoded = np.empty(len(self.events), object)
        self._known = np.zeros(len(self.events), bool)

    def rows(self, rows: np.ndarray[Any, Any]) -> list[tuple[Detail, list[str], Any, Any]]:
        """Return detail, absent keys, cause and reason of some rows, as /details holds them."""
        new = rows[~self._known[rows]]
        pieces = self._slices.of(new)
        distinct = list(dict.fromkeys(pieces))  # many events have the same details
        try:  # one call for all is faster
            whole = _decoder.decode(ARRAY_32 + len(distinct).to_bytes(4, "big") + b"".join(distinct))
        except msgspec.DecodeError as error:
            raise TapeError(f"the details of events are damaged: {first_line(error)}") from error
        decoded = dict(zip(distinct, whole, strict=True))
        self._decoded[new] = np.fromiter(map(decoded.__getitem__, pieces), object, len(new))
        self._known[new] = True
        return list(self._decoded[rows])

    def of(self, events: np.ndarray[Any, Any]) -> dict[int, Detail]:
        """Return the details of some events, ascending, by event; without those that have none."""
        return {event: row[0] for event, row in self._rows_of(events)}

    def mentioning(self, text: str) -> dict[int, Detail]:
        """Return the details that may have a text as a key at any depth, by event; no other is decoded."""
        return self.of(self.events[self._slices.rows_with(msgspec.msgpack.encode(text))])

    def long_reasons(self, events: np.ndarray[Any, Any]) -> dict[int, str]:
        """Return the reasons of some events, ascending, that are no word of the tape, such as an error's text."""
        return {event: row[3] for event, row in self._rows_of(events) if row[3] is not None}

    def _rows_of(self, events: np.ndarray[Any, Any]) -> Iterable[tuple[int, tuple[Any, ...]]]:
        rows = np.searchsorted(self.events, events)
        rows = rows[np.r_[self.events, -1][rows] == events]
        return zip(self.events[rows].tolist(), self.rows(rows), strict=True)


def _stored_details(tree: xr.DataTree) -> LazyDetails:
    table = tree["details"].dataset
    return LazyDetails(table, table["data"].values.tobytes())


def _causes(tree: xr.DataTree, causes: np.ndarray[Any, Any]) -> dict[int, tuple[int, int]]:
    """Return (process, seq) of each cause by its row in ``causes``."""
    events = tree["events"].dataset
    rows = np.flatnonzero(causes >= 0)
    if not len(rows):
        return {}
    sends = causes[rows]
    first = int(sends.min())
    last = int(sends.max())
    if last >= events.sizes["event"]:
        raise TapeError(f"/events/cause names event {last}, but there are {events.sizes['event']}")
    columns = (events[name].variable[first : last + 1].values[sends - first].tolist() for name in ("process", "seq"))
    return dict(zip(rows.tolist(), zip(*columns, strict=True), strict=True))


def _details(part: _EventRange, kinds: np.ndarray[Any, Any]) -> DetailsByEvent:
    result: DetailsByEvent = {}
    kept = {"steps": STEP_COLUMNS, "folds": FOLD_COLUMNS, "evals": EVAL_COLUMNS, "merges": MERGE_COLUMNS}
    for name, names in kept.items():
        _from_table(part, name, names, "event", slice(None), result)
    metrics: DetailsByEvent = {}
    measured = [name for name in STEP_METRICS if name in part.tree["steps"].dataset]  # older netCDF exports have none
    _from_table(part, "steps", measured, "event", slice(None), metrics)
    for event, values in metrics.items():
        result.setdefault(event, {})["measures"] = values
    _eval_versions(part, result)
    for key, kind in (("event", Kind.FRAGMENT_ARRIVED), ("fate_event", Kind.FRAGMENT_DROPPED)):
        rows = part.column("contributions", key) - part.first
        in_range = (rows >= 0) & (rows < len(kinds))
        in_range[in_range] = kinds[rows[in_range]] == kind
        _from_table(part, "contributions", ARRIVAL_COLUMNS, key, in_range, result)
    _merge_lists(part, result)
    return result


def _from_table(
    part: _EventRange, name: str, names: Iterable[str], key: str, rows: Any, result: DetailsByEvent
) -> None:
    """Add the values of some columns to the details of the events that the column ``key`` names."""
    events = part.column(name, key)[rows].tolist()
    for column in names:
        fill = GROUPS[name].variable(column).fill
        for event, value in zip(events, part.column(name, column)[rows].tolist(), strict=True):
            if value != fill and value == value:
                result.setdefault(event, {})[column] = value


def _eval_versions(part: _EventRange, result: DetailsByEvent) -> None:
    events, all_versions = (part.column("evals", name).tolist() for name in ("event", "versions"))
    for event, versions in zip(events, all_versions, strict=True):
        while versions and versions[-1] == -1:
            versions.pop()
        if versions:
            result.setdefault(event, {})["versions"] = versions


def _merge_lists(part: _EventRange, result: DetailsByEvent) -> None:
    """Return the lists of MERGED records: the cells of their contributions, by learner."""
    merge = part.column("contributions", "merge")
    learner = part.column("contributions", "learner")
    total = part.tree["merges"].dataset.sizes.get("merge", 0)
    if merge.max(initial=-1) >= total:
        raise TapeError(f"/contributions/merge names merge {int(merge.max())}, but there are {total}")
    events = part.column("merges", "event")
    merge = merge - part.rows("merges").start
    order = np.lexsort((learner, merge))
    order = order[(merge[order] >= 0) & (merge[order] < len(events))]
    if not len(order):
        return
    columns = {key: part.column("contributions", name)[order].tolist() for key, name in LIST_COLUMNS.items()}
    columns["learners"] = learner[order].tolist()
    numbers, starts = np.unique(merge[order], return_index=True)
    stops = [*starts[1:].tolist(), len(order)]
    for number, start, stop in zip(numbers.tolist(), starts.tolist(), stops, strict=True):
        detail = result.setdefault(int(events[number]), {})
        detail.update({key: values[start:stop] for key, values in columns.items()})


def find_origin_ns(kinds: np.ndarray[Any, Any], times: np.ndarray[Any, Any]) -> int:
    """Return the start of training [ns of a process's clock].

    Until training has started, this is the first join of a learner, or else the first event.
    ``kinds`` and ``times`` are those of all events, in the order of the journal; 0 without any.
    """
    for kind in (Kind.ROUNDS_BEGAN, Kind.LEARNER_JOINED):
        matches = np.flatnonzero(kinds == kind)
        if len(matches):
            return int(times[matches[0]])
    return int(times[0]) if len(times) else 0
