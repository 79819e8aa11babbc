"""SHA-256 chain over the frames of a journal: head_i = SHA-256(head_{i-1} + frame_i), from 32 zero bytes.

A frame's own checksum finds accidents. The head also finds a frame that was rewritten, removed or moved.
"""

from __future__ import annotations

from collections.abc import Iterator
from hashlib import sha256
from pathlib import Path
from typing import NamedTuple

from workbench.tape.errors import reading
from workbench.tape.journal.file import HEAD

BLOCK_BYTES = 1 << 18


class ChainHead(NamedTuple):
    """The ``head`` (64 hex digits) of a journal's first ``offset`` bytes."""

    head: str = "00" * 32
    offset: int = 0


def iter_chain_heads(journal: Path, start: ChainHead, end: int) -> Iterator[ChainHead]:
    """Yield the link after each frame between ``start`` and byte ``end``, as far as the file has whole frames."""
    head = bytes.fromhex(start.head)
    offset = start.offset
    for frames in _frames(journal, offset, end):
        for frame in frames:
            head = sha256(head + frame).digest()
            offset = offset + len(frame)
            yield ChainHead(head.hex(), offset)


def extend_chain(journal: Path, start: ChainHead, end: int) -> ChainHead:
    """Return the last of `links`, or ``start`` if there is none.

    It builds none of the others, which would take longer than the hashing: a branch hashes its parent's whole past.
    """
    head = bytes.fromhex(start.head)
    offset = start.offset
    for frames in _frames(journal, offset, end):
        for frame in frames:
            head = sha256(head + frame).digest()
        offset += sum(map(len, frames))
    return ChainHead(head.hex(), offset)


def _frames(journal: Path, offset: int, end: int) -> Iterator[list[bytes]]:
    """Yield the whole frames between two bytes of a journal, about `BLOCK_BYTES` at a time."""
    unpack = HEAD.unpack_from
    head_bytes = HEAD.size
    with reading(journal), journal.open("rb") as file:
        end = min(end, file.seek(0, 2))
        needed = head_bytes  # to get any further: the next frame, or its head while its length is unknown
        while offset + needed <= end:
            file.seek(offset)
            block = file.read(min(max(BLOCK_BYTES, needed), end - offset))
            if (size := len(block)) < needed:  # the file was cut meanwhile
                return
            frames = []
            start = 0
            needed = head_bytes
            while start + head_bytes <= size:
                stop = start + head_bytes + unpack(block, start)[0]
                if stop > size:
                    needed = stop - start
                    break
                frames.append(block[start:stop])
                start = stop
            offset += start
            yield frames


class ChainReport(NamedTuple):
    """Result of `verify`."""

    head: str  # of the journal as it is now, up to the end of the tape
    matches_tape: bool | None  # None if the tape is from before heads were recorded
    matches_expected: bool | None  # whether the chain passes through a head that was noted elsewhere, if one was given
    bytes_after_expected: int = 0  # of the journal, which that head does not vouch for

    @property
    def is_broken(self) -> bool:
        return False in (self.matches_tape, self.matches_expected)


def verify_chain(journal: Path, end: int, recorded: str | None, expected: str | None = None) -> ChainReport:
    """Hash a journal up to byte ``end``, and compare it with the tape's head and with an ``expected`` one."""
    last = ChainHead()
    expected_at = None
    for last in iter_chain_heads(journal, ChainHead(), end):
        if last.head == expected:
            expected_at = last.offset
    return ChainReport(
        last.head,
        None if recorded is None else last.head == recorded,
        None if expected is None else expected_at is not None,
        0 if expected_at is None else end - expected_at,
    )
