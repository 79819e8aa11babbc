"""Payloads in mapped files: written once by their owner, read in place by others, so that only descriptors travel.

A file holds slots of one size. Each slot has a generation number before and one after its payload (a seqlock). The
writer raises the first, writes, and raises the second. A reader takes the second, copies, and checks the first again.
So a reader that is too late notices it and never uses torn data. Files are opened by path in a runtime folder: segments
of `multiprocessing.shared_memory` would be unlinked when any reader ends.
"""

import mmap
import os
from collections.abc import Callable
from pathlib import Path
from typing import Any

import msgspec
import numpy as np

from workbench.algorithms.fragment_slots import fence, reserve

MAGIC = 0x314B4C42_42574444
PAGE = 4096
ALIGN = 64
SLOTS_MAX = 192
"""Most slots: one page holds their generation numbers, 16 bytes a slot, after the head of the file."""
_HEAD = 8


class BlockError(ValueError):
    """A mapped file that is invalid."""


class BlockDescriptor(msgspec.Struct, tag="mapped", frozen=True, gc=False):
    """Place of a payload: name of the file, slot, generation and bytes."""

    file: str
    slot: int
    generation: int
    nbytes: int


def _stride(size: int) -> int:
    return -(-size // ALIGN) * ALIGN


class _BlockViews:
    """Views of a block file: generations (slot, 2) and payload bytes of each slot."""

    def __init__(self, memory: mmap.mmap, slots: int, size: int) -> None:
        raw = np.frombuffer(memory, np.uint8)
        words = raw[:PAGE].view(np.int64)
        self.generations = words[_HEAD : _HEAD + 2 * slots].reshape(slots, 2)
        stride = _stride(size)
        self.slots = [raw[start : start + size] for start in range(PAGE, PAGE + slots * stride, stride)]


def file_bytes(slots: int, size: int) -> int:
    """Return the bytes of a block file with ``slots`` payloads of at most ``size`` bytes."""
    return PAGE + slots * _stride(size)


class BlockWriter:
    """The single writer of a block file: at most `SLOTS_MAX` ``slots`` for payloads of up to ``size`` bytes.

    The file is made anew with mode 0600; one that is there is replaced, and its readers keep what they have mapped. All
    pages are allocated here (`OSError` if there is no room): on a full tmpfs, a write to a sparse mapping would kill
    the process with SIGBUS.
    """

    def __init__(self, path: Path, slots: int, size: int) -> None:
        if not 1 <= slots <= SLOTS_MAX or size < 1:
            raise BlockError(f"a block file of {slots} slots of {size} bytes; expected 1 to {SLOTS_MAX} of 1 or more")
        self.path = path
        self.size = size
        memory = _reserve(path, file_bytes(slots, size), np.array([MAGIC, slots, size], np.int64))
        self._mapping = _BlockViews(memory, slots, size)
        self._next = 0

    @property
    def slots(self) -> int:
        return len(self._mapping.slots)

    def write(self, array: np.ndarray, slot: int | None = None) -> BlockDescriptor:
        """Copy the bytes of ``array`` into ``slot``, by default the one written longest ago; `BlockError` if it is
        too small.
        """
        source = np.ascontiguousarray(array).reshape(-1).view(np.uint8)
        return self.fill(source.nbytes, lambda out: np.copyto(out, source), slot)

    def fill(self, nbytes: int, write: Callable[[np.ndarray], Any], slot: int | None = None) -> BlockDescriptor:
        """Let ``write`` put a payload (nbytes,) into a slot; see `write`."""
        if nbytes > self.size:
            raise BlockError(f"a payload of {nbytes} bytes; the slots of {self.path.name} have {self.size}")
        if slot is None:
            slot = self._next
            self._next = (slot + 1) % self.slots
        generations = self._mapping.generations[slot]
        generation = int(generations[0]) + 1
        generations[0] = generation
        # Without the fences a processor may reorder these stores, and a reader would trust a torn payload.
        fence()
        write(self._mapping.slots[slot][:nbytes])
        fence()
        generations[1] = generation
        return BlockDescriptor(self.path.name, slot, generation, nbytes)

    def close(self) -> None:
        """Remove the file; readers keep their mapping."""
        self.path.unlink(missing_ok=True)


class BlockReader:
    """Read-only view of another process's block file.

    The expected size of a slot, and the most slots, are checked before anything is mapped: `BlockError` for another
    user's file, one that is not regular, or one of unexpected sizes.
    """

    def __init__(self, path: Path, size: int, slots_max: int = SLOTS_MAX) -> None:
        # The name comes from a peer: follow no symlink, and do not block on a FIFO.
        fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC | os.O_NOFOLLOW | os.O_NONBLOCK)
        try:
            self.slots = _checked_slots(fd, path, size, slots_max)
            memory = mmap.mmap(fd, file_bytes(self.slots, size), mmap.MAP_SHARED, mmap.PROT_READ)
        finally:
            os.close(fd)
        self.path = path
        self.size = size
        self._mapping = _BlockViews(memory, self.slots, size)

    def view(self, descriptor: BlockDescriptor) -> np.ndarray | None:
        """Return the bytes (nbytes,) of a payload in place, None if it is gone or invalid.

        A reader in place needs the writer's promise that the slot stays, or must check `holds` afterwards.
        """
        d = descriptor
        if d.file != self.path.name or not 0 <= d.slot < self.slots or not 0 <= d.nbytes <= self.size:
            return None
        return self._mapping.slots[d.slot][: d.nbytes] if self.holds(d) else None

    def holds(self, descriptor: BlockDescriptor) -> bool:
        """Return whether the slot of a descriptor still has its generation."""
        before, after = self._mapping.generations[descriptor.slot].tolist()
        return bool(before == after == descriptor.generation > 0)

    def read(self, descriptor: BlockDescriptor, out: np.ndarray) -> bool:
        """Copy a payload into ``out``, a contiguous array of equal size; return False if it was overwritten."""
        view = self.view(descriptor)
        if view is None or out.nbytes != view.nbytes:
            return False
        fence()
        out.reshape(-1).view(np.uint8)[:] = view
        fence()
        return self.holds(descriptor)


def _checked_slots(fd: int, path: Path, size: int, slots_max: int) -> int:
    info = os.fstat(fd)
    # The mask tests file type and permissions at once: a regular file, without access for group and others.
    if info.st_uid != os.getuid() or info.st_mode & 0o170077 != 0o100000:
        raise BlockError(f"{path} is not a private file of user {os.getuid()}")
    head = os.pread(fd, 24, 0)
    magic, slots, slot_size = np.frombuffer(head, np.int64).tolist() if len(head) == 24 else (0, 0, 0)
    if magic != MAGIC or not 1 <= slots <= min(slots_max, SLOTS_MAX):
        raise BlockError(f"{path} is not a block file of 1 to {slots_max} slots")
    if slot_size != size or info.st_size != file_bytes(slots, size):
        raise BlockError(f"{path} has {info.st_size} bytes in slots of {slot_size}; expected slots of {size}")
    return int(slots)


def _reserve(path: Path, nbytes: int, head: np.ndarray) -> mmap.mmap:
    """Return a new private file, allocated and mapped."""
    reserve(path, nbytes, head)
    fd = os.open(path, os.O_RDWR | os.O_CLOEXEC | os.O_NOFOLLOW)
    try:
        return mmap.mmap(fd, nbytes)
    finally:
        os.close(fd)
