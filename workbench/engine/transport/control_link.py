"""Framed msgpack messages over a connected stream socket, for a supervisor, its own processes and its clients.

A frame is four bytes of length and a msgpack map. What the socket does not take at once is queued, so whoever sends
must go on calling `ProcessLink.flush` or `ProcessLink.receive`, or call `ProcessLink.drain`. A peer that does not read
is disconnected when too much waits for it.
"""

import math
import select
import socket
import struct
import time
from collections.abc import Callable, Mapping, Sequence
from typing import Any, cast

import msgspec

LENGTH = struct.Struct("<I")
FRAME_BYTES_MAX = (1 << 32) - 1
"""Most that `LENGTH` can express. The largest plan of faults takes over 100 MB."""
WAITING_BYTES_MAX = 256 << 20
"""Most bytes of earlier messages behind which another one is queued."""
DRAIN_TURN_S = 1.0

_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(dict[str, Any]).decode


class ProcessLink[Outgoing: Mapping[str, object], Incoming: Mapping[str, object]]:
    """One end of a pair; it owns its socket, and only blocks in `receive` and `drain`.

    ``closed`` is set when the other end is gone, or sent an invalid frame. ``on_close`` is called once before the
    socket is closed, so that pollers can forget it. The types of the messages are not checked at run time.
    """

    def __init__(self, sock: socket.socket, frame_bytes_max: int = FRAME_BYTES_MAX) -> None:
        sock.setblocking(False)
        self.sock = sock
        self.closed = False
        self.on_close: Callable[[], Any] | None = None
        self._frame_bytes_max = frame_bytes_max
        self._incoming = bytearray()
        self._outgoing = bytearray()

    def fileno(self) -> int:
        """File descriptor, to be watched."""
        return self.sock.fileno()

    def split_reader(self) -> ProcessLink[Outgoing, Incoming]:
        """Return a link that takes over the reading, for another thread; this one must only send from now on."""
        reader: ProcessLink[Outgoing, Incoming] = ProcessLink(self.sock.dup(), self._frame_bytes_max)
        reader._incoming = self._incoming
        self._incoming = bytearray()
        return reader

    @property
    def waiting(self) -> bool:
        """Whether something waits to be sent."""
        return bool(self._outgoing) and not self.closed

    def send(self, message: Outgoing) -> bool:
        """Send a message, or queue it; return False if the other end is gone."""
        if self.closed:
            return False
        if len(self._outgoing) > WAITING_BYTES_MAX:
            self.close()
            return False
        data = _encode(message)
        self._outgoing += LENGTH.pack(len(data)) + data
        return self.flush()

    def flush(self) -> bool:
        """Send as much as the other end takes now; return False if it is gone."""
        while self._outgoing and not self.closed:
            try:
                sent = self.sock.send(self._outgoing)
            except BlockingIOError, InterruptedError:
                break
            except OSError:
                self._outgoing.clear()
                # Its last message may say why it ended. Then `read` returns that, and closes this end.
                if not self._has_unread_bytes():
                    self.close()
                return False
            del self._outgoing[:sent]
        return not self.closed

    def drain(self, timeout_s: float = math.inf) -> None:
        """Wait until all that is queued is sent, the other end is gone, or ``timeout_s`` seconds have passed."""
        until = time.monotonic() + timeout_s
        while self.flush() and self.waiting:
            left = until - time.monotonic()
            if left <= 0:
                return
            select.select([], [self.sock], [], min(left, DRAIN_TURN_S))

    def _has_unread_bytes(self) -> bool:
        try:
            return bool(self.sock.recv(1, socket.MSG_PEEK))
        except OSError:
            return False

    def read(self, ready: Sequence[int] | None = None) -> list[Incoming]:
        """Return complete messages; set `closed` at the end of the stream.

        With the file descriptors that are ``ready``, the socket is only read if it is one of them.
        """
        while not self.closed and (ready is None or self.fileno() in ready):
            try:
                data = self.sock.recv(1 << 18)
            except BlockingIOError, InterruptedError:
                break
            except OSError:
                data = b""
            if not data:
                self.close()
                break
            self._incoming += data
        return self._frames()

    def _frames(self) -> list[Incoming]:
        messages = []
        while len(self._incoming) >= LENGTH.size:
            (length,) = LENGTH.unpack_from(self._incoming)
            if length > self._frame_bytes_max:
                self._drop()
                break
            end = LENGTH.size + length
            if len(self._incoming) < end:
                break
            try:
                messages.append(_decode(memoryview(self._incoming)[LENGTH.size : end].tobytes()))
            except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
                self._drop()
                break
            del self._incoming[:end]
        return cast("list[Incoming]", messages)

    def _drop(self) -> None:
        self._incoming.clear()
        self.close()

    def receive(self, timeout_s: float) -> Incoming | None:
        """Wait for the next message; return None after ``timeout_s`` seconds or at the end of the stream."""
        until = time.monotonic() + timeout_s
        while True:
            frames = self._frames() or self.read()
            if frames:
                # The others go back into the buffer, for the next `receive` or `read`.
                for late in reversed(frames[1:]):
                    data = _encode(late)
                    self._incoming[:0] = LENGTH.pack(len(data)) + data
                return frames[0]
            left = until - time.monotonic()
            if self.closed or left <= 0:
                return None
            select.select([self.sock], [self.sock] if self.waiting else [], [], left)
            self.flush()

    def close(self) -> None:
        """Close this end; a second call does nothing."""
        if self.closed:
            return
        self.closed = True
        if self.on_close is not None:
            self.on_close()
            self.on_close = None  # it refers to this link, which only the garbage collector could then free
        self.sock.close()


def pair() -> tuple[ProcessLink, socket.socket]:
    """Return a link, and the socket of its other end for another process."""
    ours, child_end = socket.socketpair(socket.AF_UNIX, socket.SOCK_STREAM)
    return ProcessLink(ours), child_end
