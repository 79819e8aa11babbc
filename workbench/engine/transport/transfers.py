"""Payloads in transfer: the queue to be sent, chunks that arrive, and buffers for both."""

from bisect import bisect_left, insort
from collections import deque
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

import numpy as np

from workbench.algorithms.jit import aligned
from workbench.engine.transport.blocks import BlockDescriptor
from workbench.engine.transport.frames import CHUNK_BYTES, PIECE_BYTES, Chunk, Chunked, FrameError, FrameKind, frame

POOL_BYTES_MAX = 1 << 30
"""Most bytes that a `BufferPool` keeps in free buffers."""
COMMITTED = "committed"
"""File name of the committed fragments in a `BlockDescriptor`; its slot is a fragment, its generation a version."""


class BufferPool:
    """Byte buffers, reused because fresh memory of megabytes costs more in page faults than a copy.

    A buffer also serves smaller payloads. Fragments differ in size, so buffers of exact sizes would add up to a whole
    model for each learner. With ``reuses=False``, every buffer is new.
    """

    def __init__(self, reuses: bool = True) -> None:
        self._reuses = reuses
        self._free: list[np.ndarray] = []  # by ascending size
        self._free_bytes = 0
        self._lent_by_address: dict[int, np.ndarray] = {}

    def take(self, nbytes: int) -> np.ndarray:
        """Lend a buffer, uint8 (nbytes,), that is aligned to 64 bytes."""
        if not self._reuses:
            return aligned((nbytes,), np.uint8, is_zeroed=False)

        allocation = None
        if self._free:
            # Take the smallest that is large enough. If there is none, take the largest, which a new one replaces.
            first_fitting = bisect_left(self._free, nbytes, key=len)
            largest = len(self._free) - 1
            allocation = self._free.pop(min(first_fitting, largest))
            self._free_bytes -= allocation.nbytes
        if allocation is None or allocation.nbytes < nbytes:
            allocation = aligned((nbytes,), np.uint8, is_zeroed=False)

        self._lent_by_address[allocation.ctypes.data] = allocation
        return allocation[:nbytes]

    def give(self, buffer: np.ndarray) -> None:
        """Accept a lent buffer back. It is kept for reuse, unless the pool is full."""
        allocation = self._lent_by_address.pop(buffer.ctypes.data, None)
        if allocation is None:
            return
        if self._free_bytes + allocation.nbytes <= POOL_BYTES_MAX:
            self._free_bytes += allocation.nbytes
            insort(self._free, allocation, key=len)


class StagedBuffer:
    """Buffer of zero-copy sends, uint8 (nbytes,), which must not change until ZeroMQ has sent it to all peers."""

    def __init__(self, buffer: np.ndarray) -> None:
        self.buffer = buffer
        self.queued_sends = 0
        self.trackers: list[Any] = []  # one `zmq.MessageTracker` for each chunk that was handed to ZeroMQ

    def is_idle(self) -> bool:
        """Return whether neither a queue nor ZeroMQ still needs the bytes. Trackers of finished sends are dropped."""
        self.trackers = [tracker for tracker in self.trackers if not tracker.done]
        return self.queued_sends == 0 and not self.trackers


class StagingArea:
    """Copies of payloads for several peers, one for each version of a fragment, kept while they are sent."""

    def __init__(self) -> None:
        self._staged: dict[tuple[int, int], StagedBuffer] = {}  # by fragment and version

    def put(self, fragment: int, version: int, payload: np.ndarray) -> StagedBuffer:
        """Return the copy of a version that all peers share, and make it if there is none.

        A copy is needed because a slow link may still be sending when later merges overwrite the syncer's array.

        Parameters
        ----------
        fragment, version
            The key of the copy.
        payload
            The params of that version, float32 (size,).
        """
        staged = self._staged.get((fragment, version))
        if staged is not None:
            return staged

        payload_bytes = np.ascontiguousarray(payload).reshape(-1).view(np.uint8)
        staged = self._recycle_buffer(payload_bytes.nbytes)
        staged.buffer[:] = payload_bytes
        self._staged[fragment, version] = staged
        return staged

    def _recycle_buffer(self, nbytes: int) -> StagedBuffer:
        """Remove all idle copies. Return one of them that has this size, or else a new buffer."""
        idle_keys = [key for key, staged in self._staged.items() if staged.is_idle()]
        idle_buffers = [self._staged.pop(key) for key in idle_keys]
        for staged in idle_buffers:
            if staged.buffer.nbytes == nbytes:
                return staged
        return StagedBuffer(aligned((nbytes,), np.uint8, is_zeroed=False))


class QueuedFrame(NamedTuple):
    """A frame that waits for its channel. If it has a ``staged`` payload, that follows it in chunks."""

    parts: tuple[bytes, ...]
    reference: Any = None  # a `Chunked`, if there is a staged payload
    staged: StagedBuffer | None = None
    update: tuple[int, int] | None = None
    """Fragment and version of an UPDATE, reported when its last byte is handed over."""


class QueuedState(NamedTuple):
    """A message in the lane for states, with a payload that follows in pieces."""

    parts: tuple[bytes, ...]
    reference: Chunked
    staged: StagedBuffer
    number: int
    """Number of the checkpoint, or else of the request for the state."""
    is_checkpoint: bool


class ChannelFull(Exception):
    """The channel takes no more now."""


class PeerUnreachable(Exception):
    """The peer is gone."""


type Sender = Callable[[tuple[Any, ...], bool], Any]
"""Function that sends the parts of a frame, as `COPY` or `ZERO_COPY`; in the latter case it returns a tracker.

It raises `ChannelFull` or `PeerUnreachable`.
"""
COPY = False
ZERO_COPY = True


class SendQueue:
    """Frames of one channel to one peer, first in, first out, with a separate lane for states.

    The queue `is_full` when ``limit`` frames wait. States are sent while no frame waits. So that fragments cannot keep
    a joiner waiting for ever, the lane also earns credit while it holds a state for one: after each payload, it may
    send as many bytes ahead of the waiting frames.
    """

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._frames: deque[QueuedFrame] = deque()
        self._states: deque[QueuedState] = deque()
        # Payload bytes sent of the first frame and of the first state; None until its message has been sent.
        self._frame_sent_bytes: int | None = None
        self._state_sent_bytes: int | None = None
        self._state_credit_bytes = 0  # below 0 after a piece that was larger than the credit
        self._last_transfer = 0
        self.progress = 0
        """Frames handed over so far."""

    def __len__(self) -> int:
        return len(self._frames) + len(self._states)

    @property
    def is_full(self) -> bool:
        """Whether the waiting frames have reached the limit. States do not count."""
        return len(self._frames) >= self._limit

    def allocate_transfer(self) -> int:
        """Return a new transfer number, by which the chunks or pieces of a payload refer to it."""
        self._last_transfer += 1
        return self._last_transfer

    def put(self, queued: QueuedFrame) -> None:
        """Append a frame, even if the queue is full."""
        if queued.staged is not None:
            queued.staged.queued_sends += 1
        self._frames.append(queued)

    def put_state(self, state: QueuedState) -> None:
        """Append a learner's state to the separate queue for states.

        A state for a checkpoint replaces any for an earlier checkpoint, for which nobody waits any more.
        """
        if state.is_checkpoint:
            self._remove_states(lambda queued: queued.is_checkpoint)
        state.staged.queued_sends += 1
        self._states.append(state)

    def cancel_state(self, number: int | None) -> None:
        """Stop sending the state for request ``number``, or with None for any request. States for checkpoints stay.

        If the receiver has the beginning of the state, a CANCEL frame tells it to drop that.
        """

        def is_cancelled(state: QueuedState) -> bool:
            if state.is_checkpoint:
                return False
            return number is None or state.number == number

        has_begun_state = self._state_sent_bytes is not None
        if has_begun_state and is_cancelled(self._states[0]):
            cancel = frame(FrameKind.CANCEL, self._states[0].reference)
            self.put(QueuedFrame(parts=(cancel,)))
        self._remove_states(is_cancelled)

    def _remove_states(self, should_remove: Callable[[QueuedState], bool]) -> None:
        if self._states and should_remove(self._states[0]):
            self._drop_first_state()  # it may be partly sent, so its progress must be reset too
        self._states = deque(state for state in self._states if not should_remove(state))

    def pump(self, send: Sender) -> list[tuple[int, int]]:
        """Send as much as the channel takes. Return fragment and version of each UPDATE that this completed.

        Learners' states go last. But while one waits for a joining learner, each payload that is sent earns them
        credit: as many bytes, which they may send ahead of the waiting frames.
        """
        sent_updates = []
        try:
            while self._frames:
                # States spend their credit only between frames, never between the chunks of one payload.
                while self._states and self._state_credit_bytes > 0 and self._frame_sent_bytes is None:
                    self._state_credit_bytes -= self._send_state_piece(send)

                queued = self._frames[0]
                self._send_frame(queued, send)
                self._drop_first_frame()
                if queued.staged is not None and self._states and self._has_state_for_joiner():
                    self._state_credit_bytes += queued.staged.buffer.nbytes
                if queued.update is not None:
                    sent_updates.append(queued.update)

            # Last, so that a state, which is as large as the model, does not hold up fragments.
            while self._states:
                piece_bytes = self._send_state_piece(send)
                if self._state_credit_bytes > 0:  # an idle channel uses credit up, but causes no debt
                    self._state_credit_bytes = max(0, self._state_credit_bytes - piece_bytes)
            self._state_credit_bytes = 0
        except ChannelFull:
            pass  # back-pressure: the next call continues after the bytes that were sent
        return sent_updates

    def _has_state_for_joiner(self) -> bool:
        return any(not state.is_checkpoint for state in self._states)

    def _send_frame(self, queued: QueuedFrame, send: Sender) -> None:
        """Send what remains of the first frame: its message, then its payload in chunks."""
        if self._frame_sent_bytes is None:
            send(queued.parts, COPY)
            self._frame_sent_bytes = 0
            self.progress += 1
        if queued.staged is None:  # it has no chunks
            return

        payload = memoryview(queued.staged.buffer)
        while self._frame_sent_bytes < len(payload):
            offset = self._frame_sent_bytes
            chunk = payload[offset : offset + CHUNK_BYTES]
            header = Chunk(transfer=queued.reference.transfer, offset=offset, nbytes=len(chunk))
            tracker = send((frame(FrameKind.CHUNK, header), chunk), ZERO_COPY)
            queued.staged.trackers.append(tracker)
            self._frame_sent_bytes += header.nbytes
            self.progress += 1

    def _send_state_piece(self, send: Sender) -> int:
        """Send the next piece of the first state, after its message if that is unsent. Return its size [bytes]."""
        state = self._states[0]
        if self._state_sent_bytes is None:
            send(state.parts, COPY)
            self._state_sent_bytes = 0

        offset = self._state_sent_bytes
        piece = memoryview(state.staged.buffer)[offset : offset + PIECE_BYTES]
        header = Chunk(transfer=state.reference.transfer, offset=offset, nbytes=len(piece))
        tracker = send((frame(FrameKind.PIECE, header), piece), ZERO_COPY)
        state.staged.trackers.append(tracker)
        self._state_sent_bytes += header.nbytes
        self.progress += 1

        if self._state_sent_bytes == state.staged.buffer.nbytes:
            self._drop_first_state()
        return header.nbytes

    def clear(self) -> None:
        """Drop all frames and states, after the peer has gone."""
        while self._frames:
            self._drop_first_frame()
        while self._states:
            self._drop_first_state()

    def _drop_first_frame(self) -> None:
        queued = self._frames.popleft()
        self._frame_sent_bytes = None
        if queued.staged is not None:
            queued.staged.queued_sends -= 1

    def _drop_first_state(self) -> None:
        state = self._states.popleft()
        self._state_sent_bytes = None
        state.staged.queued_sends -= 1


class IncomingTransfer:
    """A payload that arrives in chunks, in order.

    Parameters
    ----------
    message
        The message to which it belongs.
    reference
        The message's announcement of the chunks.
    buffer
        Receives the payload, uint8 (nbytes,). The caller has checked its size.
    """

    def __init__(self, message: Any, reference: Chunked, buffer: np.ndarray) -> None:
        self.message = message
        self.transfer = reference.transfer
        self.buffer = buffer
        self._arrived_bytes = 0

    def find_destination(self, chunk: Chunk) -> memoryview:
        """Return the memory for the next chunk; `FrameError` ``chunk`` if it is not the expected one."""
        offset = self._arrived_bytes
        nbytes = min(self.buffer.nbytes - offset, CHUNK_BYTES)
        if chunk.transfer != self.transfer or chunk.offset != offset or chunk.nbytes != nbytes:
            raise FrameError("chunk")
        return memoryview(self.buffer)[offset : offset + nbytes]

    def add_chunk(self, chunk: Chunk, stored_bytes: int) -> bool:
        """Count a chunk that was read into its destination, and return whether the payload is complete."""
        if stored_bytes != chunk.nbytes:
            raise FrameError("chunk")
        self._arrived_bytes += stored_bytes
        return self._arrived_bytes == self.buffer.nbytes


def stage_without_copy(payload: np.ndarray, queue: SendQueue) -> tuple[BlockDescriptor | Chunked, StagedBuffer | None]:
    """Return the reference and the buffer with which a payload follows its message in chunks; it must not change."""
    reference = Chunked(transfer=queue.allocate_transfer(), nbytes=payload.nbytes)
    return reference, StagedBuffer(payload.view(np.uint8))


class UpdatePublisher:
    """The syncer's choice of how the payload of an UPDATE reaches a learner.

    ``committed_path`` names the file with the fragments' current versions for learners. It is "" across machines.
    """

    def __init__(self, fragment_sizes: Sequence[int], committed_path: str) -> None:
        self._fragment_sizes = list(fragment_sizes)
        self._staging = StagingArea()
        self.committed_path = committed_path

    def stage_update(
        self, fragment: int, version: int, payload: np.ndarray, queue: SendQueue, is_shared: bool = True
    ) -> tuple[BlockDescriptor | Chunked, StagedBuffer | None]:
        """Prepare a version of a fragment for sending to one learner.

        Parameters
        ----------
        fragment, version
            The version that the UPDATE names.
        payload
            Its params, float32 (size,). Any other shape or dtype raises `ValueError`.
        queue
            The learner's queue, which numbers the transfers in chunks.
        is_shared
            Whether this is the committed version, which is the same for all learners. Otherwise the payload is sent
            without a copy, and must not change.

        Returns
        -------
        reference
            Tells the learner where the payload is: in the syncer's file, or in chunks after the message.
        staged
            The bytes of those chunks, or None.
        """
        size = self._fragment_sizes[fragment]
        if payload.dtype != np.float32 or payload.shape != (size,):
            raise ValueError(
                f"an update of fragment {fragment} has shape {payload.shape} and type {payload.dtype}; "
                f"expected ({size},) and float32"
            )

        if not is_shared:
            return stage_without_copy(payload, queue)
        if self.committed_path:  # the learner is on this machine, and reads the syncer's file
            descriptor = BlockDescriptor(file=COMMITTED, slot=fragment, generation=version, nbytes=payload.nbytes)
            return descriptor, None

        staged = self._staging.put(fragment, version, payload)
        reference = Chunked(transfer=queue.allocate_transfer(), nbytes=staged.buffer.nbytes)
        return reference, staged
