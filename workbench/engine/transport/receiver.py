"""Received messages: checked, joined with their payloads, stored under handles."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
import zmq

from workbench.algorithms.codecs import CODECS
from workbench.engine.transport.blocks import BlockDescriptor
from workbench.engine.transport.frames import (
    Buffer,
    Chunk,
    Chunked,
    FrameError,
    FrameKind,
    body_of,
    decode_reference,
    decoded,
    payload_bytes,
)
from workbench.engine.transport.incoming_states import IncomingState, StateFolder
from workbench.engine.transport.sockets import ReceivedFrame
from workbench.engine.transport.tcp_info import received_bytes
from workbench.engine.transport.transfers import BufferPool, IncomingTransfer
from workbench.protocol.messages import BULK, Fragment, PeerState, StateCopy, Update

CHUNK_HEAD_MAX = 128


class PayloadLease(NamedTuple):
    """A payload in use, the function to call when it is released, and its place in a mapped file.

    A state has its ``file``, or the error that kept it from getting one.
    """

    array: np.ndarray
    give_back: Callable[[], None]
    place: BlockDescriptor | None
    file: Path | OSError | None


class ReceivedPayloads:
    """Payloads by handle."""

    def __init__(self) -> None:
        self._held: dict[int, PayloadLease] = {}
        self._next = 0

    def __len__(self) -> int:
        return len(self._held)

    def keep(
        self,
        array: np.ndarray,
        give_back: Callable[[], None],
        place: BlockDescriptor | None = None,
        file: Path | OSError | None = None,
    ) -> int:
        """Store a payload under a new handle; it is read-only, and its buffer is reused after its release."""
        self._next += 1
        view = array.view()
        view.flags.writeable = False
        self._held[self._next] = PayloadLease(view, give_back, place, file)
        return self._next

    def get(self, handle: int) -> np.ndarray:
        """Return the payload, read-only; `KeyError` if it was released."""
        return self._held[handle].array

    def place(self, handle: int) -> BlockDescriptor | None:
        """Return where another process of this machine finds a payload, None for one that came over the network."""
        return self._held[handle].place if handle in self._held else None

    def file(self, handle: int) -> Path | None:
        """Return the file of a state, if it has one; raise the `OSError` of one that could not be stored."""
        file = self._held[handle].file
        if isinstance(file, OSError):
            raise file
        return file

    def release(self, handle: int) -> None:
        """Release a payload; an unknown handle is ignored."""
        held = self._held.pop(handle, None)
        if held is not None:
            held.give_back()


class Receiver:
    """Messages from one peer, each with its payload.

    ``decode`` and ``check`` raise `FrameError` for an invalid message. ``mapped(message, descriptor)`` makes a payload
    in a block usable and returns its handle. ``pool`` has buffers for payloads in chunks, and states go to ``states``.
    """

    def __init__(
        self,
        decode: Callable[[Any], Any],
        check: Callable[[Any], None],
        sizes: Sequence[int],
        mapped: Callable[[Any, BlockDescriptor], int],
        payloads: ReceivedPayloads,
        pool: BufferPool,
        states: StateFolder | None = None,
    ) -> None:
        self._decode = decode
        self._check = check
        self._sizes = sizes
        self._mapped = mapped
        self._payloads = payloads
        self._pool = pool
        self._states = states
        self._arriving: IncomingTransfer | None = None
        self._state: IncomingState | None = None
        self._chunk: Chunk | None = None
        self._stored_bytes = self._bytes_at_sample = 0
        self.fd = -1
        """File descriptor of the bulk channel, -1 before anything came over it."""
        self.counted: list[str] = []
        """Errors of messages that are passed on without their payload."""

    def place(self, head: Buffer) -> memoryview | None:
        """Return the memory for the second part of a frame: the payload's buffer for the expected chunk."""
        self._chunk = None
        kind = head[1] if 2 <= len(head) <= CHUNK_HEAD_MAX else 0
        arriving = self._state if kind == FrameKind.PIECE else self._arriving
        if arriving is None or kind not in (FrameKind.CHUNK, FrameKind.PIECE):
            return None
        try:
            chunk = body_of(FrameKind(kind), head)
            space = arriving.place(chunk)
        except FrameError:
            return None
        self._chunk = chunk
        return space

    def take(self, kind: FrameKind, part: ReceivedFrame, channel: int) -> Any:
        """Return the message that a frame completes, None if more is to come.

        With a `FrameError` the frame is dropped, and on bulk a payload of which only a piece came.
        """
        if channel == BULK and self.fd < 0 and part.source is not None:
            self.fd = int(part.source.get(zmq.SRCFD))
        self._stored_bytes += max(part.stored, 0)
        if kind is FrameKind.CANCEL and channel == BULK:
            if self._state is not None and self._state.transfer == body_of(kind, part.head).transfer:
                self._abandon_state()
            return None
        if kind is FrameKind.CHUNK and channel == BULK:
            return self._take_chunk(part)
        if kind is FrameKind.PIECE and channel == BULK:
            return self._take_piece(part)
        # A sender puts no message between the chunks of a payload, so an incomplete one will stay incomplete.
        if channel == BULK:
            self._abandon_payload()
        if kind not in (FrameKind.MESSAGE, FrameKind.STATE) or part.surplus:
            raise FrameError("garbled")
        message = decoded(self._decode, part.head[2:])
        self._check(message)
        if kind is FrameKind.STATE:
            self._begin_state(message, part, channel)
            return None
        if not isinstance(message, Fragment | Update | StateCopy | PeerState):
            if part.body is not None:
                raise FrameError("garbled")
            return message
        # The sender's handle means nothing here, and must not name a payload of this process.
        message.handle = -1
        if channel != BULK or part.body is None or len(part.body) > 512:
            raise FrameError("reference")
        return self._with_payload(message, decoded(decode_reference, part.body))

    def arriving_part(self) -> tuple[int, int] | None:
        """Return the checkpoint whose part is arriving in pieces, and its bytes so far; None without one."""
        state = self._state
        if state is None or not (isinstance(state.message, StateCopy) and state.message.snapshot):
            return None
        return state.message.number, state.arrived_bytes

    def sample_flow(self) -> bool:
        """Return whether a payload is incomplete, and bytes have arrived since the last call."""
        if self._arriving is None and self._state is None:
            return False
        # ZeroMQ shows only whole frames, and on a slow link a chunk takes longer than a time limit.
        before = self._bytes_at_sample
        self._bytes_at_sample = self._stored_bytes + received_bytes(self.fd)
        return self._bytes_at_sample != before

    @property
    def is_receiving_state(self) -> bool:
        """Whether a peer's state is incomplete."""
        return self._state is not None and self.arriving_part() is None

    def abandon(self) -> None:
        """Forget incomplete payloads."""
        self._abandon_payload()
        self._abandon_state()

    def _abandon_state(self) -> None:
        if self._state is not None:
            self._state.discard()
            self._state = None

    def _begin_state(self, message: Any, part: ReceivedFrame, channel: int) -> None:
        """Start a state whose bytes come in pieces between other messages."""
        if not isinstance(message, StateCopy | PeerState) or channel != BULK or part.body is None:
            raise FrameError("garbled")
        reference = decoded(decode_reference, part.body)
        if not isinstance(reference, Chunked) or reference.nbytes != message.nbytes:
            raise FrameError("size")
        self._abandon_state()
        message.handle = -1
        self._state = IncomingState(message, reference, self._states)

    def _take_piece(self, part: ReceivedFrame) -> Any:
        arriving = self._state
        chunk = self._chunk
        if arriving is None or chunk is None or part.surplus:
            raise FrameError("chunk")
        if not arriving.took(chunk, part.stored):
            return None
        self._state = None
        message = arriving.message
        data = arriving.finish()
        # The part of a checkpoint keeps its error, so that the checkpoint fails with the true cause.
        if arriving.error is None or arriving.path is not None:
            message.handle = self._payloads.keep(data, arriving.discard, file=arriving.error or arriving.path)
        return message

    def _abandon_payload(self) -> None:
        if self._arriving is not None:
            self._pool.give(self._arriving.buffer)
            self._arriving = None

    def _with_payload(self, message: Any, reference: Any) -> Any:
        expected = payload_bytes(message, self._sizes)
        fits = reference.nbytes == expected and (not isinstance(message, Fragment) or message.nbytes == expected)
        if isinstance(reference, BlockDescriptor):
            try:
                # Mapped even if the size is wrong: only its release gives the slot back to the sender.
                message.handle = self._mapped(message, reference)
                if not fits:
                    self._payloads.release(message.handle)
                    raise FrameError("size")
            except FrameError as error:
                return self._without(message, str(error))
            return message
        if not fits:
            return self._without(message, "size")
        self._arriving = IncomingTransfer(message, reference, self._pool.take(expected))
        return None

    def _without(self, message: Any, reason: str) -> Any:
        """Pass on a FRAGMENT or a state without its payload, so that its loss is known; an UPDATE will be
        sent again.
        """
        if isinstance(message, Update):
            raise FrameError(reason)
        self.counted.append(reason)
        message.handle = -1
        return message

    def _take_chunk(self, part: ReceivedFrame) -> Any:
        arriving = self._arriving
        chunk = self._chunk
        try:
            if arriving is None or chunk is None or part.surplus:
                raise FrameError("chunk")
            if not arriving.took(chunk, part.stored):
                return None
        except FrameError:
            self.abandon()
            raise
        self._arriving = None
        return self._whole(arriving)

    def _whole(self, arriving: IncomingTransfer) -> Any:
        message = arriving.message
        buffer = arriving.buffer
        message.handle = self._payloads.keep(view_as_elements(message, buffer), lambda: self._pool.give(buffer))
        return message


def view_as_elements(message: Any, payload: np.ndarray) -> np.ndarray:
    """Return payload bytes as a vector of the codec's type; states, differences and other codecs stay bytes."""
    if isinstance(message, Update) and message.nbytes:
        return payload
    if isinstance(message, StateCopy | PeerState) or (isinstance(message, Fragment) and message.codec not in CODECS):
        return payload
    return payload.view(CODECS[message.codec].dtype if isinstance(message, Fragment) else np.float32)
