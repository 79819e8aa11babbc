"""A joining learner fetches a state from its donor's `workbench.engine.transport.state_server.StateServer`."""

import threading
import time
from collections.abc import Callable
from contextlib import closing

import numpy as np
import zmq

from workbench.engine.remote.auth import ClientKeys, KeyPair, checked_key, host_and_port, secure_client
from workbench.engine.transport.frames import (
    Buffer,
    Chunk,
    Chunked,
    FrameError,
    FrameKind,
    ServedState,
    body_of,
    frame,
    kind_of,
)
from workbench.engine.transport.incoming_states import IncomingState
from workbench.engine.transport.sockets import (
    GONE_EVENTS,
    Socket,
    SocketMonitor,
    connect,
    make_context,
    make_socket,
    receive,
)
from workbench.errors import ConfigError
from workbench.protocol.messages import BULK, PeerState

POLL_MS = 50


class StateFetch:
    """The fetch of one state, in a thread that starts at once.

    Parameters
    ----------
    message
        The header that announces the state.
    served
        Where it lies, and the ticket for it.
    limit_s
        Longest wait for the next piece.
    on_end
        Called from the thread when it has the state, or has failed.
    is_cut
        Returns whether an injected fault cuts the link now.

    Attributes
    ----------
    is_over
        Whether ``data`` or ``failure`` is set.
    data
        The state, uint8 (nbytes,).
    failure
        Why it did not arrive.
    """

    def __init__(
        self,
        message: PeerState,
        served: ServedState,
        limit_s: float,
        on_end: Callable[[], object] = bool,
        is_cut: Callable[[], bool] = bool,
    ) -> None:
        self.address = served.address
        self.is_over = False
        self.data: np.ndarray | None = None
        self.failure: str | None = None
        self._served = served
        self._limit_s = limit_s
        self._on_end = on_end
        self._is_cut = is_cut
        self._is_cancelled = False
        self._incoming = IncomingState(message, Chunked(transfer=0, nbytes=served.nbytes), folder=None)
        threading.Thread(target=self._run, name="fetch", daemon=True).start()

    @property
    def arrived_bytes(self) -> int:
        return self._incoming.arrived_bytes

    def cancel(self) -> None:
        """Let the thread end, without waiting for it."""
        self._is_cancelled = True

    def _run(self) -> None:
        try:
            with (
                make_context() as context,
                make_socket(context, zmq.DEALER, BULK) as socket,
                closing(SocketMonitor(socket, GONE_EVENTS)) as monitor,
            ):
                self._request(socket)
                self.data = self._receive_pieces(socket, monitor)
        except (OSError, ConfigError, FrameError, zmq.ZMQError) as error:
            self.failure = str(error)
            self._incoming.discard()
        finally:
            self.is_over = True
            self._on_end()

    def _request(self, socket: Socket) -> None:
        host_and_port(self.address)  # refuses any other transport than tcp
        secret = checked_key(self._served.ticket, "the ticket")
        server_key = checked_key(self._served.server_key, "the donor's key")
        secure_client(socket, ClientKeys(KeyPair(zmq.curve_public(secret), secret), server_key))
        connect(socket, self.address)
        try:
            socket.send(frame(FrameKind.FETCH), zmq.NOBLOCK)
        except zmq.Again:
            raise OSError("nothing answers there") from None

    def _receive_pieces(self, socket: Socket, monitor: SocketMonitor) -> np.ndarray:
        """Return the state, uint8 (nbytes,); `OSError` if the donor goes, refuses or falls silent."""
        deadline_s = time.monotonic() + self._limit_s
        while not self._is_cancelled:
            if time.monotonic() > deadline_s:
                raise OSError(f"nothing has arrived for {self._limit_s:g} s")
            if self._is_cut():
                time.sleep(POLL_MS / 1e3)
            elif socket.poll(POLL_MS):
                if self._receive_piece(socket):
                    return self._finish()
                deadline_s = time.monotonic() + self._limit_s
            elif monitor.events():
                raise OSError("the connection has ended" if self.arrived_bytes else "no connection could be made")
        raise OSError("the state is not needed any more")

    def _receive_piece(self, socket: Socket) -> bool:
        """Store the piece that waits at the socket; return whether it was the last."""
        received = receive(socket, self._find_destination)
        if received is None:
            return False
        if kind_of(received.head) is FrameKind.REFUSAL:
            raise OSError(f"{body_of(FrameKind.REFUSAL, received.head).reason:.300}")
        return self._incoming.add_chunk(_read_piece_header(received.head), received.stored)

    def _find_destination(self, identity: bytes, head: Buffer) -> memoryview:
        return self._incoming.find_destination(_read_piece_header(head))

    def _finish(self) -> np.ndarray:
        data = self._incoming.finish()
        if self._incoming.error is not None:
            raise self._incoming.error
        return data


def _read_piece_header(head: Buffer) -> Chunk:
    if kind_of(head) is not FrameKind.PIECE:
        raise FrameError("garbled")
    header: Chunk = body_of(FrameKind.PIECE, head)
    return header
