"""The append-only journal of a run, and a reader that copes with any end of it.

See docs/design/protocol.md, "Log before effect".

A frame is 16 bytes of head (length of the payload, kind, three zero bytes, xxh3-64 of the payload seeded with length
and kind) and the payload in msgpack. The first frame of a file is its header.

Examples
--------
>>> import tempfile, pathlib
>>> from workbench.protocol.records import Kind, Record
>>> path = pathlib.Path(tempfile.mkdtemp()) / "journal"
>>> with JournalWriter(path, {"run_id": "r1"}) as journal:
...     end = journal.append([Record(Kind.SYNCER_STARTED, process=0, incarnation=0, seq=1, time_ns=0)])
>>> read_journal(path).records[0].seq
1
"""

from __future__ import annotations

import os
import re
import struct
from collections.abc import Iterator, Mapping, Sequence
from functools import cache
from pathlib import Path
from typing import Any, NamedTuple

import msgspec
import xxhash

from workbench.protocol.records import Record
from workbench.tape.errors import JournalDamaged, StorageFull, TapeError, first_line
from workbench.tape.run_folder import FileLock
from workbench.tape.store.batches import ColumnarRecords
from workbench.utils.files import sync_descriptor

# Kinds of frame: the journal's header, a batch of records, a batch of inputs.
HEADER = 1
RECORDS = 2
INPUTS = 3

HEAD = struct.Struct("<IB3sQ")
MAGIC = "workbench-journal"
FORMAT = 1
FRAME_BYTES_MAX = 1 << 30
HEADER_BYTES_MAX = 64 << 20
SCAN_BYTES = 64 << 20
HASHED_BYTES = 256 << 20
"""Bytes after a broken frame that are searched for a sound one, and bytes hashed for that."""

_KIND = re.compile(rb"(?=[\x02\x03]\0\0\0)")


class Input(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """One input of a machine at a time that the machine was given, kept so that it can run again on it.

    The tape does not look inside the encoded ``data``.
    """

    process: int
    incarnation: int
    time_ns: int
    data: bytes


class JournalContents(NamedTuple):
    """Result of `read_journal`: the journal's first frame, then records and inputs in journal order.

    ``positions`` holds for each input how many records stand before it. ``offset`` is the end of the last whole frame,
    where the next reading starts [bytes]; the ``dropped_bytes`` behind it are no whole frame.
    """

    header: dict[str, Any]
    records: list[Record]
    inputs: list[Input]
    positions: list[int]
    offset: int
    dropped_bytes: int


_records = msgspec.msgpack.Decoder(list[Record])
_inputs = msgspec.msgpack.Decoder(list[Input])
_header = msgspec.msgpack.Decoder(dict[str, Any])


def pack_frame(kind: int, payload: bytes) -> bytes:
    return HEAD.pack(len(payload), kind, b"\0\0\0", _checksum(kind, payload)) + payload


def _checksum(kind: int, payload: bytes | memoryview) -> int:
    return xxhash.xxh3_64_intdigest(payload, seed=len(payload) << 8 | kind)


def parse_frame(buffer: memoryview, at: int) -> tuple[int, memoryview, int] | None:
    """Return kind, payload and end of the frame at ``at``, or None if there is no whole, sound frame."""
    if at + HEAD.size > len(buffer):
        return None
    length, kind, _, checksum = HEAD.unpack_from(buffer, at)
    end = at + HEAD.size + length
    if length > FRAME_BYTES_MAX or end > len(buffer):
        return None
    payload = buffer[at + HEAD.size : end]
    if _checksum(kind, payload) != checksum:
        return None
    return kind, payload, end


def read_journal(path: str | Path, offset: int = 0, limit_bytes: int | None = None) -> JournalContents:
    """Read a journal from ``offset`` (0, or an earlier read's ``offset``) to its last whole frame.

    No length field is trusted for an allocation: a frame must end inside the file. ``limit_bytes`` ends the reading at
    the end of a frame, after at least one. Damage before the last frame is refused; a torn tail is none (`check_torn`).
    """
    path = Path(path)
    try:
        with path.open("rb") as file:
            size = file.seek(0, 2)
            header, first = _read_header(file, path, size)
            start = max(offset, first)
            if start > size:
                raise TapeError(f"{path} holds {size} bytes but is asked for what follows byte {start}; it was cut")
            return _read_frames(file, path, header, start, size, limit_bytes)
    except OSError as error:
        raise TapeError(f"{path} cannot be read as a journal: {error.strerror}") from error


def iter_record_frames(path: Path, offset: int = 0) -> Iterator[tuple[int, list[Record]]]:
    """Yield the end [bytes] and the records of each whole frame from ``offset`` on, with one frame in memory.

    Inputs are checked, but not decoded: their frames have no records. Damage is refused as in `read_journal`.
    """
    for end, kind, payload in _frames(path, offset):
        yield end, _decode(_records, payload, path) if kind == RECORDS else []


def iter_item_frames(path: Path, offset: int = 0) -> Iterator[tuple[int, list[Record] | list[Input]]]:
    """Yield the same as `record_frames`, with the inputs."""
    decoders = {RECORDS: _records, INPUTS: _inputs}
    for end, kind, payload in _frames(path, offset):
        yield end, _decode(decoders[kind], payload, path) if kind in decoders else []


def _frames(path: Path, offset: int) -> Iterator[tuple[int, int, memoryview]]:
    """Yield end [bytes], kind and payload of each whole frame from ``offset`` on."""
    try:
        with path.open("rb", buffering=1 << 18) as file:
            size = file.seek(0, 2)
            at = max(offset, _read_header(file, path, size)[1])
            if at > size:
                raise TapeError(f"{path} holds {size} bytes but is asked for what follows byte {at}; it was cut")
            file.seek(at)
            while at < size:
                head = file.read(HEAD.size)
                end = at + _needed(memoryview(head))
                is_inside = end <= min(size, at + HEAD.size + FRAME_BYTES_MAX)
                parsed = parse_frame(memoryview(head + file.read(end - at - HEAD.size)), 0) if is_inside else None
                if parsed is None:
                    check_tail_is_torn(file, path, at, size)
                    return
                at = end
                yield at, parsed[0], parsed[1]
    except OSError as error:
        raise TapeError(f"{path} cannot be read as a journal: {error.strerror}") from error


def find_header_end(path: Path) -> int:
    """Return where the first frame after the header begins [bytes]."""
    with path.open("rb") as file:
        return _read_header(file, path, file.seek(0, 2))[1]


def read_header(path: str | Path) -> dict[str, Any]:
    path = Path(path)
    try:
        with path.open("rb") as file:
            return _read_header(file, path, file.seek(0, 2))[0]
    except OSError as error:
        raise TapeError(f"{path} cannot be read as a journal: {error.strerror}") from error


def _read_header(file: Any, path: Path, size: int) -> tuple[dict[str, Any], int]:
    file.seek(0)
    parsed = None
    head = file.read(HEAD.size)
    if len(head) == HEAD.size:
        length = HEAD.unpack(head)[0]
        if length <= min(HEADER_BYTES_MAX, size - HEAD.size):
            parsed = parse_frame(memoryview(head + file.read(length)), 0)
    if parsed is None or parsed[0] != HEADER:
        raise TapeError(f"{path} is not a journal of this workbench, or its header is damaged")
    header = _decode(_header, parsed[1], path)
    if header.get("magic") != MAGIC:
        raise TapeError(f"{path} is not a journal of this workbench: its header lacks {MAGIC!r}")
    if header.get("format", 0) > FORMAT:
        raise TapeError(f"{path} has journal format {header['format']}, newer than {FORMAT}, the newest known here")
    return header, parsed[2]


def _read_frames(
    file: Any, path: Path, header: dict[str, Any], start: int, size: int, limit_bytes: int | None
) -> JournalContents:
    records: list[Record] = []
    inputs: list[Input] = []
    positions: list[int] = []
    available = size - start
    take = available if limit_bytes is None else min(available, limit_bytes)
    file.seek(start)
    buffer = memoryview(file.read(take))
    at = 0
    while True:
        parsed = parse_frame(buffer, at)
        if parsed is None and at == 0 and take < (need := _needed(buffer)) <= available:
            # a first frame larger than the limit: it is inside the file, so reading it is bounded
            buffer = memoryview(bytes(buffer) + file.read(need - take))
            take = need
            continue
        if parsed is None:
            break
        kind, payload, at = parsed
        if kind == RECORDS:
            records.extend(_decode(_records, payload, path))
        elif kind == INPUTS:
            batch = _decode(_inputs, payload, path)
            inputs.extend(batch)
            positions.extend([len(records)] * len(batch))
    # a frame that the limit cut is judged by the next reading, which begins with it
    dropped = size - start - at if take == available or at == 0 else 0
    if dropped:
        check_tail_is_torn(file, path, start + at, size)
    return JournalContents(header, records, inputs, positions, start + at, dropped)


def _needed(buffer: memoryview) -> int:
    """Return the bytes up to the end of the frame at the buffer's start, according to its head."""
    return HEAD.size + (HEAD.unpack_from(buffer, 0)[0] if len(buffer) >= HEAD.size else 0)


def check_tail_is_torn(file: Any, path: Path, at: int, size: int) -> None:
    """Accept a torn end of the file, and refuse other damage; at ``at`` there is no whole, sound frame.

    A write that a crash cut leaves a last frame that reaches past the end of the file, a last frame with a wrong
    checksum, or zeros. Anything else is damage: a whole frame with a wrong checksum and bytes after it, or a sound
    frame after an invalid head (searched for in the next 64 MiB).
    """
    file.seek(at)
    buffer = memoryview(file.read(min(size - at, SCAN_BYTES)))
    if len(buffer) < HEAD.size:
        return
    length = HEAD.unpack_from(buffer, 0)[0]
    end = at + HEAD.size + length
    behind = _sound_frame(buffer)
    if behind is None and (length > FRAME_BYTES_MAX or end >= size or not bytes(buffer).strip(b"\0")):
        return
    evidence = f"a sound frame stands at byte {at + behind}" if behind is not None else f"its frame ends at byte {end}"
    raise JournalDamaged(
        f"{path} is damaged at byte {at}: no sound frame there, but {evidence} and {size - at} bytes follow, so that "
        f"this is no write that a crash cut; put back a copy of the file, or keep what stands before the damage: "
        f"truncate -s {at} {path}"
    )


def _sound_frame(buffer: memoryview) -> int | None:
    """Return the offset of the first sound frame after the first byte, found with a bounded amount of work."""
    data = bytes(buffer)
    left = HASHED_BYTES
    starts = (match.start() - 4 for match in _KIND.finditer(data, 5))
    for start in starts:
        length = int.from_bytes(data[start : start + 4], "little")
        if start + HEAD.size + length > len(data) or length > left:
            continue
        left -= length
        if parse_frame(buffer, start) is not None:
            return start
    return None


def _decode(decoder: Any, payload: memoryview, path: Path) -> Any:
    try:
        return decoder.decode(payload)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise TapeError(f"{path} holds a sound frame with unknown contents: {first_line(error)}") from error


def group_by_frame_kind(items: Sequence[Record | Input]) -> list[tuple[int, list[Record | Input]]]:
    """Return runs of items of one kind in order, as (frame kind, items)."""
    runs: list[tuple[int, list[Record | Input]]] = []
    for item in items:
        kind = RECORDS if isinstance(item, Record) else INPUTS
        if not runs or runs[-1][0] != kind:
            runs.append((kind, []))
        runs[-1][1].append(item)
    return runs


__all__ = ["Input", "JournalContents", "JournalWriter", "read_header", "read_journal"]

PROCESSES_MAX = 4096 + 64
"""Most processes of a run (learners 4096); larger numbers in a record are refused before any allocation."""

# one C call that checks the range of every column of a record
_COLUMNS = struct.Struct("<hiiqqiiqqqqqqqdQqi")
_CAUSE = struct.Struct("<iq")
_TEXT = {str}


@cache
def _clock(length: int) -> struct.Struct:
    return struct.Struct(f"<{length}q")


class JournalWriter:
    """Writer of a run's journal; each `append` is one ``write``.

    Data of a completed `append` survive a SIGKILL. For a loss of power, ``fsync=True`` waits for the disk after every
    append. A new journal (mode 0600) begins with ``header``, the facts of the run. An existing one is continued behind
    its last whole frame; only ``run_id`` is compared. The search for that frame begins at ``sound_bytes``, the end of
    one that the caller has read.
    """

    def __init__(
        self, path: str | Path, header: Mapping[str, Any] | None = None, *, fsync: bool = False, sound_bytes: int = 0
    ) -> None:
        self.path = Path(path)
        self._fsync = fsync
        self._checked_bytes = sound_bytes
        self._has_failed = False
        self._fd = -1
        self._encoder = msgspec.msgpack.Encoder(enc_hook=_plain)
        self._lock = FileLock(self.path.with_name(self.path.name + ".lock"), f"the journal {self.path}")
        try:
            self._fd = os.open(self.path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
            self.dropped_bytes = 0
            if os.fstat(self._fd).st_size == 0:
                self._begin(dict(header or {}))
            else:
                self._continue(header or {}, sound_bytes)
        except BaseException:
            self.close()
            raise

    def _begin(self, header: dict[str, Any]) -> None:
        payload = self._encode({**header, "magic": MAGIC, "format": FORMAT})
        if len(payload) > HEADER_BYTES_MAX:
            raise TapeError(f"the journal's header has {len(payload)} bytes; allowed: up to {HEADER_BYTES_MAX}")
        self.offset = 0
        self._write(pack_frame(HEADER, payload))

    def _continue(self, header: Mapping[str, Any], sound_bytes: int) -> None:
        wanted = header.get("run_id")
        actual = read_header(self.path).get("run_id")
        self.offset = max(sound_bytes, find_header_end(self.path))
        for end, _ in iter_record_frames(self.path, self.offset):
            self.offset = end
        self.dropped_bytes = os.fstat(self._fd).st_size - self.offset
        if wanted is not None and wanted != actual:
            raise TapeError(f"{self.path} is the journal of run {actual!r}, not of {wanted!r}; take a new run folder")
        if self.dropped_bytes:
            self._set_aside()
            os.ftruncate(self._fd, self.offset)

    def _set_aside(self) -> None:
        """Keep a removed tail beside the journal, since in a damaged file it may be of use."""
        tail = self.path.with_name(f"{self.path.name}.cut-{self.offset}")
        fd = os.open(tail, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600)
        try:
            for start in range(self.offset, self.offset + self.dropped_bytes, 1 << 20):
                os.write(fd, os.pread(self._fd, 1 << 20, start))
        except OSError:
            pass  # a full disk must not stop the run
        finally:
            os.close(fd)

    def append(self, items: Sequence[Record | Input]) -> int:
        """Append records and inputs, all or none of them, in one write; return the journal's length [bytes].

        An item that the tape's columns cannot hold is refused before. On a full disk (`StorageFull`) the journal is cut
        back to its last whole frame, and is usable again, unless the disk has also lost earlier writes: then the next
        call that finds room raises `JournalDamaged`.
        """
        if not items:
            return self.offset
        for item in items:
            _check(item)
        parts = [pack_frame(kind, self._encode(run)) for kind, run in group_by_frame_kind(items)]
        if max(map(len, parts)) > FRAME_BYTES_MAX:
            raise TapeError(f"one append of {max(map(len, parts))} bytes; allowed: up to {FRAME_BYTES_MAX}, split it")
        return self._write(b"".join(parts))

    def append_bulk(self, bulk: ColumnarRecords) -> int:
        """Append many records as `append` does."""
        for record in bulk.others:
            _check(record)
        return self._write(b"".join(pack_frame(RECORDS, payload) for payload in bulk.payloads(self._encode)))

    def _encode(self, value: Any) -> bytes:
        try:
            return self._encoder.encode(value)
        except (TypeError, OverflowError, UnicodeEncodeError) as error:
            raise TapeError(f"the journal cannot hold this: {first_line(error)}") from error

    def _write(self, data: bytes) -> int:
        if self._fd < 0:
            raise TapeError(f"the journal {self.path} is closed")
        try:
            written = os.pwrite(self._fd, data, self.offset)
            reason = f"{written} of {len(data)} bytes written"
            if self._has_failed:
                sync_descriptor(self._fd)  # a cache accepts writes while the server is still full
        except OSError as error:
            written = 0
            reason = error.strerror or str(error)
        if written != len(data):
            self._has_failed = True
            os.ftruncate(self._fd, self.offset)
            raise StorageFull(
                f"no room for {len(data)} bytes in {self.path} ({reason}); it is whole up to byte {self.offset}, and "
                "read up to there; free space there before more is written"
            )
        if self._fsync:
            sync_descriptor(self._fd)
        self.offset += written
        if self._has_failed:
            self._read_back()
        return self.offset

    def _read_back(self) -> None:
        """Check the frames before a failed write, since NFS reports the loss of one write at a later one."""
        for end, _, _ in _frames(self.path, self._checked_bytes):
            self._checked_bytes = end
        self._has_failed = False

    def close(self) -> None:
        """Release file and lock; a second call does nothing."""
        if self._fd >= 0:
            os.close(self._fd)
            self._fd = -1
        self._lock.release()

    def __enter__(self) -> JournalWriter:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def _check(item: Record | Input) -> None:
    if isinstance(item, Input):
        if not (0 <= item.process < PROCESSES_MAX and isinstance(item.data, bytes)):
            raise TapeError(f"input of process {item.process}: expected 0 to {PROCESSES_MAX - 1} and bytes as data")
        return
    r = item
    try:
        _COLUMNS.pack(
            r.kind,
            r.process,
            r.incarnation,
            r.seq,
            r.time_ns,
            r.peer,
            r.fragment,
            r.round,
            r.version,
            r.base_version,
            r.step,
            r.global_step,
            r.steps,
            r.tokens,
            r.value,
            r.digest,
            r.setting,
            r.epoch,
        )
        if r.cause is not None:
            _CAUSE.pack(r.cause[0], r.cause[1])
        _clock(len(r.clock)).pack(*r.clock)
    except (struct.error, TypeError) as error:
        raise TapeError(f"{r} cannot be recorded: {error}") from error
    if not (isinstance(r.reason, str) and isinstance(r.detail, dict) and _TEXT.issuperset(map(type, r.detail))):
        raise TapeError(f"{r} cannot be recorded: reason must be text, detail a table with texts as keys")
    if not 0 <= r.process < PROCESSES_MAX or len(r.clock) > PROCESSES_MAX:
        raise TapeError(
            f"record of process {r.process} with {len(r.clock)} clock entries; allowed: up to {PROCESSES_MAX}"
        )


def _plain(value: Any) -> Any:
    """Return numpy scalars and arrays as plain numbers and lists; refuse other types."""
    if type(value).__module__ == "numpy" and hasattr(value, "tolist"):
        return value.tolist()
    raise TypeError(f"a {type(value).__name__} has no place in a journal; give numbers, text, lists or tables")
