"""Frames of the journal, and the difference between a write that a crash cut short and damage.

A frame is a head of 16 bytes and a payload in msgpack. The head holds the payload's length, the kind of frame, three
zero bytes, and the xxh3-64 of the payload, seeded with length and kind.
"""

import re
import struct
from pathlib import Path
from typing import BinaryIO

import xxhash

from workbench.tape.errors import JournalDamaged

# Kinds of frame: the journal's header, a batch of records, a batch of inputs.
HEADER = 1
RECORDS = 2
INPUTS = 3

HEAD = struct.Struct("<IB3sQ")
LENGTH_BYTES = 4
"""Size of the first field of the head, which is the payload's length."""
PADDING = b"\0\0\0"
FRAME_BYTES_MAX = 1 << 30

SCAN_BYTES = 64 << 20
"""Most bytes after a broken frame that are searched for an intact one."""
HASHED_BYTES = 256 << 20
"""Most bytes that this search hashes."""

_KIND_AND_PADDING = re.compile(rb"(?=[\x02\x03]\0\0\0)")  # of `RECORDS` or `INPUTS`


def pack_frame(kind: int, payload: bytes) -> bytes:
    checksum = _compute_checksum(kind, payload)
    head = HEAD.pack(len(payload), kind, PADDING, checksum)
    return head + payload


def _compute_checksum(kind: int, payload: bytes | memoryview) -> int:
    seed = (len(payload) << 8) | kind  # so that the checksum also covers these fields of the head
    return xxhash.xxh3_64_intdigest(payload, seed=seed)


def parse_frame(buffer: memoryview, offset: int) -> tuple[int, memoryview, int] | None:
    """Return kind, payload and end offset of the frame at ``offset``; None if it is incomplete or corrupt."""
    payload_start = offset + HEAD.size
    if payload_start > len(buffer):
        return None

    length, kind, _padding, checksum = HEAD.unpack_from(buffer, offset)
    end = payload_start + length
    if length > FRAME_BYTES_MAX or end > len(buffer):
        return None

    payload = buffer[payload_start:end]
    if _compute_checksum(kind, payload) != checksum:
        return None
    return kind, payload, end


def peek_payload_bytes(buffer: bytes | memoryview) -> int:
    """Return the payload length that the head at a buffer's start claims, unchecked; 0 if the head is incomplete."""
    if len(buffer) < HEAD.size:
        return 0
    length, _kind, _padding, _checksum = HEAD.unpack_from(buffer)
    return length


def read_frame(file: BinaryIO, available_bytes: int, payload_bytes_max: int) -> tuple[int, memoryview, int] | None:
    """Read one frame. Return its kind, payload and whole size [bytes], or None if it is incomplete or corrupt.

    Parameters
    ----------
    file
        Positioned at the frame's start.
    available_bytes
        Bytes from there to the end of the file.
    payload_bytes_max
        Longest payload to accept. Both limits are checked before any memory is allocated for it.
    """
    head = file.read(HEAD.size)
    if len(head) < HEAD.size:
        return None
    length, _kind, _padding, _checksum = HEAD.unpack(head)
    if length > payload_bytes_max or HEAD.size + length > available_bytes:
        return None
    frame = head + file.read(length)
    return parse_frame(memoryview(frame), offset=0)


def check_tail_is_torn(file: BinaryIO, path: Path, offset: int, file_bytes: int) -> None:
    """Raise `JournalDamaged`, unless a crash during the last write explains an unreadable frame.

    Such a crash leaves a last frame that reaches past the end of the file, a last frame with a wrong checksum, or
    zeros. Anything else is damage: a whole frame with a wrong checksum and bytes after it, or an intact frame within
    the next `SCAN_BYTES`.

    Parameters
    ----------
    file, path
        The open journal, whose position changes, and its path for the error message.
    offset
        Start of the unreadable frame [bytes].
    file_bytes
        Size of the journal.
    """
    tail_bytes = file_bytes - offset
    file.seek(offset)
    tail = file.read(min(tail_bytes, SCAN_BYTES))
    if len(tail) < HEAD.size:
        return

    intact_start = _find_intact_frame(tail)
    if intact_start is not None:
        evidence = f"a sound frame stands at byte {offset + intact_start}"
    else:
        length = peek_payload_bytes(tail)
        frame_end = offset + HEAD.size + length
        if length > FRAME_BYTES_MAX or frame_end >= file_bytes:
            return
        is_all_zeros = not tail.strip(b"\0")
        if is_all_zeros:
            return
        evidence = f"its frame ends at byte {frame_end}"

    raise JournalDamaged(
        f"{path} is damaged at byte {offset}: no sound frame there, but {evidence} and {tail_bytes} bytes follow, so "
        f"that this is no write that a crash cut; put back a copy of the file, or keep what stands before the damage: "
        f"truncate -s {offset} {path}"
    )


def _find_intact_frame(data: bytes) -> int | None:
    """Return the offset of the first intact frame that starts after byte 0, hashing at most `HASHED_BYTES`."""
    buffer = memoryview(data)
    budget_bytes = HASHED_BYTES
    # A head is recognised by its kind and padding, which follow its length.
    for match in _KIND_AND_PADDING.finditer(data, pos=1 + LENGTH_BYTES):
        start = match.start() - LENGTH_BYTES
        length = int.from_bytes(data[start : start + LENGTH_BYTES], "little")
        end = start + HEAD.size + length
        if end > len(data) or length > budget_bytes:
            continue
        budget_bytes -= length
        if parse_frame(buffer, start) is not None:
            return start
    return None
