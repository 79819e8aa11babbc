"""Hosts of one learner: they find each other, agree, and go down together.

Host 0 is the leader and alone talks to the syncer. It sends commands to the followers, encrypted with the
learner's own key; the collectives between devices are left to JAX. When one host is gone the others exit, and the
syncer sees one learner less.

A signal to any of the hosts lets the learner leave gracefully. Recent versions of JAX offer mutual TLS for the
coordinator alone, which is not set up.
"""

import logging
import os
import queue
import signal
import socket
import threading
import time
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

import msgspec
import zmq

from workbench.config import RunConfig
from workbench.config.stored_keys import documented_key
from workbench.engine.processes import child
from workbench.engine.processes.child import NOTICES
from workbench.engine.remote.auth import (
    ClientKeys,
    CurveAuthenticator,
    ServerKeys,
    secure_client,
    secure_server,
)
from workbench.engine.remote.handshake import NamedTimeout, NoAnswer, claims_of
from workbench.engine.remote.host_messages import (
    FrameReader,
    GreetingReply,
    HostExit,
    HostGreeting,
    HostSignal,
    Ping,
    frames_of,
)
from workbench.engine.remote.jax_service import check_service
from workbench.engine.transport.sockets import GONE_EVENTS, Socket, SocketMonitor, bind, connect, make_context, transmit
from workbench.engine.transport.transfers import ChannelFull, PeerUnreachable
from workbench.errors import ConfigError
from workbench.host.compile_cache import compiled
from workbench.protocol.records import label_of, process_of
from workbench.training.devices.environment import fingerprint
from workbench.training.devices.multihost import HostCommand, HostWorker, InitHosts
from workbench.training.program import enable_compile_cache
from workbench.utils import work_marks
from workbench.utils.formatting import byte_size
from workbench.utils.logs import NO_PREFIX

logger = logging.getLogger(__name__)

VERSIONS = ("jaxlib", "code")
"""Parts of the fingerprint that all hosts of a learner must share."""
POLL_MS = 250
LOG_EVERY_S = 5.0
LOG_SENT_EVERY_S = 15.0
BEAT_MS = 2_000
"""Interval of ZeroMQ's heartbeats [ms]."""
SILENCE_MS = 20_000
"""Silence after which a host counts as gone [ms]."""
STUCK_MS = SILENCE_MS
"""Limit for bytes that TCP cannot deliver [ms]: while a frame is stuck, ZeroMQ neither sends nor times heartbeats."""
QUEUED_FRAMES_MAX = 64
FULL_WAIT_S = 0.002
"""Pause of the leader when all queues are full [s]; in that time half a queue would leave at 30 Gbit/s."""
DOUBT_S = 1.0
"""Time for which all hosts are pinged after a disconnect event, which does not name the peer [s]."""
PART_S = 2.0
"""Longest wait of the leader for the followers to exit [s]."""
LAST_WORD_S = 4.0
"""Time for which a follower whose step failed waits for the leader's `HostExit`, which has the cause [s]."""
GREETING_BYTES_MAX = 1 << 20
LOST = 3

_encode = msgspec.msgpack.encode
_to_first = msgspec.msgpack.Decoder(HostGreeting | HostSignal)


def host_claims(config: RunConfig, learner: int, count: int) -> dict[str, str]:
    """Return what all hosts of a learner must share."""
    versions = fingerprint(device=False)
    own = {"--learner": str(learner), "hosts": str(count), **{key: versions[key] for key in VERSIONS}}
    return own | claims_of(config, learner)


class LeaderHost:
    """Host 0 of a learner of ``count`` hosts, listening at ``tcp://HOST:PORT``.

    ``keys`` are the learner's, which all its hosts have; ``claims`` come from `host_claims`. `ConfigError` if the
    address, or the next port, cannot be had.
    """

    def __init__(self, count: int, address: str, keys: ClientKeys | None, claims: Mapping[str, str]) -> None:
        self.count = count
        self.address = address
        self._claims = claims
        self.hosts: dict[bytes, HostGreeting] = {}
        # ZeroMQ sockets are not thread-safe, and the training thread sends while the main thread polls.
        self._lock = threading.Lock()
        self._context = make_context()
        self._socket = _socket(self._context, zmq.ROUTER)
        self._socket.router_mandatory = True
        self._socket.sndhwm = QUEUED_FRAMES_MAX
        self._socket.maxmsgsize = GREETING_BYTES_MAX
        self._gate: CurveAuthenticator | None = None
        if keys is not None:
            self._gate = CurveAuthenticator(self._context, [keys.own.public])
            secure_server(self._socket, ServerKeys(keys.own, frozenset([keys.own.public])))
        self._monitor = SocketMonitor(self._socket, zmq.EVENT_DISCONNECTED)
        self._doubt_until = 0.0
        try:
            bind(self._socket, address)
            check_service(address)
        except ConfigError:
            self.destroy()
            raise

    @property
    def names(self) -> str:
        others = sorted(self.hosts.values(), key=lambda host: host.number)
        return "+".join([socket.gethostname(), *(host.name for host in others)])

    def gather(self, limit: NamedTimeout) -> None:
        """Wait for the other hosts; `NoAnswer` if they did not all come in time."""
        began = logged_at = time.monotonic()
        poller: Any = zmq.Poller()
        poller.register(self._socket, zmq.POLLIN)
        if self._gate is not None:
            poller.register(self._gate.socket, zmq.POLLIN)
        while missing := set(range(1, self.count)) - {host.number for host in self.hosts.values()}:
            waiting = f"host{'s' if len(missing) > 1 else ''} {', '.join(map(str, sorted(missing)))}"
            now = time.monotonic()
            if now - began >= limit.seconds:
                raise NoAnswer(
                    f"{waiting} of {self.count} did not come to {self.address} within {limit}; start the learner there "
                    f"with --host {min(missing)}/{self.count}"
                )
            if now - logged_at >= LOG_EVERY_S:
                logged_at = now
                _log(f"L{self._claims['--learner']} waits for {waiting} at {self.address}")
            poller.poll(POLL_MS)
            if self._gate is not None:
                self._gate.answer()
            self._greet()
        for identity in self.hosts:
            self._send(identity, GreetingReply())

    def _greet(self) -> None:
        self.hosts = {identity: host for identity, host in self.hosts.items() if self._reaches(identity)}
        for identity, message in self._receive_all():
            if not isinstance(message, HostGreeting):
                continue
            if refusal := self._refusal_reason(message):
                self._send(identity, GreetingReply(refusal))
            else:
                self.hosts[identity] = message

    def _refusal_reason(self, greeting: HostGreeting) -> str:
        for key in sorted({*self._claims, *greeting.claims}):
            here = self._claims.get(key, "nothing")
            remote = greeting.claims.get(key, "nothing")
            if here != remote:
                return (
                    f"{documented_key(key)} = {remote:.200} at host {greeting.number}, {here:.200} at host 0; type the "
                    "same line on all hosts of a learner, with the same versions of JAX and of the workbench"
                )
        if greeting.number in [host.number for host in self.hosts.values()]:
            return f"another process is host {greeting.number} already; each host has a number of its own"
        return ""

    def send(self, orders: Mapping[int, HostCommand]) -> None:
        """Send each other host its order, by its number, a frame to each in turn; from one thread at a time.

        It waits for a slow link without the lock, so `poll` goes on. `PeerUnreachable` if a host is gone.
        """
        frames = {identity: frames_of(orders[host.number]) for identity, host in self.hosts.items()}
        due = {identity: next(frames[identity]) for identity in frames}
        sent_bytes = 0
        logged_at = time.monotonic()
        while due:
            taken = [identity for identity, frame in due.items() if self._offer(identity, frame)]
            for identity in taken:
                sent_bytes += len(due.pop(identity))
                if frame := next(frames[identity], b""):
                    due[identity] = frame
            if not taken:
                with work_marks.allowing():  # a link that delivers nothing ends after `STUCK_MS`
                    time.sleep(FULL_WAIT_S)
            if time.monotonic() - logged_at >= LOG_SENT_EVERY_S:
                logged_at = time.monotonic()
                _log(f"L{self._claims['--learner']} sends to its other hosts: {byte_size(sent_bytes, 'MB')} so far")

    def _offer(self, identity: bytes, frame: bytes) -> bool:
        """Queue a frame for a host; return False if its queue is full, `PeerUnreachable` if it is gone."""
        with self._lock:
            try:
                transmit(self._socket, [identity, frame])
            except ChannelFull:
                self._raise_signals()  # ZeroMQ keeps the full queue of a host that is gone until the socket is read
                return False
        return True

    def _raise_signals(self) -> None:
        for _, message in self._receive_all():
            if isinstance(message, HostSignal) and message.signal in (signal.SIGINT, *NOTICES):
                os.kill(os.getpid(), message.signal)

    def poll(self, wait_s: float = 0.0) -> str:
        """Raise followers' signals in this process; return a message if a host is found gone within ``wait_s``."""
        until = time.monotonic() + wait_s
        while True:
            with self._lock:
                self._raise_signals()
            now = time.monotonic()
            if self._monitor.events():  # whose connection ended shows a moment later
                self._doubt_until = now + DOUBT_S
            with self._lock:
                doubted = self.hosts.items() if now < self._doubt_until else ()
                gone = [host for identity, host in doubted if not self._reaches(identity)]
            if gone:
                return (
                    f"host {gone[0].number} ({gone[0].name}) is gone, and the learner with it; start it again on all "
                    "its hosts"
                )
            if time.monotonic() >= until:
                return ""
            time.sleep(POLL_MS / 1e4)

    def _reaches(self, identity: bytes) -> bool:
        return self._send(identity, Ping())

    def _receive_all(self) -> list[tuple[bytes, Any]]:
        messages = []
        while self._socket.poll(0):
            identity, *parts = self._socket.recv_multipart()
            with suppress(msgspec.DecodeError):
                messages.append((identity, _to_first.decode(b"".join(parts))))
        return messages

    def _send(self, identity: bytes, message: Any) -> bool:
        """Send a message unless the host's queue is full; return False if the host is gone."""
        try:
            with suppress(ChannelFull):
                transmit(self._socket, [identity, _encode(message)])
        except PeerUnreachable:
            return False
        return True

    def close(self, code: int, line: str) -> None:
        """Let the other hosts end with this code and line, and wait a moment: they must not find JAX's service gone."""

        def have_ended() -> bool:  # told again each time, since a queue may have been full
            return not sum(self._send(identity, HostExit(code, line)) for identity in self.hosts)

        with self._lock:
            child.wait_for(have_ended, PART_S, 0.02)
            self.destroy()

    def destroy(self) -> None:
        self._monitor.close()
        self._context.destroy(0)


class FollowerHost:
    """A host that executes the commands of the leader at ``address``."""

    def __init__(self, learner: int, number: int, count: int, address: str, keys: ClientKeys | None) -> None:
        self.number = number
        self.count = count
        self.address = address
        self.label = f"{label_of(process_of(learner))}, host {number}"
        self._context = make_context()
        self._socket = _socket(self._context, zmq.DEALER)
        if keys is not None:
            secure_client(self._socket, ClientKeys(keys.own, keys.own.public))
        self._monitor = SocketMonitor(self._socket, GONE_EVENTS)
        self._reader = FrameReader()
        self._orders: queue.SimpleQueue[HostCommand] = queue.SimpleQueue()
        self._error: BaseException | None = None
        self._signal = 0

    def agree(self, claims: Mapping[str, str], limit: NamedTimeout) -> None:
        """Greet the first host and wait until all are there.

        `NoAnswer` if none comes in time; if it will not have this host, the `ConfigError` says why.
        """
        began = logged_at = time.monotonic()
        connect(self._socket, self.address)
        greeting = _encode(HostGreeting(self.number, socket.gethostname(), dict(claims)))
        self._socket.send(greeting)
        while not isinstance(answer := self._receive_all(), GreetingReply):
            events = self._monitor.events()
            if zmq.EVENT_HANDSHAKE_FAILED_AUTH in events:
                raise ConfigError(f"host 0 at {self.address} has another key; all hosts need this learner's")
            if zmq.EVENT_DISCONNECTED in events:  # a restarted leader has not seen the greeting
                self._socket.send(greeting)
            now = time.monotonic()
            if now - began >= limit.seconds:
                raise NoAnswer(
                    f"no host 0 answers at {self.address} within {limit}; start the learner there with --host "
                    f"0/{self.count}, and with keys on all hosts or on none"
                )
            if now - logged_at >= LOG_EVERY_S:
                logged_at = now
                _log(f"{self.label} waits for the others at {self.address}")
        if answer.refusal:
            raise ConfigError(f"refused by host 0 at {self.address}: {answer.refusal}")

    def run(self, config: RunConfig) -> tuple[int, str]:
        """Compute until the learner leaves or a host is gone; return exit code and last line."""
        for number in (signal.SIGINT, *NOTICES):
            signal.signal(number, self._interrupt)
        threading.Thread(target=self._work, args=(config,), name="train", daemon=True).start()
        sent_signal = 0
        failed_s = 0.0
        while True:
            work_marks.beat()  # a step that hangs here holds up that of host 0, whose end is the end of all
            if self._signal and not sent_signal:
                sent_signal = self._signal
                self._socket.send(_encode(HostSignal(sent_signal)))
                _log(f"{self.label} asks host 0 to leave; once more ends it at once")
            message = self._receive_all()
            if isinstance(message, HostExit):
                return message.code, f"host 0 has ended: {message.line}"
            if isinstance(message, HostCommand):
                self._orders.put(message)
            elif message is None and zmq.EVENT_DISCONNECTED in self._monitor.events():
                return LOST, "host 0 is gone, and the learner with it; start it again on all its hosts"
            elif self._error is not None:
                failed_s = failed_s or time.monotonic()
                if time.monotonic() - failed_s > LAST_WORD_S:
                    return LOST, f"the step failed here, and the learner ends: {child.last_line(self._error):.200}"

    def close(self) -> None:
        self._monitor.close()
        self._context.destroy(0)

    def _work(self, config: RunConfig) -> None:
        try:
            enable_compile_cache(compiled())
            while True:
                order = self._orders.get()
                if isinstance(order, InitHosts):
                    worker = HostWorker(config, order)
                else:
                    worker.do(order)
        except BaseException as error:
            self._error = error

    def _interrupt(self, number: int, frame: Any) -> None:
        if self._signal and number == signal.SIGINT:
            os._exit(128 + number)
        if self._signal:  # `timeout` and schedulers repeat their notices
            return
        self._signal = number

    def _receive_all(self) -> Any:
        """Return the next message, None if none comes for a while."""
        return self._reader.read(self._socket.recv()) if self._socket.poll(POLL_MS) else None


def _socket(context: zmq.Context[Any], kind: int) -> Socket:
    sock = context.socket(kind)
    sock.linger = 0
    sock.heartbeat_ivl = BEAT_MS
    sock.heartbeat_timeout = SILENCE_MS
    sock.tcp_maxrt = STUCK_MS
    return sock


def _log(message: str) -> None:
    logger.info("%s", message, extra=NO_PREFIX)
