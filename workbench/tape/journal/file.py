"""The append-only journal of a run: its writer, and readers that tolerate a last write that a crash cut short.

See docs/design/protocol.md, "Log before effect".

The file is a sequence of frames (`workbench.tape.journal.frames`). The first is its header.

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

import os
import struct
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import cache
from pathlib import Path
from typing import Any, BinaryIO, NamedTuple

import msgspec

from workbench.protocol.records import Record
from workbench.tape.errors import StorageFull, TapeError, first_line
from workbench.tape.journal.frames import (
    FRAME_BYTES_MAX,
    HEAD,
    HEADER,
    INPUTS,
    RECORDS,
    check_tail_is_torn,
    pack_frame,
    parse_frame,
    peek_payload_bytes,
    read_frame,
)
from workbench.tape.run_folder import FileLock
from workbench.tape.store.batches import ColumnarRecords
from workbench.utils.files import replacing, sync_descriptor
from workbench.utils.stored_versions import check_known

__all__ = ["Input", "JournalContents", "JournalWriter", "read_header", "read_journal"]

MAGIC = "workbench-journal"
FORMAT = 1
HEADER_BYTES_MAX = 64 << 20
READ_BUFFER_BYTES = 256 << 10
COPY_BLOCK_BYTES = 1 << 20
PROCESSES_MAX = 4096 + 64
"""Most processes of a run (learners 4096); larger numbers in a record are refused before any allocation."""


class Input(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """One input of a state machine, with the time that came with it, kept so that the machine can be run again.

    The tape does not look inside the encoded ``data``.
    """

    process: int
    incarnation: int
    time_ns: int
    data: bytes


class JournalContents(NamedTuple):
    """Result of `read_journal`: records and inputs in journal order."""

    records: list[Record]
    inputs: list[Input]
    positions: list[int]  # for each input, how many of the records precede it
    offset: int  # end of the last whole frame, where the next read starts [bytes]
    dropped_bytes: int  # length of the incomplete last write (the torn tail) after that; reading removes nothing


class _Signature(msgspec.Struct):
    """The fields of a header that identify a journal. Its decoder skips the manifests, which can be megabytes long."""

    magic: Any = None
    format: Any = None


_SIGNATURE_DECODER = msgspec.msgpack.Decoder(_Signature)
_RECORDS_DECODER = msgspec.msgpack.Decoder(list[Record])
_INPUTS_DECODER = msgspec.msgpack.Decoder(list[Input])
_HEADER_DECODER = msgspec.msgpack.Decoder(dict[str, msgspec.Raw])
_ENTRY_DECODER = msgspec.msgpack.Decoder()


def read_journal(path: str | Path, offset: int = 0, limit_bytes: int | None = None) -> JournalContents:
    """Read a journal up to its last whole frame.

    No length field is trusted for an allocation: a frame must end inside the file.

    Parameters
    ----------
    path
        The journal's file.
    offset
        The byte at which to start: 0, or the ``offset`` of an earlier result.
    limit_bytes
        Read only the frames within so many bytes, but at least one.

    Raises
    ------
    TapeError
        If the file is no journal, or is damaged. A last write that a crash cut short is not damage.
    """
    path = Path(path)
    with _translate_read_errors(path), path.open("rb") as file:
        file_bytes = file.seek(0, os.SEEK_END)
        _payload, header_end = _read_header_frame(file, path, file_bytes)
        start = max(offset, header_end)
        _check_not_truncated(path, start, file_bytes)

        available_bytes = file_bytes - start
        file.seek(start)
        block, requested_bytes = _read_block(file, available_bytes, limit_bytes)
        contents = _decode_block(block, start, path)

        # A frame that the limit has cut is judged by the next read, which begins with it.
        stopped_at_limit = requested_bytes < available_bytes and contents.offset > start
        if stopped_at_limit or contents.offset == file_bytes:
            return contents
        check_tail_is_torn(file, path, contents.offset, file_bytes)
        return contents._replace(dropped_bytes=file_bytes - contents.offset)


def _read_block(file: BinaryIO, available_bytes: int, limit_bytes: int | None) -> tuple[memoryview, int]:
    """Read the available bytes up to a limit, or beyond it to complete the first frame.

    Also return how many bytes were requested. Fewer arrive if the writer has just truncated the file.
    """
    requested_bytes = available_bytes
    if limit_bytes is not None:
        requested_bytes = min(available_bytes, limit_bytes)
    block = file.read(requested_bytes)

    # A tiny limit needs two more reads: one for the rest of the head, and one for the payload.
    while True:
        first_frame_bytes = HEAD.size + peek_payload_bytes(block)
        if not requested_bytes < first_frame_bytes <= available_bytes:
            return memoryview(block), requested_bytes
        block += file.read(first_frame_bytes - requested_bytes)
        requested_bytes = first_frame_bytes


def _decode_block(block: memoryview, start: int, path: Path) -> JournalContents:
    """Decode a block that was read from byte ``start`` of a journal, up to its first incomplete or corrupt frame."""
    records: list[Record] = []
    inputs: list[Input] = []
    positions: list[int] = []
    parsed_bytes = 0
    while True:
        frame = parse_frame(block, parsed_bytes)
        if frame is None:
            break
        kind, payload, parsed_bytes = frame
        if kind == RECORDS:
            records.extend(_decode_payload(_RECORDS_DECODER, payload, path))
        elif kind == INPUTS:
            new_inputs = _decode_payload(_INPUTS_DECODER, payload, path)
            inputs.extend(new_inputs)
            positions.extend([len(records)] * len(new_inputs))  # how many of the block's records precede each input

    offset = start + parsed_bytes
    return JournalContents(records=records, inputs=inputs, positions=positions, offset=offset, dropped_bytes=0)


def iter_record_frames(path: Path, offset: int = 0) -> Iterator[tuple[int, list[Record]]]:
    """Yield the end [bytes] and the records of each whole frame from ``offset`` on, with one frame in memory.

    A frame of state machines' inputs is checked, but yields an empty list. Damage is refused as in `read_journal`.
    """
    for end, kind, payload in _iter_frames(path, offset):
        if kind == RECORDS:
            yield end, _decode_payload(_RECORDS_DECODER, payload, path)
        else:
            yield end, []


def iter_item_frames(path: Path, offset: int = 0) -> Iterator[tuple[int, list[Record] | list[Input]]]:
    """Yield the end [bytes] and the records or inputs of each whole frame from ``offset`` on."""
    for end, kind, payload in _iter_frames(path, offset):
        if kind == RECORDS:
            yield end, _decode_payload(_RECORDS_DECODER, payload, path)
        elif kind == INPUTS:
            yield end, _decode_payload(_INPUTS_DECODER, payload, path)
        else:
            yield end, []


def _iter_frames(path: Path, offset: int) -> Iterator[tuple[int, int, memoryview]]:
    """Yield end [bytes], kind and payload of each whole frame from ``offset`` on, except for the header."""
    with _translate_read_errors(path), path.open("rb", buffering=READ_BUFFER_BYTES) as file:
        file_bytes = file.seek(0, os.SEEK_END)
        payload, header_end = _read_header_frame(file, path, file_bytes)
        del payload  # its manifest can be megabytes long
        offset = max(offset, header_end)
        _check_not_truncated(path, offset, file_bytes)

        file.seek(offset)
        while offset < file_bytes:
            frame = read_frame(file, file_bytes - offset, FRAME_BYTES_MAX)
            if frame is None:
                check_tail_is_torn(file, path, offset, file_bytes)
                return
            kind, payload, frame_bytes = frame
            offset += frame_bytes
            yield offset, kind, payload


def find_header_end(path: Path) -> int:
    """Return where the first frame after the header begins [bytes]."""
    with path.open("rb") as file:
        file_bytes = file.seek(0, os.SEEK_END)
        _payload, header_end = _read_header_frame(file, path, file_bytes)
    return header_end


def read_header(path: str | Path, *, with_data_manifest: bool = True) -> dict[str, Any]:
    """Return the facts of the run with which a journal begins, such as ``run_id`` and ``config``.

    Its ``data_manifest`` has a row for each file of the corpus, so it may take far longer to decode than the rest.
    """
    path = Path(path)
    with _translate_read_errors(path), path.open("rb") as file:
        file_bytes = file.seek(0, os.SEEK_END)
        payload, _header_end = _read_header_frame(file, path, file_bytes)
    entries: dict[str, msgspec.Raw] = _decode_payload(_HEADER_DECODER, payload, path)
    if not with_data_manifest:
        entries.pop("data_manifest", None)
    return {key: _decode_payload(_ENTRY_DECODER, memoryview(entry), path) for key, entry in entries.items()}


def _read_header_frame(file: BinaryIO, path: Path, file_bytes: int) -> tuple[memoryview, int]:
    """Return a journal's encoded header and its end [bytes]. Refuse other files, and journals of a newer format."""
    refusal = f"{path} is not a journal of this workbench"
    file.seek(0)
    frame = read_frame(file, file_bytes, HEADER_BYTES_MAX)
    if frame is None:
        raise TapeError(f"{refusal}, or its header is damaged")
    kind, payload, header_end = frame
    if kind != HEADER:
        raise TapeError(f"{refusal}, or its header is damaged")

    signature = _decode_payload(_SIGNATURE_DECODER, payload, path)
    if signature.magic != MAGIC:
        raise TapeError(f"{refusal}: its header lacks {MAGIC!r}")
    check_known(path, "journal format", signature.format, FORMAT)
    return payload, header_end


def _check_not_truncated(path: Path, offset: int, file_bytes: int) -> None:
    if offset > file_bytes:
        raise TapeError(f"{path} holds {file_bytes} bytes but is asked for what follows byte {offset}; it was cut")


@contextmanager
def _translate_read_errors(path: Path) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise TapeError(f"{path} cannot be read as a journal: {error.strerror}") from error


def _decode_payload(decoder: Any, payload: memoryview, path: Path) -> Any:
    try:
        return decoder.decode(payload)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise TapeError(f"{path} holds a sound frame with unknown contents: {first_line(error)}") from error


class JournalWriter:
    """The single writer of a run's journal. Each `append` is one ``write``, whose data then survive a SIGKILL.

    Parameters
    ----------
    path
        The journal's file. A new one gets mode 0600, and an existing one is continued after its last whole frame.
    header
        The facts of the run, with which a new journal begins. For an existing one, only ``run_id`` is compared.
    fsync
        Whether to wait for the disk after every append, so that the data also survive a loss of power.
    sound_bytes
        The end of a frame up to which the caller has read the journal. The search for the last frame begins there.
    """

    def __init__(
        self, path: str | Path, header: Mapping[str, Any] | None = None, *, fsync: bool = False, sound_bytes: int = 0
    ) -> None:
        if header is None:
            header = {}
        self.path = Path(path)
        self.offset = 0
        """End of the last whole frame [bytes]."""
        self.dropped_bytes = 0
        """Length of the torn tail that was removed when the journal was opened."""
        self._fsync = fsync
        self._checked_bytes = sound_bytes
        self._has_failed_write = False
        self._fd: int | None = None
        self._encoder = msgspec.msgpack.Encoder(enc_hook=_convert_numpy_value)

        lock_path = self.path.with_name(self.path.name + ".lock")
        self._lock = FileLock(lock_path, f"the journal {self.path}")
        try:
            if self.path.exists() and self.path.stat().st_size:
                self._fd = os.open(self.path, os.O_RDWR | os.O_CLOEXEC)
                self._continue_existing(self._fd, header.get("run_id"), sound_bytes)
            else:
                self._create(header)
        except BaseException:
            self.close()
            raise

    def _create(self, header: Mapping[str, Any]) -> None:
        """Write the header to a draft and rename that, because readers open a journal as soon as it exists."""
        payload = self._encode({**header, "magic": MAGIC, "format": FORMAT})
        if len(payload) > HEADER_BYTES_MAX:
            raise TapeError(f"the journal's header has {len(payload)} bytes; allowed: up to {HEADER_BYTES_MAX}")

        with replacing(self.path) as draft:
            self._fd = os.open(draft, os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
            self._write_frames(pack_frame(HEADER, payload))

    def _continue_existing(self, fd: int, run_id: str | None, sound_bytes: int) -> None:
        """Find the last whole frame from ``sound_bytes`` on, and cut off what follows. Refuse another run's journal.

        ``sound_bytes`` is 0, or the end of a frame up to which the caller has already read the journal.
        """
        stored_run_id = read_header(self.path, with_data_manifest=False).get("run_id")
        self.offset = max(sound_bytes, find_header_end(self.path))
        for end, _records in iter_record_frames(self.path, self.offset):
            self.offset = end
        self.dropped_bytes = os.fstat(fd).st_size - self.offset

        if run_id is not None and run_id != stored_run_id:
            raise TapeError(
                f"{self.path} is the journal of run {stored_run_id!r}, not of {run_id!r}; take a new run folder"
            )
        if self.dropped_bytes:
            self._save_torn_tail(fd)
            os.ftruncate(fd, self.offset)

    def _save_torn_tail(self, journal_fd: int) -> None:
        """Copy the bytes after the last whole frame to a file beside the journal, since they may help after damage."""
        tail_path = self.path.with_name(f"{self.path.name}.cut-{self.offset}")
        tail_fd = os.open(tail_path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600)
        try:
            for start in range(self.offset, self.offset + self.dropped_bytes, COPY_BLOCK_BYTES):
                os.write(tail_fd, os.pread(journal_fd, COPY_BLOCK_BYTES, start))
        except OSError:
            pass  # a full disk must not stop the run
        finally:
            os.close(tail_fd)

    def append(self, items: Sequence[Record | Input]) -> int:
        """Append records and state machines' inputs in one write. Return the journal's length [bytes].

        Raises
        ------
        TapeError
            If the tape's columns cannot hold an item. Nothing is written then.
        StorageFull
            If the write fails. The journal is cut back to its last whole frame, and can be appended to again.
        JournalDamaged
            At the first call that finds room again, if the disk has also lost earlier writes.
        """
        if not items:
            return self.offset
        for item in items:
            if isinstance(item, Input):
                _check_input(item)
            else:
                _check_record(item)

        frames = [pack_frame(kind, self._encode(group)) for kind, group in group_by_frame_kind(items)]
        largest_bytes = max(map(len, frames))
        if largest_bytes > FRAME_BYTES_MAX:
            raise TapeError(f"one append of {largest_bytes} bytes; allowed: up to {FRAME_BYTES_MAX}, split it")
        return self._write_frames(b"".join(frames))

    def append_bulk(self, bulk: ColumnarRecords) -> int:
        """Append records whose steps are kept as columns, in one write. Return the journal's length [bytes]."""
        for record in bulk.single_records:
            _check_record(record)
        frames = (pack_frame(RECORDS, payload) for payload in bulk.encode_payloads(self._encode))
        return self._write_frames(b"".join(frames))

    def _encode(self, value: Any) -> bytes:
        try:
            return self._encoder.encode(value)
        except (TypeError, OverflowError, UnicodeEncodeError) as error:
            raise TapeError(f"the journal cannot hold this: {first_line(error)}") from error

    def _write_frames(self, data: bytes) -> int:
        """Write all of ``data`` at the journal's end and return its new length, or undo the write and raise."""
        if self._fd is None:
            raise TapeError(f"the journal {self.path} is closed")

        failure = None
        try:
            written_bytes = os.pwrite(self._fd, data, self.offset)
            if written_bytes != len(data):
                failure = f"{written_bytes} of {len(data)} bytes written"
            if self._has_failed_write:
                sync_descriptor(self._fd)  # a cache accepts writes while the file server is still full
        except OSError as error:
            written_bytes = 0
            failure = error.strerror or str(error)

        if written_bytes != len(data):
            self._has_failed_write = True
            os.ftruncate(self._fd, self.offset)
            raise StorageFull(
                f"no room for {len(data)} bytes in {self.path} ({failure}); it is whole up to byte {self.offset}, and "
                "read up to there; free space there before more is written"
            )

        if self._fsync:
            sync_descriptor(self._fd)
        self.offset += written_bytes
        if self._has_failed_write:
            self._verify_earlier_frames()
        return self.offset

    def _verify_earlier_frames(self) -> None:
        """Read the unchecked frames back after a failed write, which raises `JournalDamaged` if one is lost.

        NFS reports the loss of one write only at a later one.
        """
        for end, _kind, _payload in _iter_frames(self.path, self._checked_bytes):
            self._checked_bytes = end
        self._has_failed_write = False

    def close(self) -> None:
        """Release the file and its lock; a second call does nothing."""
        if self._fd is not None:
            os.close(self._fd)
            self._fd = None
        self._lock.release()

    def __enter__(self) -> JournalWriter:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def group_by_frame_kind(items: Sequence[Record | Input]) -> list[tuple[int, list[Record | Input]]]:
    """Group consecutive records and consecutive inputs. Return the kind of frame and the items of each group."""
    groups: list[tuple[int, list[Record | Input]]] = []
    previous_kind: int | None = None
    for item in items:
        kind = RECORDS if isinstance(item, Record) else INPUTS
        if kind != previous_kind:
            group: list[Record | Input] = []
            groups.append((kind, group))
            previous_kind = kind
        group.append(item)
    return groups


# The dtypes of the columns of /events.
_NUMBERS_LAYOUT = struct.Struct("<hiiqqiiqqqqqqqdQqi")
_CAUSE_LAYOUT = struct.Struct("<iq")
_DETAIL_KEY_TYPES = {str}


@cache
def _get_clock_layout(entries: int) -> struct.Struct:
    return struct.Struct(f"<{entries}q")


def _check_input(item: Input) -> None:
    has_valid_process = 0 <= item.process < PROCESSES_MAX
    if not (has_valid_process and isinstance(item.data, bytes)):
        raise TapeError(f"input of process {item.process}: expected 0 to {PROCESSES_MAX - 1} and bytes as data")


def _check_record(record: Record) -> None:
    """Raise `TapeError` if the tape's columns cannot hold a record."""
    # The packed bytes are not used: packing checks the types and ranges of many numbers in one call into C.
    try:
        _NUMBERS_LAYOUT.pack(
            record.kind,
            record.process,
            record.incarnation,
            record.seq,
            record.time_ns,
            record.peer,
            record.fragment,
            record.round,
            record.version,
            record.base_version,
            record.step,
            record.global_step,
            record.steps,
            record.tokens,
            record.value,
            record.digest,
            record.setting,
            record.epoch,
        )
        if record.cause is not None:  # process and sequence number of the record that caused this one
            _CAUSE_LAYOUT.pack(record.cause[0], record.cause[1])
        clock_entries = len(record.clock)  # a vector clock, with an entry for each process
        _get_clock_layout(clock_entries).pack(*record.clock)
    except (struct.error, TypeError) as error:
        raise TapeError(f"{record} cannot be recorded: {error}") from error

    has_text_keys = isinstance(record.detail, dict) and _DETAIL_KEY_TYPES.issuperset(map(type, record.detail))
    if not (isinstance(record.reason, str) and has_text_keys):
        raise TapeError(f"{record} cannot be recorded: reason must be text, detail a table with texts as keys")
    if not 0 <= record.process < PROCESSES_MAX or clock_entries > PROCESSES_MAX:
        raise TapeError(
            f"record of process {record.process} with {clock_entries} clock entries; allowed: up to {PROCESSES_MAX}"
        )


def _convert_numpy_value(value: Any) -> Any:
    """Return a numpy scalar or array as a number or list. The encoder calls this for every type that it lacks."""
    if type(value).__module__ == "numpy" and hasattr(value, "tolist"):
        return value.tolist()
    raise TypeError(f"a {type(value).__name__} has no place in a journal; give numbers, text, lists or tables")
