"""Payloads between processes of one machine, in mapped files: captures, committed fragments, states of learners.

Only descriptors travel. The syncer reads captures in place, and none of a state's bytes; a joiner reads the donor's
file. States lie on the run's disk, and only captures in shared memory.
"""

import threading
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

import numpy as np

from workbench.algorithms.fragment_slots import FragmentSlots, read_slots
from workbench.engine.transport.blocks import BlockDescriptor, BlockWriter
from workbench.engine.transport.frames import (
    Chunked,
    FrameError,
    FrameKind,
    FreeSlot,
    PayloadPlace,
    encode,
    message_frame,
)
from workbench.engine.transport.transfers import COMMITTED, QueuedFrame, QueuedState, SendQueue, StagedBuffer
from workbench.errors import ConfigError
from workbench.protocol.messages import StateCopy, records_ahead
from workbench.training.checkpoints.disk_arrays import remove_file
from workbench.training.checkpoints.state_files import StateFile, write_state

FILES_MAX = 64
"""Most state files of one connection at a time."""
STATE_INFIX = ".s"
"""A state file is named by its connection's block file, this infix, and a serial number."""
SERIAL_DIGITS_MAX = 9


class MappedCaptures:
    """Slots in shared memory for a learner's contributions, which the syncer reads in place.

    A slot is reused when the syncer has released it. Each connection has a file of its own, so nothing is overwritten
    that the syncer still reads from an earlier connection.

    Parameters
    ----------
    path
        The file of the slots (*block file*), created at first use. None if the syncer is on another machine.
    slot_count
        Most payloads in the file at a time.
    slot_bytes
        Size of the largest payload.
    """

    def __init__(self, path: Path | None, slot_count: int, slot_bytes: int) -> None:
        self._path = path
        self._slot_count = slot_count
        self._slot_bytes = slot_bytes
        self._writer: BlockWriter | None = None
        self._generation_by_used_slot: dict[int, int] = {}

    def put(self, payload: np.ndarray) -> BlockDescriptor | None:
        """Copy a payload, uint8 (nbytes,), into a free slot. Return its place, or None if it must go by socket."""
        if self._path is None or payload.nbytes > self._slot_bytes:
            return None
        slot = self._find_free_slot()
        if slot is None:
            return None

        if self._writer is None:
            try:
                self._writer = BlockWriter(self._path, self._slot_count, self._slot_bytes)
            except OSError:  # tmpfs is full
                return None

        descriptor = self._writer.write(payload, slot)
        self._generation_by_used_slot[slot] = descriptor.generation
        return descriptor

    def _find_free_slot(self) -> int | None:
        for slot in range(self._slot_count):
            if slot not in self._generation_by_used_slot:
                return slot
        return None

    def build_frame(self, head: bytes, payload: np.ndarray, queue: SendQueue) -> QueuedFrame:
        """Return the frame of a message whose payload goes through a free slot, or else follows in chunks.

        Parameters
        ----------
        head
            The encoded message.
        payload
            An array of any shape and dtype. Chunks are sent without a copy, so it must not change afterwards.
        queue
            The queue into which the caller will put the frame. It numbers the transfers in chunks.
        """
        payload_bytes = np.ascontiguousarray(payload).reshape(-1).view(np.uint8)
        descriptor = self.put(payload_bytes)
        if descriptor is not None:
            return QueuedFrame(parts=(head, encode(descriptor)))

        reference = Chunked(transfer=queue.allocate_transfer(), nbytes=payload_bytes.nbytes)
        return QueuedFrame(parts=(head, encode(reference)), reference=reference, staged=StagedBuffer(payload_bytes))

    def free(self, freed: FreeSlot) -> None:
        """Make a slot available again that the syncer has released."""
        # The generation counts a slot's writes, so a stale FREE cannot release a slot that has been written again.
        if self._generation_by_used_slot.get(freed.slot) == freed.generation:
            del self._generation_by_used_slot[freed.slot]

    def close(self) -> None:
        """Remove the file of the slots."""
        if self._writer is not None:
            self._writer.close()


class MappedUpdates:
    """A learner's reader of the file with the syncer's committed fragments, for one connection."""

    def __init__(self, fragment_sizes: Sequence[int]) -> None:
        self._fragment_sizes = fragment_sizes
        self._slots_by_fragment: list[FragmentSlots] = []  # mapped at the first read

    def read(self, committed_path: str, fragment: int, descriptor: BlockDescriptor, out: np.ndarray) -> None:
        """Copy a version of a fragment out of the syncer's file, which does not wait for slow readers.

        Parameters
        ----------
        committed_path
            The file that the syncer named when the connection opened; "" if the syncer is on another machine.
        fragment
            The fragment that the UPDATE names.
        descriptor
            The UPDATE's reference to its payload: ``slot`` is the fragment, and ``generation`` the version.
        out
            Receives the params, float32 (size,).

        Raises
        ------
        FrameError
            ``reference`` if the descriptor or the file is invalid, ``late`` if the version has been overwritten.
        """
        names_this_fragment = descriptor.file == COMMITTED and descriptor.slot == fragment
        if not committed_path or not names_this_fragment:
            raise FrameError("reference")

        if not self._slots_by_fragment:
            try:
                self._slots_by_fragment = read_slots(Path(committed_path), self._fragment_sizes)
            except OSError, ConfigError:
                raise FrameError("reference") from None

        slots = self._slots_by_fragment[fragment]
        if not slots.read(descriptor.generation, out):
            raise FrameError("late")

        # A version is read only once, so its pages need not stay in this process's memory.
        for slot in range(len(slots.header)):  # the header has an entry for each slot
            slots.release_pages(slot)


def is_state_file(name: str, block_name: str) -> bool:
    """Return whether a file name is that of a state from the connection whose block file is called ``block_name``."""
    prefix, infix, serial = name.rpartition(STATE_INFIX)
    if not infix or prefix != block_name:
        return False
    return serial.isascii() and serial.isdigit() and len(serial) <= SERIAL_DIGITS_MAX


class StateBlocks:
    """Files of the states that one connection of a learner has sent; thread-safe.

    Their paths begin with ``path``, which is None across machines.
    """

    def __init__(self, path: Path | None) -> None:
        self._path = path
        self._lock = threading.Lock()
        self._files: dict[str, Path] = {}
        self._serial = 0
        self._is_closed = False

    def put(self, *pieces: np.ndarray) -> BlockDescriptor | None:
        """Write the pieces of a serialised state into a new file, and return its descriptor.

        Return None across machines, after `close`, if there are too many files, or if writing fails.
        """
        with self._lock:
            if self._path is None or self._is_closed or len(self._files) >= FILES_MAX:
                return None
            self._serial += 1
            path = self._path.with_name(f"{self._path.name}{STATE_INFIX}{self._serial}")

        # Outside the lock: the file is as large as the model, and the network thread needs the lock for `free`.
        try:
            write_state(path, list(pieces))
        except OSError:
            return None
        self._register_file(path)

        nbytes = sum(piece.nbytes for piece in pieces)
        return BlockDescriptor(file=path.name, slot=0, generation=1, nbytes=nbytes)

    def _register_file(self, path: Path) -> None:
        """Remember a new file for `free`, or remove it if the connection ended while it was written."""
        with self._lock:
            if not self._is_closed:
                self._files[path.name] = path
                return
        path.unlink(missing_ok=True)

    def free(self, name: str) -> None:
        """Remove the file of a learner's state, sent for a peer or a checkpoint; an unknown name is ignored."""
        with self._lock:
            path = self._files.pop(name, None)
        if path is not None:
            remove_file(path)

    def close(self) -> None:
        """Remove all files, and accept no more. Existing mappings stay valid."""
        with self._lock:
            self._is_closed = True
            names = list(self._files)
        for name in names:
            self.free(name)


def remove_states(folder: Path, block_name: str) -> None:
    """Remove the states of an ended connection whose block file has this name. Existing mappings stay valid."""
    for path in folder.glob(f"{block_name}{STATE_INFIX}*"):
        remove_file(path)


def put_state(queue: SendQueue, message: StateCopy, payload: np.ndarray | PayloadPlace | None) -> None:
    """Queue a learner's state for sending to the syncer.

    Parameters
    ----------
    queue
        The queue of the bulk channel.
    message
        The message that announces the state.
    payload
        The state's place in a file or at this learner's server, or its bytes, uint8 (nbytes,), which are sent in
        pieces. With None, nothing is sent.
    """
    if payload is None:
        return
    if not isinstance(payload, np.ndarray):
        queue.put(QueuedFrame(parts=(message_frame(message), encode(payload))))
        return

    reference = Chunked(transfer=queue.allocate_transfer(), nbytes=payload.nbytes)
    # Later messages may overtake the state, so the journal records that it carries go ahead in a message of their own.
    records_message, state_message = records_ahead(message)
    queue.put(QueuedFrame(parts=(message_frame(records_message),)))

    state = QueuedState(
        parts=(message_frame(state_message, FrameKind.STATE), encode(reference)),
        reference=reference,
        staged=StagedBuffer(payload),
        number=state_message.number,
        is_checkpoint=state_message.is_checkpoint,
    )
    queue.put_state(state)


def map_state(folder: Path | None, descriptor: BlockDescriptor, block_name: str | None = None) -> np.ndarray:
    """Map the file of a learner's state, and return its bytes, read-only uint8 (nbytes,).

    Parameters
    ----------
    folder
        The folder of state files. None across machines, where every descriptor is refused.
    descriptor
        Name and size of the file. They come from a peer, and are not trusted.
    block_name
        If given, the state must be from the connection whose block file has this name.

    Raises
    ------
    FrameError
        ``reference`` if the name is not that of a state, ``late`` if the file is gone, unreadable or of another size.
    """
    name = descriptor.file
    prefix, _infix, _serial = name.rpartition(STATE_INFIX)
    if block_name is None:
        block_name = prefix
    is_learner_file = prefix.startswith("l-") and "/" not in name
    if folder is None or not is_learner_file or not is_state_file(name, block_name):
        raise FrameError("reference")

    path = folder / name
    if path.is_symlink():
        raise FrameError("reference")

    with suppress(OSError, ValueError):
        state_bytes = StateFile(path, always_map=True).data
        if state_bytes.nbytes == descriptor.nbytes:
            return state_bytes
    raise FrameError("late")
