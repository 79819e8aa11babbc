"""SHA-256 chain over the frames of a journal: head_i = SHA-256(head_{i-1} + frame_i), from 32 zero bytes.

A frame's own checksum finds accidents. The head also finds a frame that was rewritten, removed or moved.
"""

import os
from collections.abc import Iterator
from hashlib import sha256
from pathlib import Path
from typing import NamedTuple

from workbench.tape.errors import reading
from workbench.tape.journal.frames import HEAD

BLOCK_BYTES = 1 << 18


class ChainHead(NamedTuple):
    """The chain's hash (``head``, 64 hex digits) after a journal's first ``offset`` bytes."""

    head: str = "00" * 32
    offset: int = 0


def iter_chain_heads(journal: Path, start: ChainHead, end: int) -> Iterator[ChainHead]:
    """Yield the head of the hash chain, which is the hash of all frames so far, after each whole frame.

    Parameters
    ----------
    journal
        The journal's file.
    start
        The head from which the chain continues.
    end
        The byte at which to stop, unless the file is shorter.
    """
    head = bytes.fromhex(start.head)
    offset = start.offset
    for frames in _iter_frame_blocks(journal, offset, end):
        for frame in frames:
            head = sha256(head + frame).digest()
            offset += len(frame)
            yield ChainHead(head.hex(), offset)


def extend_chain(journal: Path, start: ChainHead, end: int) -> ChainHead:
    """Return the head of the hash chain after the last whole frame, or ``start`` if there is no further frame.

    Unlike `iter_chain_heads` it builds no `ChainHead` on the way, which would take longer than the hashing. That
    matters to a run that branches from another, since it hashes its parent's whole past.

    Parameters
    ----------
    journal
        The journal's file.
    start
        The head from which the chain continues.
    end
        The byte at which to stop, unless the file is shorter.
    """
    head = bytes.fromhex(start.head)
    offset = start.offset
    for frames in _iter_frame_blocks(journal, offset, end):
        for frame in frames:
            head = sha256(head + frame).digest()
        offset += sum(map(len, frames))
    return ChainHead(head=head.hex(), offset=offset)


def _iter_frame_blocks(journal: Path, offset: int, end: int) -> Iterator[list[bytes]]:
    """Yield the whole frames between two bytes of a journal, about `BLOCK_BYTES` at a time, without checking them."""
    with reading(journal), journal.open("rb") as file:
        file_bytes = file.seek(0, os.SEEK_END)
        end = min(end, file_bytes)
        needed_bytes = HEAD.size  # the least that must be read to get any further
        while offset + needed_bytes <= end:
            block_bytes = max(BLOCK_BYTES, needed_bytes)
            file.seek(offset)
            block = file.read(min(block_bytes, end - offset))
            if len(block) < needed_bytes:  # the file was truncated meanwhile
                return
            frames, used_bytes, needed_bytes = _split_frames(block)
            offset += used_bytes
            yield frames


def _split_frames(block: bytes) -> tuple[list[bytes], int, int]:
    """Return the whole frames at the start of a block, their total size, and the size of the next frame [bytes].

    If the block lacks that frame's head, the last result is the size of a head.
    """
    unpack_head = HEAD.unpack_from  # looked up once, since a journal can have millions of frames
    head_bytes = HEAD.size
    block_bytes = len(block)

    frames: list[bytes] = []
    start = 0
    while start + head_bytes <= block_bytes:
        payload_bytes = unpack_head(block, start)[0]
        stop = start + head_bytes + payload_bytes
        if stop > block_bytes:
            return frames, start, stop - start
        frames.append(block[start:stop])
        start = stop
    return frames, start, head_bytes


class ChainReport(NamedTuple):
    """Result of `verify_chain`."""

    head: str  # of the journal as it is now, up to the end of the tape
    matches_tape: bool | None  # None if the tape is from before heads were recorded
    matches_expected: bool | None  # whether the chain passes through a head that was noted elsewhere, if one was given
    bytes_after_expected: int = 0  # of the journal, which that head does not vouch for

    @property
    def is_broken(self) -> bool:
        """Whether a comparison has failed. One that could not be made is None, and does not count."""
        return self.matches_tape is False or self.matches_expected is False


def verify_chain(journal: Path, end: int, recorded: str | None, expected: str | None = None) -> ChainReport:
    """Hash a journal from its start, and compare it with known heads, each the hash of all frames up to some point.

    Parameters
    ----------
    journal
        The journal's file.
    end
        The byte up to which the tape holds the journal.
    recorded
        The head that the tape stores for ``end``, in hex; None for an older tape.
    expected
        A head that was noted elsewhere, in hex. It may be the one after any frame.
    """
    latest = ChainHead()
    expected_offset = None
    for latest in iter_chain_heads(journal, ChainHead(), end):
        if latest.head == expected:
            expected_offset = latest.offset

    matches_tape = None
    if recorded is not None:
        matches_tape = latest.head == recorded

    if expected is None:
        return ChainReport(latest.head, matches_tape, matches_expected=None)
    if expected_offset is None:
        return ChainReport(latest.head, matches_tape, matches_expected=False)
    return ChainReport(latest.head, matches_tape, matches_expected=True, bytes_after_expected=end - expected_offset)
