"""Payloads in transfer: the queue to be sent, chunks that arrive, and buffers for both."""

from __future__ import annotations

from bisect import bisect_left, insort
from collections import deque
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

import numpy as np

from workbench.algorithms.jit import aligned
from workbench.engine.transport.blocks import BlockDescriptor
from workbench.engine.transport.frames import CHUNK_BYTES, PIECE_BYTES, Chunk, Chunked, FrameError, FrameKind, frame

POOL_BYTES_MAX = 1 << 30


class BufferPool:
    """Byte buffers, reused because fresh memory of megabytes costs more in page faults than a copy.

    A buffer also serves smaller payloads. Fragments differ in size, so buffers of exact sizes would add up to a whole
    model for each learner.
    """

    def __init__(self, reuses: bool = True) -> None:
        self._reuses = reuses
        self._free: list[np.ndarray] = []  # by ascending size
        self._lent: dict[int, np.ndarray] = {}  # whole buffers by address
        self._bytes = 0

    def take(self, nbytes: int) -> np.ndarray:
        """Return a uint8 buffer (nbytes,) aligned to 64 bytes."""
        if not self._reuses:
            return aligned((nbytes,), np.uint8)
        whole = None
        if self._free:  # if even the largest is too small, a new one replaces it
            whole = self._free.pop(min(bisect_left(self._free, nbytes, key=len), len(self._free) - 1))
            self._bytes -= whole.nbytes
        if whole is None or whole.nbytes < nbytes:
            whole = aligned((nbytes,), np.uint8)
        self._lent[whole.ctypes.data] = whole
        return whole[:nbytes]

    def give(self, buffer: np.ndarray) -> None:
        """Take a buffer back, unless there are enough."""
        whole = self._lent.pop(buffer.ctypes.data, None)
        if whole is not None and self._bytes + whole.nbytes <= POOL_BYTES_MAX:
            self._bytes += whole.nbytes
            insort(self._free, whole, key=len)


class StagedBuffer:
    """Buffer of zero-copy sends, which must not change until ZeroMQ has sent it to all peers."""

    def __init__(self, buffer: np.ndarray) -> None:
        self.buffer = buffer
        self.users = 0
        self.trackers: list[Any] = []

    @property
    def idle(self) -> bool:
        """Whether the bytes are no longer needed."""
        self.trackers = [tracker for tracker in self.trackers if not tracker.done]
        return self.users == 0 and not self.trackers


class StagingArea:
    """Copies of payloads for several peers, one for each version of a fragment, kept while they are sent."""

    def __init__(self) -> None:
        self._staged: dict[tuple[int, int], StagedBuffer] = {}

    def put(self, fragment: int, version: int, payload: np.ndarray) -> StagedBuffer:
        """Return the copy of this version, made at the first call."""
        held = self._staged.get((fragment, version))
        if held is not None:
            return held
        source = np.ascontiguousarray(payload).reshape(-1).view(np.uint8)
        idle = {key: staged for key, staged in self._staged.items() if staged.idle}
        self._staged = {key: staged for key, staged in self._staged.items() if key not in idle}
        fitting = (staged for staged in idle.values() if staged.buffer.nbytes == source.nbytes)
        staged = next(fitting, None) or StagedBuffer(aligned((source.nbytes,), np.uint8))
        # A copy, because a slow link may still be sending when later merges reuse the committed slot.
        staged.buffer[:] = source
        self._staged[fragment, version] = staged
        return staged


class QueuedFrame(NamedTuple):
    """A frame that waits for its channel, with a payload that follows in chunks."""

    parts: tuple[bytes, ...]
    reference: Any = None
    staged: StagedBuffer | None = None
    done: tuple[int, int] | None = None
    """Fragment and version of an UPDATE, reported when its last byte is handed over."""


class QueuedState(NamedTuple):
    """A message in the lane for states, with a payload that follows in pieces."""

    parts: tuple[bytes, ...]
    reference: Chunked
    staged: StagedBuffer
    number: int
    """Of its request, or of its checkpoint."""
    is_checkpoint: bool


class ChannelFull(Exception):
    """The channel takes no more now."""


Sender = Callable[[tuple[Any, ...], bool], Any]
"""Function that sends parts; without a copy it returns a tracker. Raises `ChannelFull` or `PeerUnreachable`."""


class PeerUnreachable(Exception):
    """The peer is gone."""


class SendQueue:
    """Frames of one channel to one peer, first in, first out, with a separate lane for states.

    At most ``limit`` messages may wait in the first. The lane has the channel while none does. While it holds a peer's
    state, it also gets as many bytes as each payload before, so that fragments cannot keep a joiner waiting for ever.
    """

    def __init__(self, limit: int) -> None:
        self._waiting: deque[QueuedFrame] = deque()
        self._limit = limit
        self._offset = -1
        self._transfers = 0
        self._lane: deque[QueuedState] = deque()
        self._lane_offset = -1
        self._lane_credit = 0  # bytes that the lane may send ahead of waiting frames; below 0 after a larger piece
        self.progress = 0
        """Frames handed over so far."""

    def __len__(self) -> int:
        return len(self._waiting) + len(self._lane)

    @property
    def full(self) -> bool:
        """Whether another message would be one too many."""
        return len(self._waiting) >= self._limit

    def next_transfer(self) -> int:
        """Return the number of the next payload in chunks."""
        self._transfers += 1
        return self._transfers

    def put(self, waiting: QueuedFrame) -> None:
        """Append a frame."""
        if waiting.staged is not None:
            waiting.staged.users += 1
        self._waiting.append(waiting)

    def put_state(self, state: QueuedState) -> None:
        """Append a message with a payload in pieces to the lane.

        The part of a checkpoint replaces that of an earlier one, for which nobody waits any more.
        """
        if state.is_checkpoint:
            self._remove_states(lambda queued: queued.is_checkpoint)
        state.staged.users += 1
        self._lane.append(state)

    def cancel_state(self, number: int | None) -> None:
        """Send no more of the peer's state for a request, or for any; the receiver drops what it has of it."""

        def is_cancelled(state: QueuedState) -> bool:
            return not state.is_checkpoint and number in (None, state.number)

        if self._lane_offset >= 0 and is_cancelled(self._lane[0]):
            self.put(QueuedFrame((frame(FrameKind.CANCEL, self._lane[0].reference),)))
        self._remove_states(is_cancelled)

    def _remove_states(self, is_removed: Callable[[QueuedState], bool]) -> None:
        if self._lane and is_removed(self._lane[0]):
            self._end_lane()
        self._lane = deque(state for state in self._lane if not is_removed(state))

    def pump(self, send: Sender) -> list[tuple[int, int]]:
        """Hand over as much as the channel takes; return the completed updates."""
        through = []
        try:
            while self._waiting:
                while self._lane and self._lane_credit > 0 and self._offset < 0:
                    self._lane_credit -= self._advance_lane(send)
                head = self._waiting[0]
                self._advance(head, send)
                self._drop_first()
                if head.staged is not None and not all(state.is_checkpoint for state in self._lane):
                    self._lane_credit += head.staged.buffer.nbytes
                if head.done is not None:
                    through.append(head.done)
            # Last, so that a state transfer, which is as large as the model, does not hold up fragments.
            while self._lane:
                nbytes = self._advance_lane(send)
                self._lane_credit -= min(nbytes, max(self._lane_credit, 0))
            self._lane_credit = 0
        except ChannelFull:
            pass  # back-pressure: the next call goes on from the stored offsets
        return through

    def _advance_lane(self, send: Sender) -> int:
        """Hand over the next piece of the first state; return its bytes."""
        state = self._lane[0]
        if self._lane_offset < 0:
            send(state.parts, False)
            self._lane_offset = 0
        piece = memoryview(state.staged.buffer)[self._lane_offset : self._lane_offset + PIECE_BYTES]
        head = frame(FrameKind.PIECE, Chunk(state.reference.transfer, self._lane_offset, len(piece)))
        state.staged.trackers.append(send((head, piece), True))
        self._lane_offset += len(piece)
        self.progress += 1
        if self._lane_offset == state.staged.buffer.nbytes:
            self._end_lane()
        return len(piece)

    def _end_lane(self) -> None:
        self._lane.popleft().staged.users -= 1
        self._lane_offset = -1

    def clear(self) -> None:
        """Forget everything after the peer has gone."""
        while self._waiting:
            self._drop_first()
        while self._lane:
            self._end_lane()

    def _advance(self, waiting: QueuedFrame, send: Sender) -> None:
        if self._offset < 0:
            send(waiting.parts, False)
            self._offset = 0
            self.progress += 1
        if waiting.staged is None:
            return
        data = memoryview(waiting.staged.buffer)
        while self._offset < len(data):
            piece = data[self._offset : self._offset + CHUNK_BYTES]
            head = frame(FrameKind.CHUNK, Chunk(waiting.reference.transfer, self._offset, len(piece)))
            waiting.staged.trackers.append(send((head, piece), True))
            self._offset += len(piece)
            self.progress += 1

    def _drop_first(self) -> None:
        waiting = self._waiting.popleft()
        self._offset = -1
        if waiting.staged is not None:
            waiting.staged.users -= 1


class IncomingTransfer:
    """A payload that arrives in chunks, in order, in one buffer of checked size."""

    def __init__(self, message: Any, reference: Chunked, buffer: np.ndarray) -> None:
        self.message = message
        self.transfer = reference.transfer
        self.buffer = buffer
        self._filled = 0

    def place(self, chunk: Chunk) -> memoryview:
        """Return the memory for the next chunk; `FrameError` ``chunk`` if it is not the expected one."""
        left = self.buffer.nbytes - self._filled
        if (chunk.transfer, chunk.offset, chunk.nbytes) != (self.transfer, self._filled, min(left, CHUNK_BYTES)):
            raise FrameError("chunk")
        return memoryview(self.buffer)[self._filled : self._filled + chunk.nbytes]

    def took(self, chunk: Chunk, stored: int) -> bool:
        """Note a chunk that was read into its place; return whether the payload is complete."""
        if stored != chunk.nbytes:
            raise FrameError("chunk")
        self._filled += stored
        return self._filled == self.buffer.nbytes


COMMITTED = "committed"
"""File name of the committed fragments in a `BlockDescriptor`; its slot is a fragment, its generation a version."""


def stage_without_copy(payload: np.ndarray, queue: SendQueue) -> tuple[BlockDescriptor | Chunked, StagedBuffer | None]:
    """Return the reference and the bytes for a payload that follows its message without a copy; it must not change."""
    return Chunked(queue.next_transfer(), payload.nbytes), StagedBuffer(payload.view(np.uint8))


class UpdatePublisher:
    """The syncer's side of updates; ``committed`` is the file of the committed fragments, empty across machines."""

    def __init__(self, sizes: Sequence[int], committed: str) -> None:
        self._sizes = list(sizes)
        self._staging = StagingArea()
        self.committed = committed

    def reference(
        self, fragment: int, version: int, payload: np.ndarray, queue: SendQueue, is_shared: bool = True
    ) -> tuple[BlockDescriptor | Chunked, StagedBuffer | None]:
        """Return the place of this version for the receiver, and the bytes that must follow the message, if any.

        `ValueError` if the payload is not float32 of the fragment's size.
        """
        if payload.dtype != np.float32 or payload.shape != (self._sizes[fragment],):
            raise ValueError(
                f"an update of fragment {fragment} has shape {payload.shape} and type {payload.dtype}; "
                f"expected ({self._sizes[fragment]},) and float32"
            )
        if not is_shared:
            return stage_without_copy(payload, queue)
        if self.committed:
            return BlockDescriptor(COMMITTED, fragment, version, payload.nbytes), None
        staged = self._staging.put(fragment, version, payload)
        return Chunked(queue.next_transfer(), staged.buffer.nbytes), staged
