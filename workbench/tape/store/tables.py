"""All tables of a tape in memory, filled from slices of the journal."""

from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from typing import Any

import msgspec
import numpy as np

from workbench.protocol.records import FIRST_LEARNER, Kind, Record, learner_of
from workbench.tape.journal.file import JournalContents
from workbench.tape.schema import GROUPS
from workbench.tape.store.arrays import StoreItem, TableBuffer
from workbench.tape.store.batches import ColumnarRecords, RecordBatch, StringTable, build_record_batch
from workbench.tape.store.incarnation_rows import IncarnationRows
from workbench.tape.store.round_rows import RoundRows
from workbench.tape.store.row_builders import (
    CHECKPOINT_KINDS,
    SETTING_KINDS,
    ExtraDetails,
    RecordHandler,
    add_checkpoint,
    add_eval,
    add_fold,
    add_setting,
    add_steps,
)
from workbench.tape.store.seq_index import SeqIndex, StoredSeqs

type ExtraDetailsByEvent = dict[int, ExtraDetails]
"""Remaining detail and absent keys, by index in the batch."""


class RecorderPlace(msgspec.Struct):
    """Facts with which a recorder continues a tape without reading its old rows."""

    settled: dict[str, int]  # `TableBuffer.settled` by table
    highest_seqs: dict[int, int]  # by process


class TapeTables:
    """The tables of one tape, which are empty or continue a stored tape.

    Parameters
    ----------
    words
        The vocabulary of the stored tape.
    arrays
        Its arrays by path, such as ``events/kind``.
    stored_seqs
        Reads process and seq of committed events, so that old ones can leave the index of causes. ``arrays`` needs it.
    place
        The result of `settle_rows` at the last commit. Without it, whole columns are read.
    """

    def __init__(
        self,
        words: list[str] | None = None,
        arrays: Mapping[str, Any] | None = None,
        stored_seqs: StoredSeqs | None = None,
        place: RecorderPlace | None = None,
    ) -> None:
        self.words = StringTable(words or ())
        self._seq_index = SeqIndex(stored_seqs)
        self.tables = {name: TableBuffer(group) for name, group in GROUPS.items()}
        if arrays is not None:
            self._load_arrays(arrays, place)

        self._rounds = RoundRows(self.tables["contributions"], self.tables["merges"])
        self._incarnations = IncarnationRows(self.tables["processes"], self.tables["incarnations"])
        for process, number in self._incarnations.list_incarnations():
            if number >= 0:
                self._rounds.incarnation_by_learner[learner_of(process)] = number
        self._handlers = self._build_handlers()

    def _build_handlers(self) -> dict[int, RecordHandler]:
        """Return the function that enters each kind of record into its table. Steps have none: they enter in bulk."""
        handlers = dict(self._rounds.handlers)
        handlers[Kind.UPDATE_FOLDED] = partial(add_fold, self.tables["folds"])
        handlers[Kind.EVALUATED] = partial(add_eval, self.tables["evals"])
        for checkpoint_kind in CHECKPOINT_KINDS:
            handlers[checkpoint_kind] = partial(add_checkpoint, self.tables["snapshots"])
        for setting_kind in SETTING_KINDS:
            handlers[setting_kind] = partial(add_setting, self.tables["settings"])
        return handlers

    def _load_arrays(self, arrays: Mapping[str, Any], place: RecorderPlace | None) -> None:
        """Load the rows of a stored tape that may still change, and the index of its latest events."""
        settled_by_table: dict[str, int] = {}
        highest_seqs = None
        if place is not None:
            settled_by_table = place.settled
            highest_seqs = place.highest_seqs

        for name, table in self.tables.items():
            table_arrays = {column: arrays[f"{table.group.where}/{column}"] for column in table.columns}
            table.load(table_arrays, settled=settled_by_table.get(name, 0))
        self._seq_index.load(self.events, highest_seqs)

    @property
    def events(self) -> int:
        """Length of /events."""
        return self.tables["events"].rows

    @property
    def rows(self) -> dict[str, int]:
        """Length of each table."""
        return {name: table.rows for name, table in self.tables.items()}

    def encode_metadata(self) -> Iterator[StoreItem]:
        """Yield the arrays' metadata that have changed since the last commit."""
        for table in self.tables.values():
            yield from table.encode_metadata(self.words.words)

    def encode_chunks(self) -> Iterator[StoreItem]:
        """Yield the chunks that have changed since the last commit."""
        for table in self.tables.values():
            yield from table.encode_chunks()

    def mark_committed(self) -> None:
        """Note that everything is stored, and free the memory of old rows."""
        for table in self.tables.values():
            table.mark_committed()
        self._seq_index.forget_old(self.events)

    def settle_rows(self) -> RecorderPlace:
        """Mark the rows that can no longer change, and return what a later recorder needs to continue from here."""
        self._rounds.settle()
        settled = {name: self.tables[name].settled for name in ("contributions", "merges")}
        highest_seqs = dict(sorted(self._seq_index.highest_seqs.items()))
        return RecorderPlace(settled=settled, highest_seqs=highest_seqs)

    def add_contents(self, contents: JournalContents) -> None:
        """Add the records and inputs of the journal's next slice."""
        first_event = self.events
        self.add_records(contents.records)
        self._add_inputs(contents, first_event)

    def add_records(self, records: Sequence[Record] | ColumnarRecords) -> None:
        """Add the next records to /events and to the tables of their kinds, and whatever remains to /details."""
        if not records:
            return
        events = self.tables["events"]
        batch = build_record_batch(
            records, first_event=events.rows, width=events.width, words=self.words, seq_index=self._seq_index
        )

        process_count = self._incarnations.add_processes(batch)
        learner_count = max(0, process_count - FIRST_LEARNER)
        self.tables["merges"].widen(learner_count)
        events.widen(process_count)
        events.append(batch.columns, count=len(records))

        self._incarnations.add_incarnations(batch)
        extras = self._add_to_kind_tables(batch)
        self._add_details(batch, extras)

    def _add_to_kind_tables(self, batch: RecordBatch) -> ExtraDetailsByEvent:
        """Add each record to the table of its kind. Return what /details must hold, by index in the batch."""
        step_leftovers = add_steps(self.tables["steps"], batch)
        extras: ExtraDetailsByEvent = {index: (leftover, []) for index, leftover in step_leftovers.items()}

        reason_codes = batch.columns["reason"]
        other_indices = np.flatnonzero(batch.columns["kind"] != Kind.STEP_ENDED)
        for index in other_indices.tolist():
            record = batch.records[index]
            handler = self._handlers.get(record.kind)
            extra: ExtraDetails | None = None
            if handler is not None:
                extra = handler(record, batch.first_event + index, int(reason_codes[index]))
            if extra is None:  # the whole detail is kept
                extra = (record.detail, [])

            leftover, absent_keys = extra  # values without a column; keys that a reader would wrongly add
            if leftover or absent_keys:
                extras[index] = extra
        return extras

    def _add_details(self, batch: RecordBatch, extras: ExtraDetailsByEvent) -> None:
        """Append a row to /details for each record that a reader could not rebuild from the other tables alone."""
        indices = sorted(extras.keys() | set(batch.find_incomplete_rows()))
        no_extra: ExtraDetails = ({}, [])
        blobs = []
        for index in indices:
            # Values without a column, and keys that a reader would wrongly add from the columns.
            leftover, absent_keys = extras.get(index, no_extra)
            cause, reason = batch.get_unstored_fields(index)
            blobs.append(msgspec.msgpack.encode([leftover, absent_keys, cause, reason]))

        columns = {"event": batch.first_event + np.array(indices, np.int64)}
        _append_blobs(self.tables["details"], self.tables["detail_bytes"], columns, blobs)

    def _add_inputs(self, contents: JournalContents, first_event: int) -> None:
        """Append the state machines' inputs in a slice of the journal, whose records begin at ``first_event``."""
        inputs = contents.inputs
        columns = {
            "process": [item.process for item in inputs],
            "incarnation": [item.incarnation for item in inputs],
            "time_ns": [item.time_ns for item in inputs],
            "event": [first_event + position for position in contents.positions],  # number of events before each input
        }
        blobs = [item.data for item in inputs]
        _append_blobs(self.tables["inputs"], self.tables["input_bytes"], columns, blobs)


def _append_blobs(table: TableBuffer, byte_table: TableBuffer, columns: Mapping[str, Any], blobs: list[bytes]) -> None:
    """Append byte strings to ``byte_table``, and rows to ``table`` with their offsets, lengths and ``columns``."""
    if not blobs:
        return
    lengths = np.array([len(blob) for blob in blobs], np.int64)
    offsets = byte_table.rows + np.cumsum(lengths) - lengths
    table.append({**columns, "offset": offsets, "bytes": lengths}, count=len(blobs))

    data = np.frombuffer(b"".join(blobs), np.uint8)
    byte_table.append({"data": data}, count=len(data))
