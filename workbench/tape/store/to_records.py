"""Conversion of a tape back to the records it was made of, in journal order."""

from collections.abc import Iterable
from typing import TYPE_CHECKING, Any, cast

import msgspec
import numpy as np

from workbench.protocol.details import Detail
from workbench.protocol.records import Kind, Record
from workbench.tape.errors import TapeError, first_line
from workbench.tape.journal.file import Input
from workbench.tape.schema import EVENTS, GROUPS, NO_WORD
from workbench.tape.store.batches import join_msgpack_array
from workbench.tape.store.ranges import find_rows_between, find_rows_where
from workbench.tape.store.round_rows import ARRIVAL_COLUMNS, LIST_COLUMNS, MERGE_COLUMNS
from workbench.tape.store.row_builders import EVAL_COLUMNS, FOLD_COLUMNS, STEP_COLUMNS, STEP_METRICS
from workbench.utils.array_type import Array
from workbench.utils.unvalidated import Unvalidated

if TYPE_CHECKING:
    import xarray as xr

type DetailsByEvent = dict[int, dict[str, Any]]
type DetailRow = tuple[Detail, list[str], tuple[int, int] | None, str | None]
"""A row of /details: the rest of a record's detail, its absent keys, and its cause and reason if /events lacks them."""

_DETAIL_ROWS_DECODER = msgspec.msgpack.Decoder(
    list[tuple[Unvalidated[Detail], list[str], tuple[int, int] | None, str | None]]
)
_COPIED_FIELDS = [name for name in Record.__struct_fields__ if name not in ("clock", "cause", "reason", "detail")]


class _EventRange:
    """Reader of the rows of a tape's tables that concern the events from ``first`` up to ``stop``, exclusive."""

    def __init__(self, tree: xr.DataTree, first: int, stop: int | None) -> None:
        event_count = tree["events"].dataset.sizes.get("event", 0)
        if stop is None:
            stop = event_count
        self.tree = tree
        self.first = first
        self.stop = min(stop, event_count)
        self.is_whole_tape = first == 0 and self.stop == event_count
        self._rows_by_table = {"events": slice(first, self.stop)}

    def find_rows(self, table: str) -> slice:
        """Return a slice of a table that contains all rows about the range's events."""
        if self.is_whole_tape:
            return slice(0, None)
        if table in self._rows_by_table:
            return self._rows_by_table[table]

        dataset = self.tree[table].dataset
        rows = find_rows_between(dataset["event"], self.first, self.stop)
        # ``fate_event`` is the event that decided what became of a contribution.
        if table == "contributions":  # one that arrived before the range may be merged or dropped in it
            decided_rows = find_rows_where(dataset["fate_event"], lambda events: events >= self.first)
            first_row = int(decided_rows.min(initial=rows.start))
            rows = slice(first_row, rows.stop)
        self._rows_by_table[table] = rows
        return rows

    def read_column(self, table: str, name: str) -> Array:
        """Return a column's values in the range's rows."""
        variable = self.tree[table].dataset[name].variable
        if not self.is_whole_tape:
            variable = variable[self.find_rows(table)]
        return np.asarray(variable.values)

    def read_blobs(self, table: str) -> tuple[dict[str, Array], bytes]:
        """Return the range's ``event``, ``offset`` and ``bytes`` of /details or /inputs, and the bytes they point to.

        The offsets count from the start of the returned bytes.
        """
        columns = {name: self.read_column(table, name) for name in ("event", "offset", "bytes")}
        data = self.tree[table].dataset["data"].variable
        if self.is_whole_tape:
            return columns, data.values.tobytes()

        offsets = columns["offset"]
        end = int((offsets + columns["bytes"]).max(initial=0))
        start = max(0, int(offsets.min(initial=end)))
        columns["offset"] = offsets - start
        return columns, data[start:end].values.tobytes()


def read_records(tree: xr.DataTree, first: int = 0, stop: int | None = None) -> list[Record]:
    """Rebuild records from a tape. They equal those that were written to the journal.

    Parameters
    ----------
    tree
        The tape.
    first, stop
        The range of events, by default all; ``stop`` is excluded.
    """
    event_range = _EventRange(tree, first, stop)
    if event_range.stop <= first:
        return []

    columns = {variable.name: event_range.read_column("events", variable.name) for variable in EVENTS.variables}
    details = _gather_details_from_tables(event_range, columns["kind"])
    detail_rows = _read_detail_rows(event_range)
    values_by_column = {name: column.tolist() for name, column in columns.items()}
    causes = _read_causes(tree, columns["cause"])
    words = tree.attrs["words"]  # the texts that columns store as codes

    records = []
    for row, reason_code in enumerate(values_by_column["reason"]):
        event = first + row
        detail = details.get(event, {})
        cause = causes.get(row)
        reason = words[reason_code] if 0 <= reason_code < len(words) else ""

        # A row of /details corrects and completes what the other tables give.
        if event in detail_rows:
            leftover, absent_keys, unstored_cause, unstored_reason = detail_rows[event]
            for key in absent_keys:  # keys that the tables supply, but the original record did not have
                detail.pop(key, None)
            if "learners" in leftover:  # this merge has kept its own lists, so the rebuilt ones do not apply
                for key in LIST_COLUMNS:
                    detail.pop(key, None)
            detail.update(leftover)
            if unstored_cause is not None:
                cause = unstored_cause
            if reason_code == NO_WORD and unstored_reason is not None:
                reason = unstored_reason

        records.append(_build_record(values_by_column, row, cause, reason, cast("Detail", detail)))
    return records


def _build_record(
    values_by_column: dict[str, list[Any]], row: int, cause: tuple[int, int] | None, reason: str, detail: Detail
) -> Record:
    """Return the record of one row of /events. The padding of the row's vector clock is removed in place.

    ``cause`` is the process and sequence number (``seq``) of the record that caused this one, if any. ``detail`` holds
    the data that only this kind of record has.
    """
    clock = values_by_column["clock"][row]
    while clock and clock[-1] < 0:
        clock.pop()
    fields = {name: values_by_column[name][row] for name in _COPIED_FIELDS}
    return Record(**fields, clock=tuple(clock), cause=cause, reason=reason, detail=detail)


def _read_detail_rows(event_range: _EventRange) -> dict[int, DetailRow]:
    """Return the decoded rows of /details in a range, by event."""
    columns, data = event_range.read_blobs("details")
    stored = LazyDetails(columns, data)
    decoded = stored.decode_rows(np.arange(len(stored.events)))
    return dict(zip(stored.events.tolist(), decoded, strict=True))


def _read_causes(tree: xr.DataTree, cause_column: Array) -> dict[int, tuple[int, int]]:
    """Return, by position in a part of /events/cause, the process and sequence number of the causing record.

    The column holds that record's row in /events, or -1. Positions with -1 are left out.
    """
    events = tree["events"].dataset
    rows = np.flatnonzero(cause_column >= 0)
    if len(rows) == 0:
        return {}

    cause_events = cause_column[rows]
    first = int(cause_events.min())
    last = int(cause_events.max())
    if last >= events.sizes["event"]:
        raise TapeError(f"/events/cause names event {last}, but there are {events.sizes['event']}")

    span = slice(first, last + 1)
    positions = cause_events - first
    processes = events["process"].variable[span].values[positions].tolist()
    seqs = events["seq"].variable[span].values[positions].tolist()
    causes = zip(processes, seqs, strict=True)
    return dict(zip(rows.tolist(), causes, strict=True))


def _gather_details_from_tables(event_range: _EventRange, kinds: Array) -> DetailsByEvent:
    """Collect the values that the recorder moved from details into columns. ``kinds`` are those of the range."""
    details: DetailsByEvent = {}
    steps = event_range.tree["steps"].dataset
    step_columns = [name for name in STEP_COLUMNS if name in steps]  # older netCDF exports lack some
    _copy_cells(details, event_range, "steps", step_columns)
    _copy_cells(details, event_range, "folds", FOLD_COLUMNS)
    _copy_cells(details, event_range, "evals", EVAL_COLUMNS)
    _copy_cells(details, event_range, "merges", MERGE_COLUMNS)
    _copy_step_metrics(details, event_range)
    _copy_eval_versions(details, event_range)
    _copy_arrivals(details, event_range, kinds)
    _copy_merge_lists(details, event_range)
    return details


def _copy_cells(
    details: DetailsByEvent,
    event_range: _EventRange,
    table: str,
    names: Iterable[str],
    event_column: str = "event",
    rows: slice | Array = slice(None),
) -> None:
    """Add the non-empty cells of some columns of a table to ``details``, with the columns' names as keys.

    ``event_column`` says to which event a row belongs. ``rows`` selects among the table's rows in the range.
    """
    events = event_range.read_column(table, event_column)[rows].tolist()
    for name in names:
        fill = GROUPS[table].variable(name).fill
        values = event_range.read_column(table, name)[rows].tolist()
        for event, value in zip(events, values, strict=True):
            if value != fill and value == value:  # the fill value may be NaN
                details.setdefault(event, {})[name] = value


def _copy_step_metrics(details: DetailsByEvent, event_range: _EventRange) -> None:
    """Add the metrics that have columns in /steps to ``details``, as each step's ``measures``."""
    steps = event_range.tree["steps"].dataset
    names = [name for name in STEP_METRICS if name in steps]  # older netCDF exports have none
    metrics_by_event: DetailsByEvent = {}
    _copy_cells(metrics_by_event, event_range, "steps", names)
    for event, metrics in metrics_by_event.items():
        details.setdefault(event, {})["measures"] = metrics


def _copy_eval_versions(details: DetailsByEvent, event_range: _EventRange) -> None:
    """Add the fragments' versions at each evaluation to ``details``, without their padding."""
    events = event_range.read_column("evals", "event").tolist()
    version_rows = event_range.read_column("evals", "versions").tolist()
    for event, versions in zip(events, version_rows, strict=True):
        while versions and versions[-1] == -1:
            versions.pop()
        if versions:
            details.setdefault(event, {})["versions"] = versions


def _copy_arrivals(details: DetailsByEvent, event_range: _EventRange, kinds: Array) -> None:
    """Add the size and capture time of each contribution to the ``details`` of its arrival, and of its drop if any.

    ``kinds`` is the range's part of /events/kind.
    """
    # ``event`` is the event that made a contribution's row, and ``fate_event`` the one that decided what became of it.
    kind_by_event_column = {"event": Kind.FRAGMENT_ARRIVED, "fate_event": Kind.FRAGMENT_DROPPED}
    for event_column, kind in kind_by_event_column.items():
        positions = event_range.read_column("contributions", event_column) - event_range.first
        is_in_range = (positions >= 0) & (positions < len(kinds))
        has_kind = np.zeros(len(positions), bool)
        has_kind[is_in_range] = kinds[positions[is_in_range]] == kind
        _copy_cells(details, event_range, "contributions", ARRIVAL_COLUMNS, event_column, rows=has_kind)


def _copy_merge_lists(details: DetailsByEvent, event_range: _EventRange) -> None:
    """Add each merge's lists, such as its weights, to ``details``: the cells of its contributions, in learner order."""
    merge_rows = event_range.read_column("contributions", "merge")  # -1 if not merged
    learners = event_range.read_column("contributions", "learner")
    merge_count = event_range.tree["merges"].dataset.sizes.get("merge", 0)
    if merge_rows.max(initial=-1) >= merge_count:
        raise TapeError(f"/contributions/merge names merge {int(merge_rows.max())}, but there are {merge_count}")

    # Select the contributions to the range's merges, sorted by merge and then by learner.
    merge_events = event_range.read_column("merges", "event")
    merge_positions = merge_rows - event_range.find_rows("merges").start
    is_in_range = (merge_positions >= 0) & (merge_positions < len(merge_events))
    order = np.lexsort((learners, merge_positions))
    order = order[is_in_range[order]]
    if len(order) == 0:
        return

    sorted_values = {}
    for key, name in LIST_COLUMNS.items():
        sorted_values[key] = event_range.read_column("contributions", name)[order].tolist()
    sorted_values["learners"] = learners[order].tolist()

    # Each merge now has one stretch of the sorted values.
    positions, starts = np.unique(merge_positions[order], return_index=True)
    stops = [*starts[1:].tolist(), len(order)]
    for position, start, stop in zip(positions.tolist(), starts.tolist(), stops, strict=True):
        detail = details.setdefault(int(merge_events[position]), {})
        for key, values in sorted_values.items():
            detail[key] = values[start:stop]


def read_inputs(tree: xr.DataTree, first: int = 0, stop: int | None = None) -> list[Input]:
    """Return the recorded inputs of the state machines, in journal order.

    Parameters
    ----------
    tree
        The tape.
    first, stop
        Select the inputs that have from ``first`` to ``stop - 1`` events before them; by default all.
    """
    inputs, _positions = read_inputs_with_positions(tree, first, stop)
    return inputs


def read_inputs_with_positions(
    tree: xr.DataTree, first: int = 0, stop: int | None = None
) -> tuple[list[Input], list[int]]:
    """Return the recorded inputs of the state machines, and the position of each: the number of events before it.

    Parameters
    ----------
    tree
        The tape.
    first, stop
        The range of positions, by default all; ``stop`` is excluded.
    """
    event_range = _EventRange(tree, first, stop)
    if stop is None:
        event_range.stop += 1  # inputs may follow the last event

    processes = event_range.read_column("inputs", "process").tolist()
    incarnations = event_range.read_column("inputs", "incarnation").tolist()
    times_ns = event_range.read_column("inputs", "time_ns").tolist()
    columns, data = event_range.read_blobs("inputs")
    blobs = ByteSlices(columns, data).get_rows(slice(None))

    inputs = [Input(*fields) for fields in zip(processes, incarnations, times_ns, blobs, strict=True)]
    return inputs, columns["event"].tolist()


class ByteSlices:
    """Slices of ``data``, one for each row of a ``table`` with the columns ``offset`` and ``bytes``."""

    def __init__(self, table: Any, data: bytes) -> None:
        self._offsets = np.asarray(table["offset"])
        self._lengths = np.asarray(table["bytes"])
        self._data = data

        ends = self._offsets + self._lengths
        if len(ends) == 0:
            return
        if self._offsets.min() < 0 or self._lengths.min() < 0 or ends.max() > len(data):
            raise TapeError(f"a slice lies outside the {len(data)} bytes stored")

    def get_rows(self, rows: slice | Array) -> list[bytes]:
        """Return the bytes of each of some rows."""
        offsets = self._offsets[rows].tolist()
        lengths = self._lengths[rows].tolist()
        return [self._data[offset : offset + length] for offset, length in zip(offsets, lengths, strict=True)]

    def find_rows_containing(self, pattern: bytes) -> Array:
        if pattern not in self._data:  # one search spares cutting out every row
            return np.zeros(0, np.intp)
        blobs = self.get_rows(slice(None))
        return np.flatnonzero([pattern in blob for blob in blobs])


class LazyDetails:
    """The rows of /details, decoded on first use because a long tape has many.

    They hold only the part of a detail that has no column in another table. ``table`` has the columns ``event``,
    ``offset`` and ``bytes``, which point into ``data``.
    """

    def __init__(self, table: Any, data: bytes) -> None:
        self.events = np.asarray(table["event"])
        self._blobs = ByteSlices(table, data)
        self._decoded = np.empty(len(self.events), object)
        self._is_decoded = np.zeros(len(self.events), bool)

    def decode_rows(self, rows: Array) -> list[DetailRow]:
        """Return some rows decoded. They are cached, and equal rows may share one object, so do not change them."""
        new_rows = rows[~self._is_decoded[rows]]
        blobs = self._blobs.get_rows(new_rows)
        distinct_blobs = list(dict.fromkeys(blobs))  # many events have the same details
        try:  # one call for all is faster
            decoded = _DETAIL_ROWS_DECODER.decode(join_msgpack_array(distinct_blobs, len(distinct_blobs)))
        except msgspec.DecodeError as error:
            raise TapeError(f"the details of events are damaged: {first_line(error)}") from error

        decoded_by_blob = dict(zip(distinct_blobs, decoded, strict=True))
        self._decoded[new_rows] = np.fromiter(map(decoded_by_blob.get, blobs), dtype=object, count=len(new_rows))
        self._is_decoded[new_rows] = True
        return list(self._decoded[rows])

    def read(self, events: Array) -> dict[int, Detail]:
        """Return the details of some ascending events, by event. Events without a row in /details are left out."""
        return {event: detail for event, (detail, _absent_keys, _cause, _reason) in self._decode_events(events)}

    def search(self, text: str) -> dict[int, Detail]:
        """Return the details whose bytes contain an encoded text, by event; no others are decoded.

        This finds all details with that key at any depth, and possibly more.
        """
        rows = self._blobs.find_rows_containing(msgspec.msgpack.encode(text))
        return self.read(self.events[rows])

    def read_long_reasons(self, events: Array) -> dict[int, str]:
        """Return those reasons of some ascending events that have no code: too long, or the vocabulary was full."""
        reasons = {}
        for event, (_detail, _absent_keys, _cause, reason) in self._decode_events(events):
            if reason is not None:
                reasons[event] = reason
        return reasons

    def _decode_events(self, events: Array) -> Iterable[tuple[int, DetailRow]]:
        """Return the event and the decoded row for each of these events that has a row in /details."""
        rows = np.searchsorted(self.events, events)
        padded_events = np.append(self.events, -1)  # an event after the last row is compared with the padding
        rows = rows[padded_events[rows] == events]
        return zip(self.events[rows].tolist(), self.decode_rows(rows), strict=True)


def find_origin_ns(kinds: Array, times_ns: Array) -> int:
    """Return the start of training [ns of a process's clock], given kind and time of all events in journal order.

    Until training has started, this is the first join of a learner, or else the first event, or else 0.
    """
    for kind in (Kind.ROUNDS_BEGAN, Kind.LEARNER_JOINED):
        matches = np.flatnonzero(kinds == kind)
        if len(matches):
            return int(times_ns[matches[0]])
    if len(times_ns):
        return int(times_ns[0])
    return 0
