"""Payloads between processes of one machine, in mapped files: captures, committed fragments, states of learners.

Only descriptors travel. The syncer reads captures in place, and none of a state's bytes; a joiner reads the donor's
file. States lie on the run's disk, and only captures in shared memory.
"""

from __future__ import annotations

import threading
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

import numpy as np

from workbench.algorithms.fragment_slots import FragmentSlots, read_slots
from workbench.engine.transport.blocks import BlockDescriptor, BlockWriter
from workbench.engine.transport.frames import Chunked, FrameError, FrameKind, FreeSlot, encode, message_frame
from workbench.engine.transport.transfers import COMMITTED, QueuedFrame, QueuedState, SendQueue, StagedBuffer
from workbench.errors import ConfigError
from workbench.protocol.messages import StateCopy, records_ahead
from workbench.training.checkpoints.disk_arrays import remove_file
from workbench.training.checkpoints.state_files import StateFile, write_state


class MappedCaptures:
    """Captures that the syncer reads in place; a slot is reused when the syncer has released it.

    Each connection has a file of its own, so nothing that the syncer still reads of an ended one is ever overwritten.
    Across machines there is no file, and `put` always returns None.
    """

    def __init__(self, path: Path | None, slots: int, size: int) -> None:
        self._path = path
        self._slots = slots
        self._size = size
        self._writer: BlockWriter | None = None
        self._used: dict[int, int] = {}

    @property
    def used(self) -> int:
        return len(self._used)

    def put(self, payload: np.ndarray) -> BlockDescriptor | None:
        """Copy a payload (nbytes,) into a slot; return None if there is no room, on tmpfs or in the slots."""
        slot = next((slot for slot in range(self._slots) if slot not in self._used), None)
        if slot is None or payload.nbytes > self._size or self._path is None:
            return None
        if self._writer is None:
            # tmpfs is full: the payload goes over the socket in chunks instead.
            with suppress(OSError):
                self._writer = BlockWriter(self._path, self._slots, self._size)
        if self._writer is None:
            return None
        descriptor = self._writer.write(payload, slot)
        self._used[slot] = descriptor.generation
        return descriptor

    def waiting(self, head: bytes, payload: np.ndarray, queue: SendQueue) -> QueuedFrame:
        """Return a message whose payload goes through a free slot, or else in chunks."""
        source = np.ascontiguousarray(payload).reshape(-1).view(np.uint8)
        descriptor = self.put(source)
        if descriptor is not None:
            return QueuedFrame((head, encode(descriptor)))
        reference = Chunked(queue.next_transfer(), source.nbytes)
        return QueuedFrame((head, encode(reference)), reference, StagedBuffer(source))

    def free(self, freed: FreeSlot) -> None:
        """Note that the syncer released a slot."""
        # With the generation, a stale FREE cannot release a slot that has been written again.
        if self._used.get(freed.slot) == freed.generation:
            del self._used[freed.slot]

    def close(self) -> None:
        """Remove the file."""
        if self._writer is not None:
            self._writer.close()


class MappedUpdates:
    """The syncer's committed fragments, for one connection."""

    def __init__(self, sizes: Sequence[int]) -> None:
        self._sizes = sizes
        self._slots: list[FragmentSlots] = []

    def read(self, committed: str, fragment: int, descriptor: BlockDescriptor, out: np.ndarray) -> None:
        """Copy a version (size,) out, because its slot does not wait for slow readers.

        `FrameError` ``reference`` for another file than that of this syncer, ``late`` if the slot has been written
        again.
        """
        if not committed or (descriptor.file, descriptor.slot) != (COMMITTED, fragment):
            raise FrameError("reference")
        if not self._slots:
            try:
                self._slots = read_slots(Path(committed), self._sizes)
            except (OSError, ConfigError):
                raise FrameError("reference") from None
        if not self._slots[fragment].read(descriptor.generation, out):
            raise FrameError("late")
        slots = self._slots[fragment]
        for slot in range(len(slots.header)):  # a version is read once, and would stay mapped
            slots.release_pages(slot)


FILES_MAX = 64
"""Most states of one connection at a time."""
STATE_INFIX = ".s"


def is_state_file(name: str, of: str) -> bool:
    """Return whether a name belongs to a state of the connection whose block file is called ``of``."""
    head, mark, number = name.rpartition(STATE_INFIX)
    return head == of and bool(mark) and number.isascii() and number.isdigit() and len(number) < 10


class StateBlocks:
    """Files of the states that one connection of a learner has sent; thread-safe.

    Their paths begin with ``path``, which is None across machines.
    """

    def __init__(self, path: Path | None) -> None:
        self._path = path
        self._lock = threading.Lock()
        self._files: dict[str, Path] = {}
        self._serial = 0
        self._closed = False

    def put(self, *pieces: np.ndarray) -> BlockDescriptor | None:
        """Write the pieces of a state into a file; return None if there is no room, or no reader."""
        with self._lock:
            if self._path is None or self._closed or len(self._files) >= FILES_MAX:
                return None
            self._serial += 1
            path = self._path.with_name(f"{self._path.name}{STATE_INFIX}{self._serial}")
        # Outside the lock: the file is as large as the model, and the network thread needs the lock for `free`.
        try:
            write_state(path, list(pieces))
        except OSError:
            return None
        self._keep(path)
        return BlockDescriptor(path.name, 0, 1, sum(piece.nbytes for piece in pieces))

    def _keep(self, path: Path) -> None:
        with self._lock:
            if not self._closed:
                self._files[path.name] = path
                return
        path.unlink(missing_ok=True)  # the connection ended meanwhile

    def free(self, name: str) -> None:
        """Remove a file that is no longer needed."""
        with self._lock:
            path = self._files.pop(name, None)
        if path is not None:
            remove_file(path)

    def close(self) -> None:
        """Remove all files; existing mappings stay valid."""
        with self._lock:
            self._closed = True
            names = list(self._files)
        for name in names:
            self.free(name)


def remove_states(folder: Path, block_name: str) -> None:
    """Remove the states of an ended connection whose block file has this name; existing mappings stay valid."""
    for state in folder.glob(f"{block_name}{STATE_INFIX}*"):
        remove_file(state)


def put_state(queue: SendQueue, message: StateCopy, payload: np.ndarray | BlockDescriptor | None) -> None:
    """Send a state: as a descriptor on one machine, in pieces across machines, after its records."""
    if isinstance(payload, BlockDescriptor):
        queue.put(QueuedFrame((message_frame(message), encode(payload))))
    elif payload is not None:
        reference = Chunked(queue.next_transfer(), payload.nbytes)
        ahead, message = records_ahead(message)
        queue.put(QueuedFrame((message_frame(ahead),)))
        parts = (message_frame(message, FrameKind.STATE), encode(reference))
        queue.put_state(QueuedState(parts, reference, StagedBuffer(payload), message.number, message.snapshot))


def map_state(folder: Path | None, descriptor: BlockDescriptor, of: str | None = None) -> np.ndarray:
    """Return the bytes (nbytes,) of a state in place, read-only.

    It must belong to the connection whose block file is called ``of``, if that is given. `FrameError` ``reference`` for
    a name that is none of a state, ``late`` if the file is not there any more, or another.
    """
    name = descriptor.file
    head = name.rpartition(STATE_INFIX)[0]
    of_a_learner = head.startswith("l-") and "/" not in name
    if folder is None or not (of_a_learner and is_state_file(name, head if of is None else of)):
        raise FrameError("reference")
    if (folder / name).is_symlink():
        raise FrameError("reference")
    with suppress(OSError, ValueError):
        view = StateFile(folder / name, always_map=True).data
        if view.nbytes == descriptor.nbytes:
            return view
    raise FrameError("late")
