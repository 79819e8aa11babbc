"""Columns of records: conversion to /events in batches, and many steps at once without records of their own."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, NamedTuple

import msgspec
import numpy as np

from workbench.protocol.details import Detail
from workbench.protocol.records import Kind, Record
from workbench.tape.schema import EVENTS, NO_WORD, WORD_LENGTH_MAX, WORDS_MAX
from workbench.tape.store.seq_index import SeqIndex
from workbench.utils.array_type import Array

COPIED_COLUMNS = tuple(
    variable.name for variable in EVENTS.variables if variable.name not in ("cause", "reason", "clock")
)
"""Columns of /events that hold the record's field of the same name unchanged."""
FRAME_BYTES = 2 << 20
"""Size at which encoded records fill a frame of the journal."""

# Bytes of msgpack. An integer from 0 to 127 is its own byte.
ARRAY_16 = b"\xdc"  # followed by the number of items, in two bytes
ARRAY_32 = b"\xdd"  # the same, in four bytes
_MAP_OF_FOUR = b"\x84"
_NONE = b"\xc0"
_EMPTY_TEXT = b"\xa0"
_MINUS_ONE = b"\xff"
_ZERO = b"\x00"
_PLUS_ONE = b"\x01"
_TYPE_BYTE_BY_DTYPE = {"int64": 0xD3, "uint32": 0xCE, "float64": 0xCB}


def join_msgpack_array(encoded_items: Iterable[bytes], count: int) -> bytes:
    """Return a msgpack array of items that are already encoded, ``count`` in all."""
    return ARRAY_32 + count.to_bytes(4, "big") + b"".join(encoded_items)


class EventColumns(NamedTuple):
    """Columns of /events for some records, whose causes have yet to be looked up."""

    columns: dict[str, Array]  # all but ``cause``
    caused: Array  # indices of the records that name a cause, (cause,)
    causes: Array  # process and seq of each cause, (cause, 2)


def convert_to_columns(records: Sequence[Record], width: int, words: StringTable) -> EventColumns:
    """Transpose records into the columns of /events.

    Parameters
    ----------
    records
        At least one record.
    width
        The least number of processes in the column of vector clocks, which is (event, process).
    words
        The vocabulary, to which new reasons are added.
    """
    rows = map(msgspec.structs.astuple, records)
    transposed = zip(*rows, strict=True)
    values_by_field = dict(zip(Record.__struct_fields__, transposed, strict=True))

    columns: dict[str, Array] = {}
    for name in COPIED_COLUMNS:
        columns[name] = np.array(values_by_field[name], EVENTS.variable(name).numpy)
    columns["reason"] = np.array(words.encode_texts(values_by_field["reason"]), np.int32)
    columns["clock"] = _stack_clocks(values_by_field["clock"], width)

    all_causes = values_by_field["cause"]  # process and sequence number of each record's causing record, or None
    caused = [index for index, cause in enumerate(all_causes) if cause is not None]
    causes = [all_causes[index] for index in caused]
    return EventColumns(
        columns=columns, caused=np.array(caused, np.int64), causes=np.array(causes, np.int64).reshape(-1, 2)
    )


def _stack_clocks(clocks: Sequence[tuple[int, ...]], width_min: int) -> Array:
    """Return vector clocks of any lengths as int64 (event, process), padded with -1."""
    lengths = np.fromiter(map(len, clocks), np.int64, len(clocks))
    width = max(width_min, int(lengths.max(initial=0)))
    stacked = np.full((len(clocks), width), -1, np.int64)

    for length in np.unique(lengths).tolist():
        rows = np.flatnonzero(lengths == length)
        shape = (len(rows), length)
        if len(rows) == len(clocks):  # the usual case, which needs no selection
            stacked[:, :length] = np.array(clocks, np.int64).reshape(shape)
        else:
            selected = [clocks[row] for row in rows.tolist()]
            stacked[rows, :length] = np.array(selected, np.int64).reshape(shape)
    return stacked


class StepColumns(NamedTuple):
    """Steps of learners as columns (step,) of their STEP_ENDED records.

    These are process, incarnation, seq, time_ns (the end of the step), step, tokens, value (the loss) and start_ns;
    ``clock`` holds the vector clocks, (step, process).
    """

    columns: dict[str, Array]
    clock: Array

    def __len__(self) -> int:
        return len(self.clock)

    def build_record(self, row: int) -> Record:
        """Return the STEP_ENDED record of one of the steps."""
        fields = {name: column.item(row) for name, column in self.columns.items()}
        detail: Detail = {
            "start_ns": fields.pop("start_ns"),
            "end_ns": fields["time_ns"],
            "injected_ns": 0,
            "waited_ns": 0,
        }
        clock = tuple(self.clock[row].tolist())
        return Record(kind=int(Kind.STEP_ENDED), clock=clock, steps=1, detail=detail, **fields)

    def encode_records(self) -> bytes:
        """Return the steps' records in msgpack, without building them. Each is an array of the fields of `Record`."""
        encode_key = msgspec.msgpack.encode
        columns = self.columns
        field_count = 22
        process_count = self.clock.shape[1]
        return _encode_rows(
            len(self),
            ARRAY_16 + field_count.to_bytes(2, "big") + bytes([Kind.STEP_ENDED]),
            columns["process"],
            columns["incarnation"],
            columns["seq"],
            columns["time_ns"],
            ARRAY_16 + process_count.to_bytes(2, "big"),
            self.clock.astype(np.uint32),
            _NONE + 5 * _MINUS_ONE,  # cause; peer, fragment, round, version, base_version
            columns["step"],
            _MINUS_ONE + _PLUS_ONE,  # global_step, steps
            columns["tokens"],
            columns["value"],
            _EMPTY_TEXT + _ZERO + _MINUS_ONE + _ZERO,  # reason, digest, setting, epoch
            _MAP_OF_FOUR + encode_key("start_ns"),  # the detail
            columns["start_ns"],
            encode_key("end_ns"),
            columns["time_ns"],
            encode_key("injected_ns") + _ZERO + encode_key("waited_ns") + _ZERO,
        )


def _encode_rows(row_count: int, *fields: bytes | Array) -> bytes:
    """Return rows of msgpack, one after the other, each made of the ``fields`` in order.

    A field of bytes is repeated in every row. An array, (row,) or (row, n), gives each row its own numbers.
    """
    blocks = []  # uint8 (row, byte) each
    for field in fields:
        if isinstance(field, bytes):
            constant = np.frombuffer(field, np.uint8)
            blocks.append(np.broadcast_to(constant, (row_count, len(field))))
            continue

        # A number is a type byte and its big-endian value. It keeps its dtype's size, so all rows are equally long.
        itemsize = field.dtype.itemsize
        big_endian = field.dtype.newbyteorder(">")
        numbers_per_row = field.size // row_count
        numbers = np.empty((row_count, numbers_per_row, 1 + itemsize), np.uint8)
        numbers[..., 0] = _TYPE_BYTE_BY_DTYPE[field.dtype.name]
        numbers[..., 1:] = field.astype(big_endian).view(np.uint8).reshape(row_count, -1, itemsize)
        blocks.append(numbers.reshape(row_count, -1))
    return np.concatenate(blocks, axis=1).tobytes()


class ColumnarRecords:
    """Records in journal order. Each of the ``parts`` is a single record, or a block of steps kept as columns."""

    def __init__(self, parts: Sequence[StepColumns | Record]) -> None:
        self.parts = parts
        self.single_records = [part for part in parts if isinstance(part, Record)]
        self._step_blocks = [part for part in parts if isinstance(part, StepColumns)]

        is_block = np.array([isinstance(part, StepColumns) for part in parts], bool)
        lengths = np.ones(len(parts), np.int64)
        lengths[is_block] = [len(block) for block in self._step_blocks]
        self._part_starts = np.cumsum(lengths) - lengths
        self._length = int(lengths.sum())
        self._is_in_block = np.repeat(is_block, lengths)  # (record,)

    def __len__(self) -> int:
        return self._length

    def __getitem__(self, index: int) -> Record:
        if not 0 <= index < len(self):
            raise IndexError(index)
        part_index = int(np.searchsorted(self._part_starts, index, side="right")) - 1
        part = self.parts[part_index]
        if isinstance(part, Record):
            return part
        return part.build_record(row=index - int(self._part_starts[part_index]))

    def concatenate_step_column(self, name: str) -> Array:
        """Return a column of all blocks of steps, (step,)."""
        if not self._step_blocks:
            return np.zeros(0, np.int64)
        return np.concatenate([block.columns[name] for block in self._step_blocks])

    def convert_to_columns(self, width: int, words: StringTable) -> EventColumns:
        """Return the columns of /events, with clocks of at least ``width`` processes. New reasons enter ``words``."""
        for block in self._step_blocks:
            width = max(width, block.clock.shape[1])
        if not self.single_records:
            return EventColumns(
                columns=self._build_step_events(width), caused=np.zeros(0, np.int64), causes=np.zeros((0, 2), np.int64)
            )

        singles = convert_to_columns(self.single_records, width, words)
        columns = self._build_step_events(width=singles.columns["clock"].shape[1])
        single_rows = np.flatnonzero(~self._is_in_block)
        for name, column in columns.items():
            column[single_rows] = singles.columns[name]
        return EventColumns(columns=columns, caused=single_rows[singles.caused], causes=singles.causes)

    def _build_step_events(self, width: int) -> dict[str, Array]:
        """Return columns of /events with a row for every record, of which only those of the blocks are filled in."""
        same_in_all_steps = {"kind": int(Kind.STEP_ENDED), "steps": 1}
        columns: dict[str, Array] = {}
        for name in (*COPIED_COLUMNS, "reason"):
            variable = EVENTS.variable(name)
            default = same_in_all_steps.get(name, variable.fill)
            columns[name] = np.full(len(self), default, variable.numpy)
        columns["clock"] = np.full((len(self), width), -1, np.int64)
        if not self._step_blocks:
            return columns

        for name in self._step_blocks[0].columns:
            if name in COPIED_COLUMNS:
                columns[name][self._is_in_block] = self.concatenate_step_column(name)
        clocks = np.concatenate([block.clock for block in self._step_blocks])
        columns["clock"][self._is_in_block, : clocks.shape[1]] = clocks
        return columns

    def encode_payloads(self, encode_record: Callable[[Any], bytes]) -> Iterator[bytes]:
        """Yield the records as payloads for the journal: msgpack arrays, each ended once it has `FRAME_BYTES`."""
        encoded_parts: list[bytes] = []
        record_count = 0
        nbytes = 0
        for part in self.parts:
            if isinstance(part, StepColumns):
                encoded_parts.append(part.encode_records())
                record_count += len(part)
            else:
                encoded_parts.append(encode_record(part))
                record_count += 1
            nbytes += len(encoded_parts[-1])

            if nbytes >= FRAME_BYTES:
                yield join_msgpack_array(encoded_parts, record_count)
                encoded_parts = []
                record_count = 0
                nbytes = 0
        if encoded_parts:
            yield join_msgpack_array(encoded_parts, record_count)


class StringTable:
    """The tape's vocabulary: texts and their codes. Code 0 is the empty text, and codes never change.

    The vocabulary is bounded. Long texts, and those that come when it is full, get `NO_WORD` and go to /details.
    """

    def __init__(self, words: Sequence[str] = ()) -> None:
        self.words = list(words)
        if not self.words:
            self.words.append("")
        self._codes = {word: code for code, word in enumerate(self.words)}

    def encode_texts(self, texts: Iterable[str]) -> list[int]:
        """Return the code of each text. A new one is added to the vocabulary, or gets `NO_WORD` if it cannot be."""
        get_code = self._codes.get
        codes = []
        for text in texts:
            code = get_code(text)
            if code is None:
                code = self._add_word(text)
            codes.append(code)
        return codes

    def _add_word(self, text: str) -> int:
        """Add a new text and return its code; `NO_WORD` if it is too long, or the vocabulary is full."""
        if len(self.words) >= WORDS_MAX or len(text) > WORD_LENGTH_MAX:
            return NO_WORD
        code = len(self.words)
        self._codes[text] = code
        self.words.append(text)
        return code


class RecordBatch(NamedTuple):
    """Records of one read of the journal, and their columns of /events."""

    records: Sequence[Record] | ColumnarRecords
    first_event: int  # row of the first record in /events
    columns: dict[str, Array]  # (event,) each, but ``clock`` is (event, process)
    caused: Array  # indices of the records that name a cause

    def find_incomplete_rows(self) -> list[int]:
        """Return the indices of the records whose reason is not in the vocabulary, or whose cause was not found.

        The cause is the earlier record that one names. In both cases /events alone cannot restore the record.
        """
        is_incomplete = self.columns["reason"] == NO_WORD
        is_incomplete[self.caused] |= self.columns["cause"][self.caused] < 0
        return np.flatnonzero(is_incomplete).tolist()

    def get_unstored_fields(self, index: int) -> tuple[tuple[int, int] | None, str | None]:
        """Return the cause and the reason of a record, each only if the columns cannot hold it, and otherwise None."""
        record = self.records[index]
        cause = None
        if record.cause is not None and self.columns["cause"][index] < 0:  # the causing record was not found
            cause = record.cause
        reason = None
        if self.columns["reason"][index] == NO_WORD:  # the text has no code in the vocabulary
            reason = record.reason
        return cause, reason


def build_record_batch(
    records: Sequence[Record] | ColumnarRecords, first_event: int, width: int, words: StringTable, seq_index: SeqIndex
) -> RecordBatch:
    """Convert records to columns of /events, and look up the event that caused each.

    Parameters
    ----------
    records
        The next records of the journal, at least one.
    first_event
        The row of /events that the first of them will get.
    width
        The number of processes known so far. The column ``clock`` is at least as wide.
    words
        The vocabulary, to which new reasons are added.
    seq_index
        The index of all earlier events, to which these are added.
    """
    if isinstance(records, ColumnarRecords):
        columns, caused, causes = records.convert_to_columns(width, words)
    else:
        columns, caused, causes = convert_to_columns(records, width, words)

    # Added before the search, because a cause may be in the same batch as its effect.
    seq_index.add(columns["process"].astype(np.int64), columns["seq"], first_event)
    columns["cause"] = np.full(len(records), -1, np.int64)
    if len(caused):
        columns["cause"][caused] = seq_index.find(
            processes=causes[:, 0], seqs=causes[:, 1], before=first_event + caused
        )
    return RecordBatch(records=records, first_event=first_event, columns=columns, caused=caused)
