"""ZeroMQ sockets of the wire: creation, reading and monitoring."""

import errno
import math
import os
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, NamedTuple

import zmq
from zmq.utils.monitor import recv_monitor_message

from workbench.engine.remote.auth import host_and_port
from workbench.engine.runtime_folder import SOCKET_PATH_MAX
from workbench.engine.transport.frames import FRAME_BYTES_MAX, Buffer
from workbench.engine.transport.transfers import ChannelFull, PeerUnreachable
from workbench.errors import ConfigError

CONTROL_FRAMES_MAX = 1000
BULK_FRAMES_MAX = 8
"""Most frames that ZeroMQ holds for one peer and direction; on bulk they may be chunks of megabytes."""
BULK_THREADS_MAX = 62
"""Most threads for the bulk channel: a socket's affinity is a signed mask of 64 bits, of which control has one."""
BACKLOG = 128
PORT_TRIES = 64
SOCKET_NAMES = ("control", "bulk")
GONE_EVENTS = (
    zmq.EVENT_DISCONNECTED
    | zmq.EVENT_CLOSED
    | zmq.EVENT_HANDSHAKE_FAILED_NO_DETAIL
    | zmq.EVENT_HANDSHAKE_FAILED_PROTOCOL
    | zmq.EVENT_HANDSHAKE_FAILED_AUTH
)

# Plain numbers, since operators on ZeroMQ's enums run in Python.
READABLE = int(zmq.POLLIN)
LAST_PART = int(zmq.NOBLOCK)
EARLIER_PART = int(zmq.NOBLOCK | zmq.SNDMORE)

type Socket = zmq.Socket[Any]


class ReceivedFrame(NamedTuple):
    """One received frame.

    ``identity`` is the peer's, empty at a DEALER. ``body``, the second part, is None if there is none, or if it went
    into the place given for it, with ``stored`` bytes (else -1). With ``surplus`` there were more parts than a frame
    has; they were dropped. ``source`` knows the connection that it came over.
    """

    identity: bytes
    head: Buffer
    body: Buffer | None
    stored: int
    surplus: bool
    source: zmq.Frame | None = None


def endpoints(place: str) -> tuple[str, str]:
    """Return the addresses of control and bulk for a folder or ``tcp://HOST:PORT`` (bulk is at the next port).

    `ConfigError` if it is neither, or the folder's path is too long for a socket.
    """
    if "://" in place:
        host, port = host_and_port(place)
        return f"tcp://{host}:{port}", f"tcp://{host}:{port + 1}"
    paths = [str(Path(place) / name) for name in SOCKET_NAMES]
    longest = max(len(os.fsencode(path)) for path in paths)
    if longest > SOCKET_PATH_MAX:
        raise ConfigError(f"{place} makes socket paths of {longest} characters; at most {SOCKET_PATH_MAX} work")
    return f"ipc://{paths[0]}", f"ipc://{paths[1]}"


def block_name(identity: bytes) -> str:
    """Return the name of a learner's block file, which is equal at both ends."""
    return f"l-{identity.hex()}"


def nowhere(identity: bytes, head: Buffer) -> None:
    """Return no memory for second parts (`receive`)."""


def cipher_threads(learners: int, cores: int) -> int:
    """Return the threads for the bulk channel of a syncer with keys: one for each learner, and one that listens.

    One thread enciphers all of a connection. ZeroMQ gives a new connection to the thread with the fewest sockets, and
    the system spreads the threads over the cores. Learners may be added later, so there is one for each core at least.
    A thread counts a socket only once it has woken, so connections that arrive before that share it.

    >>> cipher_threads(3, cores=2), cipher_threads(3, cores=8), cipher_threads(500, cores=8)
    (4, 9, 62)
    """
    return min(max(learners, cores) + 1, BULK_THREADS_MAX)


def make_context(bulk_threads: int = 1) -> zmq.Context[Any]:
    """Return a context in which control has a thread of its own, so that heartbeats wait for no encrypted chunk."""
    context: zmq.Context[Any] = zmq.Context(io_threads=1 + bulk_threads)
    context.max_sockets = 4096
    return context


def make_socket(context: zmq.Context[Any], kind: int, channel: int) -> Socket:
    """Return a ROUTER or DEALER with bounded queues and frames."""
    socket = context.socket(kind)
    socket.linger = 0
    socket.maxmsgsize = FRAME_BYTES_MAX + 1024
    all_threads = (1 << int(context.get(zmq.IO_THREADS))) - 1
    socket.affinity = all_threads - 1 if channel else 1  # a bit for each thread
    socket.backlog = BACKLOG
    frames = BULK_FRAMES_MAX if channel else CONTROL_FRAMES_MAX
    socket.sndhwm = frames
    socket.rcvhwm = frames
    socket.handshake_ivl = 10_000
    if kind == zmq.ROUTER:
        # By default a ROUTER silently drops frames for a peer that is gone or whose queue is full.
        socket.router_mandatory = True
    else:
        socket.reconnect_ivl = -1  # a new connection is a new pair of sockets
        socket.connect_timeout = 5_000
    return socket


def bind(socket: Socket, address: str) -> str:
    """Bind a socket, or raise a one-line `ConfigError`.

    Return the address that it has got, with numbers in place of port 0 and of the name of an interface.
    """
    choose_family(socket, address)
    try:
        socket.bind(address)
    except zmq.ZMQError as error:
        taken = error.errno == errno.EADDRINUSE
        next_step = "end what holds it, or choose another address" if taken else "choose an address of this machine"
        raise ConfigError(f"cannot listen on {address}: {os.strerror(error.errno or 0)}; {next_step}") from error
    if address.startswith("ipc://"):
        os.chmod(address.removeprefix("ipc://"), 0o600)
    return socket.getsockopt_string(zmq.LAST_ENDPOINT)


def connect(socket: Socket, address: str) -> None:
    """Connect to an address of `endpoints`."""
    choose_family(socket, address)
    socket.connect(address)


def choose_family(socket: Socket, address: str) -> None:
    """Turn IPv6 on for an address that needs it: by default ZeroMQ knows IPv4 only."""
    socket.ipv6 = address.startswith("tcp://[")


def has_message(socket: Socket) -> bool:
    """Return whether a message waits; asking takes a fifth of the time of a receive that fails."""
    return bool(int(socket.get(zmq.EVENTS)) & READABLE)


def receive(socket: Socket, place: Callable[[bytes, Buffer], memoryview | None]) -> ReceivedFrame | None:
    """Return the next frame of a socket, None if none waits.

    ``place(identity, head)`` may give memory for a second part, which is then read straight into it. Longer parts are
    cut off, as ``stored`` shows.
    """
    if not has_message(socket):
        return None
    first = socket.recv(copy=False)
    identity = b""
    last = first
    if socket.type == zmq.ROUTER:
        identity = first.bytes
        if not first.more:
            return ReceivedFrame(identity, b"", None, -1, False)
        last = socket.recv(copy=False)
    head = last.buffer
    body = None
    stored = -1
    more = last.more
    if more:
        space = place(identity, head)
        if space is not None:
            stored = socket.recv_into(space)
            more = bool(socket.getsockopt(zmq.RCVMORE))
        else:
            second = socket.recv(copy=False)
            body = second.buffer
            more = second.more
    surplus = bool(more)
    while more:
        more = socket.recv(copy=False).more
    return ReceivedFrame(identity, head, body, stored, surplus, first)


class SocketMonitor:
    """Monitor of a socket's connection events; they name no peer, so a ROUTER's owner has to probe all of them."""

    def __init__(self, socket: Socket, events: int) -> None:
        self._watched = socket
        self.socket: Socket = socket.get_monitor_socket(events)
        self.socket.linger = 0

    def events(self) -> list[int]:
        """Return the events since the last call."""
        return [event for event, _ in self.read()]

    def read(self) -> list[tuple[int, int]]:
        """Return the events since the last call, each with its value (usually the connection's file descriptor)."""
        events = []
        while has_message(self.socket):
            message = recv_monitor_message(self.socket, zmq.NOBLOCK)
            events.append((int(message["event"]), int(message["value"])))
        return events

    def close(self) -> None:
        """Stop watching."""
        self._watched.disable_monitor()
        self.socket.close(0)


def bind_pair(sockets: Sequence[Socket], place: str) -> str:
    """Bind control and bulk; return their place. Port 0 becomes the first of two free ports."""
    if "://" not in place or host_and_port(place)[1]:
        control_address, _ = map(bind, sockets, endpoints(place), strict=True)
        return control_address if "://" in place else place
    host = host_and_port(place)[0]
    for _ in range(PORT_TRIES):
        first = bind(sockets[0], f"tcp://{host}:0")
        choose_family(sockets[1], f"tcp://{host}:0")
        port = int(first.rpartition(":")[2])
        try:
            sockets[1].bind(f"tcp://{host}:{port + 1}")
        except zmq.ZMQError:
            sockets[0].unbind(first)
            continue
        return first
    raise ConfigError(f"no two free ports side by side on {host} in {PORT_TRIES} tries; name one: tcp://{host}:PORT")


def transmit(socket: Socket, parts: Sequence[Any], zero_copy: bool = False) -> Any:
    """Send one frame without waiting; with ``zero_copy`` return a tracker of its last part, which is read later.

    `ChannelFull` if the peer takes no more now, `PeerUnreachable` if it is gone.
    """
    try:
        for part in parts[:-1]:
            socket.send(part, EARLIER_PART)
        return socket.send(parts[-1], LAST_PART, copy=not zero_copy, track=zero_copy)
    except zmq.Again:
        raise ChannelFull from None
    except zmq.ZMQError as error:
        if error.errno in (errno.EHOSTUNREACH, errno.ENOTSOCK, zmq.ETERM):
            raise PeerUnreachable from None
        raise


class WaitSet:
    """Poller over ZeroMQ sockets and file descriptors, with a self-pipe through which other threads wake it."""

    def __init__(self) -> None:
        self._poller = zmq.Poller()
        self._fd, self._end = os.pipe()
        for fd in (self._fd, self._end):
            os.set_blocking(fd, False)
        self._poller.register(self._fd, zmq.POLLIN)
        self._watched: set[int] = set()
        self._ready: list[int] = []

    def add(self, socket: Socket) -> None:
        """Wait for a socket too."""
        self._poller.register(socket, zmq.POLLIN)

    def remove(self, socket: Socket) -> None:
        """Stop waiting for it."""
        self._poller.unregister(socket)

    def watch(self, fd: int) -> None:
        """Also wait for a file descriptor."""
        if fd not in self._watched:
            self._watched.add(fd)
            self._poller.register(fd, zmq.POLLIN)

    def unwatch(self, fd: int) -> None:
        """Stop waiting for a file descriptor; call this before closing it."""
        if fd in self._watched:
            self._watched.remove(fd)
            self._poller.unregister(fd)

    def ready(self) -> list[int]:
        """Return the watched file descriptors that were readable, or closed at the other end, at the last wait."""
        return self._ready

    def wake(self) -> None:
        """End the wait in progress, or the next one; from any thread or signal handler."""
        try:
            os.write(self._end, b"\0")
        except OSError:  # full: awake already; closed: nobody waits
            return

    def wait(self, timeout_ms: float, writable: Sequence[Socket] = ()) -> set[Any]:
        """Return the readable sockets, and those of ``writable`` that take more, after at most ``timeout_ms``."""
        for socket in writable:
            self._poller.modify(socket, zmq.POLLIN | zmq.POLLOUT)
        ready = {key for key, _ in self._poller.poll(max(0, math.ceil(timeout_ms)))}
        for socket in writable:
            self._poller.modify(socket, zmq.POLLIN)
        if self._fd in ready:
            self._drain()
        self._ready = sorted(self._watched & ready)
        return ready

    def close(self) -> None:
        """Close the ends of `wake`."""
        # Invalidated first, so that a later `wake` cannot write to a reused file descriptor.
        end = self._end
        self._end = -1
        os.close(end)
        os.close(self._fd)

    def _drain(self) -> None:
        try:
            while len(os.read(self._fd, 4096)) == 4096:
                pass
        except BlockingIOError:
            return


def wait_ms(now: int, most_ms: int, *deadlines_ns: int) -> int:
    """Return the poll timeout [ms] from ``now`` to the earliest deadline [ns]; negative deadlines are unset."""
    until = min((at_ns - now for at_ns in deadlines_ns if at_ns >= 0), default=most_ms * 1_000_000)
    # Rounded up: a poll that returns before the deadline would make the loop spin.
    return max(0, min(most_ms, -(-until // 1_000_000)))
