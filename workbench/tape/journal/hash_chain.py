"""SHA-256 chain over the frames of a journal: head_i = SHA-256(head_{i-1} + frame_i), from 32 zero bytes.

A frame's own checksum finds accidents. The head also finds a frame that was rewritten, removed or moved.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from workbench.tape.errors import reading
from workbench.tape.journal.file import HEAD


class ChainHead(NamedTuple):
    """The ``head`` (64 hex digits) of a journal's first ``offset`` bytes."""

    head: str = "00" * 32
    offset: int = 0


def links(journal: Path, start: ChainHead, end: int) -> Iterator[ChainHead]:
    """Yield the link after each frame between ``start`` and byte ``end``, as far as the file has whole frames."""
    head, offset = bytes.fromhex(start.head), start.offset
    with reading(journal), journal.open("rb") as file:
        end = min(end, file.seek(0, 2))
        file.seek(offset)
        while offset + HEAD.size <= end:
            frame_head = file.read(HEAD.size)
            length = HEAD.unpack(frame_head)[0]
            offset += HEAD.size + length
            if offset > end:
                return
            head = hashlib.sha256(head + frame_head + file.read(length)).digest()
            yield ChainHead(head.hex(), offset)


def extended(journal: Path, start: ChainHead, end: int) -> ChainHead:
    """Return the last of `links`, or ``start`` if there is none."""
    last = start
    for last in links(journal, start, end):  # noqa: B007
        pass
    return last


class ChainReport(NamedTuple):
    """Result of `verify`."""

    head: str  # of the journal as it is now, up to the end of the tape
    matches_tape: bool | None  # None if the tape is from before heads were recorded
    matches_expected: bool | None  # whether the chain passes through a head that was noted elsewhere, if one was given
    bytes_after_expected: int = 0  # of the journal, which that head does not vouch for

    @property
    def is_broken(self) -> bool:
        return False in (self.matches_tape, self.matches_expected)


def verify(journal: Path, end: int, recorded: str | None, expected: str | None = None) -> ChainReport:
    """Hash a journal up to byte ``end``, and compare it with the tape's head and with an ``expected`` one."""
    last, expected_at = ChainHead(), None
    for last in links(journal, ChainHead(), end):
        if last.head == expected:
            expected_at = last.offset
    return ChainReport(
        last.head,
        None if recorded is None else last.head == recorded,
        None if expected is None else expected_at is not None,
        0 if expected_at is None else end - expected_at,
    )
