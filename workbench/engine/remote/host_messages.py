"""Messages between the hosts of one learner, and their frames.

An order may hold a whole model. ZeroMQ takes only whole frames for a sign of life, so an order travels as a head
that describes its arrays, followed by their bytes in small pieces.
"""

from collections import deque
from collections.abc import Iterator
from typing import Any

import msgspec
import numpy as np

from workbench.training.devices.multihost import HostCommand

PIECE_BYTES = 256 << 10


class HostGreeting(msgspec.Struct, frozen=True, tag="greeting"):
    """First message of a host: its number, its name, and what it takes the learner to be."""

    number: int
    name: str
    claims: dict[str, str]


class HostSignal(msgspec.Struct, frozen=True, tag="notice"):
    """A host has got this signal, and the learner should leave."""

    signal: int


class GreetingReply(msgspec.Struct, frozen=True, tag="answer"):
    """Answer to a greeting: why this host cannot take part, "" when all are there."""

    refusal: str = ""


class Ping(msgspec.Struct, frozen=True, tag="ping"):
    """Liveness probe: sending it fails if the host is gone."""


class HostExit(msgspec.Struct, frozen=True, tag="end"):
    """The learner has left the run: exit code and last line of the first host."""

    code: int
    line: str


class ArrayPiece(msgspec.Struct, frozen=True, tag="piece"):
    """The next bytes of the arrays of the last order."""

    data: memoryview


def frames_of(order: HostCommand) -> Iterator[bytes]:
    """Yield the frames of an order; each is made when it is asked for."""
    arrays: list[np.ndarray] = []

    def describe(array: np.ndarray) -> tuple[str, tuple[int, ...]]:
        arrays.append(array)
        return str(array.dtype), array.shape

    yield msgspec.msgpack.encode(order, enc_hook=describe)
    for array in arrays:
        for piece in _pieces(np.ascontiguousarray(array)):
            yield msgspec.msgpack.encode(ArrayPiece(piece.data))


class FrameReader:
    """Reader of the leader's frames. Messages without arrays may come between the pieces of an order."""

    def __init__(self) -> None:
        messages = HostCommand | ArrayPiece | GreetingReply | Ping | HostExit
        self._decoder = msgspec.msgpack.Decoder(messages, dec_hook=self._allocate)
        self._unfilled: deque[np.ndarray] = deque()
        self._order: Any = None

    def read(self, frame: bytes) -> Any:
        """Return the message that this frame completes, else a `Ping`."""
        message = self._decoder.decode(frame)
        if isinstance(message, ArrayPiece):
            self._unfilled.popleft().data[:] = message.data
        elif isinstance(message, HostCommand):
            self._order = message
        else:
            return message
        if self._unfilled:
            return Ping()
        order = self._order
        self._order = None
        return order

    def _allocate(self, kind: type, description: Any) -> np.ndarray:
        dtype, shape = description
        array = np.empty(shape, dtype)
        self._unfilled += _pieces(array)
        return array


def _pieces(array: np.ndarray) -> list[np.ndarray]:
    """Return the bytes of a contiguous array as views, uint8 of at most `PIECE_BYTES`."""
    data = array.reshape(-1).view(np.uint8)
    return [data[begin : begin + PIECE_BYTES] for begin in range(0, data.size, PIECE_BYTES)]
