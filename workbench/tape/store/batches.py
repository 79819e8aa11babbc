"""Columns of records: conversion to /events in batches, and many steps at once without records of their own."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, NamedTuple

import msgspec
import numpy as np

from workbench.protocol.details import Detail
from workbench.protocol.records import Kind, Record
from workbench.tape.schema import EVENTS, NO_WORD, WORD_LENGTH_MAX, WORDS_MAX
from workbench.tape.store.seq_index import SeqIndex

Array = np.ndarray[Any, Any]
COPIED_COLUMNS = tuple(v.name for v in EVENTS.variables if v.name not in ("cause", "reason", "clock"))
FRAME_BYTES = 2 << 20
"""Size from which on encoded records make a frame of their own."""


class EventColumns(NamedTuple):
    """Columns of /events, with the causes separately: indices of events with one, and (process, seq) of each."""

    columns: dict[str, Array]
    caused: Array
    causes: Array


def convert_to_columns(records: Sequence[Record], width: int, words: StringTable) -> EventColumns:
    """Return the columns of records; the clock's has at least ``width`` processes."""
    fields = Record.__struct_fields__
    by_field = dict(zip(fields, zip(*map(msgspec.structs.astuple, records), strict=True), strict=True))
    columns = {name: np.array(by_field[name], EVENTS.variable(name).numpy) for name in COPIED_COLUMNS}
    columns["reason"] = np.array(words.codes(by_field["reason"]), np.int32)
    columns["clock"] = _clocks(by_field["clock"], width)
    causes = by_field["cause"]
    caused = np.array([i for i, cause in enumerate(causes) if cause is not None], np.int64)
    pairs = np.array([cause for cause in causes if cause is not None], np.int64).reshape(-1, 2)
    return EventColumns(columns, caused, pairs)


def _clocks(clocks: Sequence[tuple[int, ...]], width: int) -> Array:
    lengths = np.fromiter(map(len, clocks), np.int64, len(clocks))
    longest = int(lengths.max(initial=0))
    result = np.full((len(clocks), max(width, longest)), -1, np.int64)
    for length in np.unique(lengths).tolist():
        rows = np.flatnonzero(lengths == length)
        if len(rows) == len(clocks):
            result[:, :length] = np.array(clocks, np.int64).reshape(len(clocks), length)
        else:
            result[rows, :length] = np.array([clocks[i] for i in rows.tolist()], np.int64).reshape(len(rows), length)
    return result


class StepColumns(NamedTuple):
    """Steps of learners as columns (step,) of their STEP_ENDED records.

    These are process, incarnation, seq, time_ns (the end of the step), step, tokens, value and start_ns; ``clock`` is
    (step, process).
    """

    columns: dict[str, Array]
    clock: Array

    def __len__(self) -> int:
        return len(self.clock)

    def records(self) -> Iterator[Record]:
        names = list(self.columns)
        for clock, *values in zip(self.clock.tolist(), *(self.columns[name].tolist() for name in names), strict=True):
            fields = dict(zip(names, values, strict=True))
            detail: Detail = {
                "start_ns": fields.pop("start_ns"),
                "end_ns": fields["time_ns"],
                "injected_ns": 0,
                "waited_ns": 0,
            }
            yield Record(int(Kind.STEP_ENDED), **fields, clock=tuple(clock), steps=1, detail=detail)

    def encoded(self) -> bytes:
        """Return the records in msgpack, each an array of the 22 fields of `Record`."""
        columns = self.columns
        minus_one = b"\xff"
        processes = self.clock.shape[1].to_bytes(2, "big")
        return _side_by_side(
            len(self),
            b"\xdc\x00\x16" + bytes([Kind.STEP_ENDED]),
            columns["process"],
            columns["incarnation"],
            columns["seq"],
            columns["time_ns"],
            b"\xdc" + processes,  # the clock is an array
            self.clock.astype(np.uint32),
            b"\xc0" + 5 * minus_one,  # cause; peer, fragment, round, version, base_version
            columns["step"],
            minus_one + b"\x01",  # global_step, steps
            columns["tokens"],
            columns["value"],
            b"\xa0\x00" + minus_one + b"\x00",  # reason, digest, setting, epoch
            b"\x84\xa8start_ns",  # the detail is a map of four keys
            columns["start_ns"],
            b"\xa6end_ns",
            columns["time_ns"],
            b"\xabinjected_ns\x00\xa9waited_ns\x00",
        )


_MARKS = {"int64": 0xD3, "uint32": 0xCE, "float64": 0xCB}


def _side_by_side(rows: int, *pieces: bytes | Array) -> bytes:
    """Return rows of bytes that are the same in each, and of numbers in msgpack, whose width is that of their type."""
    parts = []
    for piece in pieces:
        if isinstance(piece, bytes):
            parts.append(np.broadcast_to(np.frombuffer(piece, np.uint8), (rows, len(piece))))
            continue
        size = piece.dtype.itemsize
        numbers = np.empty((rows, piece.size // rows, 1 + size), np.uint8)
        numbers[..., 0] = _MARKS[piece.dtype.name]
        numbers[..., 1:] = piece.astype(piece.dtype.newbyteorder(">")).view(np.uint8).reshape(rows, -1, size)
        parts.append(numbers.reshape(rows, -1))
    return np.concatenate(parts, axis=1).tobytes()


class ColumnarRecords:
    """Records in journal order, most of them steps that are kept as columns."""

    def __init__(self, parts: Sequence[StepColumns | Record]) -> None:
        self.parts = parts
        lengths = np.array([len(part) if isinstance(part, StepColumns) else 1 for part in parts], np.int64)
        self._firsts = np.cumsum(lengths) - lengths
        self._length = int(lengths.sum())
        self.others = [part for part in parts if isinstance(part, Record)]
        self._steps = [part for part in parts if isinstance(part, StepColumns)]
        self._is_step = np.repeat([isinstance(part, StepColumns) for part in parts], lengths)

    def __len__(self) -> int:
        return self._length

    def __getitem__(self, index: int) -> Record:
        if not 0 <= index < len(self):
            raise IndexError(index)
        place = int(np.searchsorted(self._firsts, index, "right")) - 1
        part = self.parts[place]
        at = index - int(self._firsts[place])
        if isinstance(part, Record):
            return part
        row = {name: column[at : at + 1] for name, column in part.columns.items()}
        return next(StepColumns(row, part.clock[at : at + 1]).records())

    def step_column(self, name: str) -> Array:
        return np.concatenate([np.zeros(0, np.int64), *(part.columns[name] for part in self._steps)])

    def columns(self, width: int, words: StringTable) -> EventColumns:
        """Return what `columns_of` does for the same records."""
        widths = [width, *(part.clock.shape[1] for part in self._steps)]
        others = convert_to_columns(self.others, max(widths), words) if self.others else None
        step = self._is_step
        rest = ~self._is_step
        arrays = {}
        fixed = {"kind": int(Kind.STEP_ENDED), "steps": 1}
        for name in (*COPIED_COLUMNS, "reason"):
            variable = EVENTS.variable(name)
            column = arrays[name] = np.full(len(self), fixed.get(name, variable.fill), variable.numpy)
            if self._steps and name in self._steps[0].columns:
                column[step] = np.concatenate([part.columns[name] for part in self._steps])
            if others:
                column[rest] = others.columns[name]
        clock = np.full((len(self), others.columns["clock"].shape[1] if others else max(widths)), -1, np.int64)
        if self._steps:
            clock[step, : self._steps[0].clock.shape[1]] = np.concatenate([part.clock for part in self._steps])
        if others:
            clock[rest] = others.columns["clock"]
        none = np.zeros(0, np.int64)
        at = np.flatnonzero(rest)[others.caused] if others else none
        return EventColumns({**arrays, "clock": clock}, at, others.causes if others else none.reshape(0, 2))

    def payloads(self, encode: Callable[[Any], bytes]) -> Iterator[bytes]:
        parts = list[bytes]()
        count = 0
        size = 0
        for part in self.parts:
            parts.append(part.encoded() if isinstance(part, StepColumns) else encode(part))
            count += len(part) if isinstance(part, StepColumns) else 1
            size += len(parts[-1])
            if size >= FRAME_BYTES:
                yield b"\xdd" + count.to_bytes(4, "big") + b"".join(parts)
                parts = []
                count = 0
                size = 0
        if parts:
            yield b"\xdd" + count.to_bytes(4, "big") + b"".join(parts)


class StringTable:
    """Texts and their codes; code 0 is the empty text, codes never change.

    The vocabulary is bounded: long texts, and those that come when it is full, get ``NO_WORD`` and are stored
    elsewhere.
    """

    def __init__(self, words: Sequence[str] = ()) -> None:
        self.words = list(words) or [""]
        self._codes = {word: code for code, word in enumerate(self.words)}

    def code(self, text: str) -> int:
        """Return the code of a text, adding it to the vocabulary if possible."""
        code = self._codes.get(text)
        if code is not None:
            return code
        if len(self.words) >= WORDS_MAX or len(text) > WORD_LENGTH_MAX:
            return NO_WORD
        self._codes[text] = len(self.words)
        self.words.append(text)
        return len(self.words) - 1

    def codes(self, texts: Iterable[str]) -> list[int]:
        get = self._codes.get
        return [code if (code := get(text)) is not None else self.code(text) for text in texts]


class RecordBatch(NamedTuple):
    """Records of one read of the journal, the first of which is event ``first``, and their columns of /events.

    The column ``clock`` is (event, process). ``caused`` holds the indices of the records that name a cause.
    """

    records: Sequence[Record] | ColumnarRecords
    first: int
    columns: dict[str, np.ndarray[Any, Any]]
    caused: np.ndarray[Any, Any]

    def leftover(self, index: int) -> tuple[Any, Any]:
        """Return cause and reason of a record if the columns cannot hold them, else None and None."""
        record = self.records[index]
        cause = record.cause if record.cause is not None and self.columns["cause"][index] < 0 else None
        reason = record.reason if self.columns["reason"][index] == NO_WORD else None
        return cause, reason

    def has_leftover(self) -> list[int]:
        """Return the indices of records for which `leftover` is not empty."""
        lost = self.columns["reason"] == NO_WORD
        lost[self.caused] |= self.columns["cause"][self.caused] < 0
        return np.flatnonzero(lost).tolist()


def build_record_batch(
    records: Sequence[Record] | ColumnarRecords, first: int, width: int, words: StringTable, seqs: SeqIndex
) -> RecordBatch:
    """Return the columns of records, which become the events from ``first`` on.

    The clock column is at least as wide as the ``width`` processes known so far. ``words`` and ``seqs`` are extended.
    """
    converted = (
        records.columns(width, words)
        if isinstance(records, ColumnarRecords)
        else convert_to_columns(records, width, words)
    )
    columns, caused, causes = converted
    seqs.add(columns["process"].astype(np.int64), columns["seq"], first)
    columns["cause"] = np.full(len(records), -1, np.int64)
    if len(caused):
        columns["cause"][caused] = seqs.find(causes[:, 0], causes[:, 1], first + caused)
    return RecordBatch(records, first, columns, caused)
