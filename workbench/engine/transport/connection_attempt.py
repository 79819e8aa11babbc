"""The two sockets with which a process connects to a `SyncerWire`."""

import time
from contextlib import suppress
from typing import Any

import zmq

from workbench.engine.remote.auth import ClientKeys, secure_client
from workbench.engine.transport.frames import Buffer, FrameKind, Opened, ShardRoutes, body_of, frame
from workbench.engine.transport.sockets import (
    GONE_EVENTS,
    Socket,
    SocketMonitor,
    block_name,
    connect,
    make_socket,
    nowhere,
    receive,
    transmit,
)
from workbench.engine.transport.transfers import ChannelFull, PeerUnreachable
from workbench.protocol.messages import BULK, CONTROL

KEY_REFUSED = (
    "the syncer's key check refused this process: its public key is not on the syncer's list, "
    "or the server key is another's"
)
POLL_EVERY_MS = 20
REASON_MAX = 300
RECONNECT_NEVER_MS = 1 << 30
"""A pause that no attempt outlasts. A socket that is told not to reconnect discards its unread frames with its peer."""


class ConnectionAttempt:
    """One connection of a learner or a shard: it is being made, is open, or was refused.

    The random ``identity`` names it on both channels, control and bulk. ``number`` is given by the syncer, -1 before.
    ``refusal`` is the syncer's reason, else empty. ``routes`` name the shards of a syncer that has some.
    """

    def __init__(
        self, context: zmq.Context[Any], identity: bytes, addresses: tuple[str, str], keys: ClientKeys | None
    ) -> None:
        self.since = time.monotonic()
        self.identity = identity
        self.number = -1
        self.gone = False
        self.refusal = ""
        self.committed = ""
        self.routes: ShardRoutes | None = None
        self._answers: dict[int, Opened] = {}
        self.sockets: list[Socket] = []
        self._monitors: list[SocketMonitor] = []
        for channel in (CONTROL, BULK):
            socket = make_socket(context, zmq.DEALER, channel)
            self.sockets.append(socket)
            socket.identity = identity
            socket.reconnect_ivl = RECONNECT_NEVER_MS
            if keys is not None:
                secure_client(socket, keys)
            self._monitors.append(SocketMonitor(socket, GONE_EVENTS))
            connect(socket, addresses[channel])

    @property
    def waited(self) -> list[Socket]:
        return [*self.sockets, *(monitor.socket for monitor in self._monitors)]

    @property
    def block_name(self) -> str:
        return block_name(self.identity)

    def check_channels(self, readable: set[Any] | None = None) -> None:
        """Check whether a channel ended, or only those whose monitor is ``readable``."""
        for monitor in self._monitors:
            if readable is None or monitor.socket in readable:
                for event in monitor.events():
                    self.fail(KEY_REFUSED if event == zmq.EVENT_HANDSHAKE_FAILED_AUTH else "")

    def fail(self, reason: str) -> None:
        """Note the end of the connection; the first reason with a text is kept."""
        self.gone = True
        self.refusal = self.refusal or reason

    def handle_frame(self, kind: FrameKind, head: Buffer, channel: int) -> bool:
        """Handle a frame about the connection itself; return whether it was one."""
        if kind is FrameKind.OPENED:
            if self.opened(channel, body_of(kind, head)):
                self.refusal = ""
        elif kind is FrameKind.REFUSAL:
            self.fail(body_of(kind, head).reason[:REASON_MAX])
        elif kind is FrameKind.GOODBYE:
            self.fail("")
        else:
            return kind is FrameKind.PING
        return True

    def opened(self, channel: int, answer: Opened) -> bool:
        """Note the syncer's answer on a channel; return whether the connection is now open on both."""
        self._answers[channel] = answer
        if self.number >= 0 or len(self._answers) < len(self.sockets):
            return False
        if self._answers[CONTROL] != self._answers[BULK] or answer.connection < 0:
            self.fail("the two channels were answered by different syncers")
            return False
        self.number = answer.connection
        self.committed = answer.committed
        self.routes = answer.routes
        return True

    def part(self, limit_ms: int) -> None:
        """Announce the end of the connection, and wait at most ``limit_ms`` until the other end has read everything."""
        control = self.sockets[CONTROL]
        until = time.monotonic() + limit_ms / 1e3
        if self.number >= 0 and limit_ms:
            with suppress(ChannelFull, PeerUnreachable):
                transmit(control, (frame(FrameKind.GOODBYE),))
        # The syncer answers GOODBYE once it has read that far. Closing earlier would discard unsent frames (linger 0).
        while self.number >= 0 and not self.gone and time.monotonic() < until:
            control.poll(min(limit_ms, POLL_EVERY_MS))
            while (part := receive(control, nowhere)) is not None:
                self.gone = self.gone or bytes(part.head[1:2]) == bytes((FrameKind.GOODBYE,))
            self.check_channels()

    def close(self) -> None:
        """Close sockets and monitors."""
        for monitor in self._monitors:
            monitor.close()
        for socket in self.sockets:
            socket.close()
