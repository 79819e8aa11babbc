"""Hosts of one learner: they find each other, agree, and go down together.

Host 0 is the leader and alone talks to the syncer. It broadcasts commands to the followers, encrypted with the
learner's own key; the collectives between devices are left to JAX. When one host is gone the others exit, and the
syncer sees one learner less. The coordination service of `jax.distributed` listens on the next port.
"""

from __future__ import annotations

import logging
import os
import queue
import signal
import socket
import sys
import threading
import time
from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from threading import Thread
from typing import Any

import jax
import msgspec
import numpy as np
import zmq

from workbench.config import RunConfig
from workbench.config.aliases import documented_key
from workbench.engine.processes import child
from workbench.engine.processes.child import NOTICES
from workbench.engine.remote.auth import (
    ClientKeys,
    CurveAuthenticator,
    ServerKeys,
    host_and_port,
    secure_client,
    secure_server,
)
from workbench.engine.remote.handshake import NamedTimeout, NoAnswer, claims_of
from workbench.engine.transport.sockets import GONE_EVENTS, Socket, SocketMonitor, bind, connect, make_context
from workbench.errors import ConfigError
from workbench.host.cores import compiled, size_of
from workbench.protocol.records import label_of, process_of
from workbench.training.environment import fingerprint
from workbench.training.multihost import GatherOptState, HostCommand, HostWorker, InitHosts, StepInputs
from workbench.training.program import enable_compile_cache
from workbench.utils.logs import NO_PREFIX

logger = logging.getLogger(__name__)

TRY_EVERY_S = 0.25
VERSIONS = ("jaxlib", "code")
"""Parts of the fingerprint that all hosts of a learner must share."""
POLL_MS = 250
LOG_EVERY_S = 5.0
BEAT_MS, SILENCE_MS = 2_000, 20_000
"""Interval of ZeroMQ's heartbeats, and silence after which a host counts as gone [ms]."""
DOUBT_S = 1.0
"""Time for which all hosts are pinged after a disconnect event, which does not name the peer [s]."""
PART_S = 2.0
"""Longest wait of the leader for the followers to exit [s]."""
LAST_WORD_S = 4.0
"""Time for which a follower whose step failed waits for the leader's `HostExit`, which has the cause [s]."""
GREETING_BYTES_MAX = 1 << 20
LOST = 3


def check_service(address: str) -> None:
    """Refuse an address of a learner's hosts if the next port is in use."""
    host, port = _service(address)
    try:
        socket.create_server((host, port), family=_family(host)).close()
    except OSError as error:
        raise ConfigError(f"JAX cannot listen on {host}, port {port}: {error.strerror}; choose another") from error


def start_jax(number: int, count: int, address: str, mesh: str, limit: NamedTimeout) -> None:
    """Initialise `jax.distributed` as process ``number`` of ``count``; no JAX backend may be initialised yet.

    `ConfigError` if this host does not reach the service.
    """
    sys.stdout = os.fdopen(os.dup(1), "w", buffering=1)
    os.dup2(2, 1)  # gloo prints there, and our own output may be read by a program
    host, port = _service(address)
    if number:  # JAX would abort the process
        _await_service(host, port, limit)
    jax.config.update("jax_num_cpu_devices", size_of(mesh) // count)
    jax.config.update("jax_enable_preemption_service", False)  # signals are handled here
    service = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
    jax.distributed.initialize(
        f"127.0.0.1:{open_relay_port(host, port)}" if number else service,
        count,
        number,
        cluster_detection_method="deactivate",
        coordinator_bind_address=service,
        initialization_timeout=max(1, int(limit.seconds)),
    )
    with socket.socket(_family(host), socket.SOCK_DGRAM) as probe:
        probe.connect((host, port))  # sends nothing, but chooses the interface
        _sum_over(probe.getsockname()[0])


def open_relay_port(host: str, port: int) -> int:
    """Return the local port of a TCP proxy to the coordination service, which stays open when host 0 is gone.

    JAX aborts a process whose connection to the service closes, before it could report the cause.
    """
    listener = socket.create_server(("127.0.0.1", 0))
    open_ends = []

    def pass_on(source: socket.socket, sink: socket.socket) -> None:
        with suppress(OSError):
            while data := source.recv(1 << 16):
                sink.sendall(data)

    def serve() -> None:
        while True:
            near = listener.accept()[0]
            # The reference keeps the socket from being closed by garbage collection when its threads end.
            open_ends.append(near)
            with suppress(OSError):
                far = socket.create_connection((host, port))
                for direction in ((near, far), (far, near)):
                    Thread(target=pass_on, args=direction, daemon=True).start()

    Thread(target=serve, name="service", daemon=True).start()
    return int(listener.getsockname()[1])


def _sum_over(own_address: str) -> None:
    """Bind Gloo's CPU collectives to this address: by default JAX resolves the hostname, often to loopback."""
    from jax._src import distributed, xla_bridge  # there is no public way
    from jax._src.lib import _jax

    sums = _jax.make_gloo_tcp_collectives(distributed_client=distributed.global_state.client, hostname=own_address)
    make_client = partial(xla_bridge.make_cpu_client, sums)
    xla_bridge.register_backend_factory("cpu", make_client, priority=0, fail_quietly=False)


def _service(address: str) -> tuple[str, int]:
    host, port = host_and_port(address)
    return host.strip("[]"), port + 1


def _family(host: str) -> socket.AddressFamily:
    return socket.AF_INET6 if ":" in host else socket.AF_INET


def _await_service(host: str, port: int, limit: NamedTimeout) -> None:
    until = time.monotonic() + limit.seconds
    while True:
        try:
            socket.create_connection((host, port), timeout=TRY_EVERY_S).close()
            return
        except OSError as error:
            if time.monotonic() >= until:
                raise ConfigError(
                    f"JAX on host 0 cannot be reached at {host}, port {port}, within {limit} ({error}); the port after "
                    "that of --coordinator must be open too"
                ) from error
            time.sleep(TRY_EVERY_S)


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


def _packed(array: Any) -> Any:
    return str(array.dtype), array.shape, np.ascontiguousarray(array).tobytes()


def _unpacked(kind: type, packed: Any) -> np.ndarray:
    dtype, shape, data = packed
    return np.frombuffer(data, np.dtype(dtype)).reshape(shape)


_encode = msgspec.msgpack.Encoder(enc_hook=_packed).encode
_to_others = msgspec.msgpack.Decoder(
    StepInputs | GatherOptState | InitHosts | GreetingReply | Ping | HostExit, dec_hook=_unpacked
)
_to_first = msgspec.msgpack.Decoder(HostGreeting | HostSignal)


def host_claims(config: RunConfig, learner: int, count: int) -> dict[str, str]:
    """Return what all hosts of a learner must share."""
    versions = fingerprint(device=False)
    own = {"--learner": str(learner), "hosts": str(count), **{key: versions[key] for key in VERSIONS}}
    return own | claims_of(config)


class LeaderHost:
    """Host 0 of a learner of ``count`` hosts, listening at ``tcp://HOST:PORT``.

    ``keys`` are the learner's, which all its hosts have; ``claims`` come from `host_claims`. `ConfigError` if the
    address, or the next port, cannot be had.
    """

    def __init__(self, count: int, address: str, keys: ClientKeys | None, claims: Mapping[str, str]) -> None:
        self.count, self.address, self._claims = count, address, claims
        self.hosts: dict[bytes, HostGreeting] = {}
        # ZeroMQ sockets are not thread-safe, and the training thread broadcasts while the main thread polls.
        self._lock = threading.Lock()
        self._context = make_context()
        self._socket = _socket(self._context, zmq.ROUTER)
        self._socket.router_mandatory = True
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
            here, remote = self._claims.get(key, "nothing"), greeting.claims.get(key, "nothing")
            if here != remote:
                return (
                    f"{documented_key(key)} = {remote:.200} at host {greeting.number}, {here:.200} at host 0; type the "
                    "same line on all hosts of a learner, with the same versions of JAX and of the workbench"
                )
        if greeting.number in [host.number for host in self.hosts.values()]:
            return f"another process is host {greeting.number} already; each host has a number of its own"
        return ""

    def broadcast(self, order: HostCommand) -> None:
        """Send an order to the other hosts; any thread may call this."""
        data = _encode(order)
        with self._lock:
            for identity in self.hosts:
                self._socket.send_multipart([identity, data], copy=False)

    def poll(self, wait_s: float = 0.0) -> str:
        """Raise followers' signals in this process; return a message if a host is found gone within ``wait_s``."""
        until = time.monotonic() + wait_s
        while True:
            with self._lock:
                for _, message in self._receive_all():
                    if isinstance(message, HostSignal) and message.signal in (signal.SIGINT, *NOTICES):
                        os.kill(os.getpid(), message.signal)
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
        """Send a message; return False if the host is gone."""
        try:
            self._socket.send_multipart([identity, _encode(message)])
        except zmq.ZMQError:
            return False
        return True

    def close(self, code: int, line: str) -> None:
        """Let the other hosts end with this code and line, and wait a moment: they must not find JAX's service gone."""
        with self._lock:
            for identity in self.hosts:
                self._send(identity, HostExit(code, line))
            child.wait_for(lambda: not any(map(self._reaches, self.hosts)), PART_S, 0.02)
            self.destroy()

    def destroy(self) -> None:
        self._monitor.close()
        self._context.destroy(0)


class FollowerHost:
    """A host that executes the commands of the leader at ``address``."""

    def __init__(self, learner: int, number: int, count: int, address: str, keys: ClientKeys | None) -> None:
        self.number, self.count, self.address = number, count, address
        self.label = f"{label_of(process_of(learner))}, host {number}"
        self._context = make_context()
        self._socket = _socket(self._context, zmq.DEALER)
        if keys is not None:
            secure_client(self._socket, ClientKeys(keys.own, keys.own.public))
        self._monitor = SocketMonitor(self._socket, GONE_EVENTS)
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
        sent_signal, failed_s = 0, 0.0
        while True:
            if self._signal and not sent_signal:
                sent_signal = self._signal
                self._socket.send(_encode(HostSignal(sent_signal)))
                _log(f"{self.label} asks host 0 to leave; once more ends it at once")
            message = self._receive_all()
            if isinstance(message, HostExit):
                return message.code, f"host 0 has ended: {message.line}"
            if isinstance(message, StepInputs | GatherOptState | InitHosts):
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
                    part = HostWorker(config)
                else:
                    part.do(order)
        except BaseException as error:
            self._error = error

    def _interrupt(self, number: int, frame: Any) -> None:
        if self._signal:
            os._exit(128 + number)
        self._signal = number

    def _receive_all(self) -> Any:
        """Return the next message, None if none comes for a while."""
        return _to_others.decode(self._socket.recv()) if self._socket.poll(POLL_MS) else None


def _socket(context: zmq.Context[Any], kind: int) -> Socket:
    sock = context.socket(kind)
    sock.linger = 0
    sock.heartbeat_ivl, sock.heartbeat_timeout = BEAT_MS, SILENCE_MS
    return sock


def _log(message: str) -> None:
    logger.info("%s", message, extra=NO_PREFIX)
