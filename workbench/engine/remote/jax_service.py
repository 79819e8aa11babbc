"""Coordination service of `jax.distributed` for the hosts of one learner, on the port after the leader's."""

import os
import socket
import sys
import time
from contextlib import suppress
from threading import Thread

import jax
from jax.extend.backend import register_backend_factory

from workbench.engine.remote.auth import host_and_port
from workbench.engine.remote.handshake import NamedTimeout
from workbench.errors import ConfigError
from workbench.host.cores import size_of
from workbench.host.jax_internals import build_gloo_client_factory

TRY_EVERY_S = 0.25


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
        _bind_collectives(probe.getsockname()[0])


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


def _bind_collectives(local_address: str) -> None:
    """Bind Gloo's CPU collectives to this address: by default JAX resolves the hostname, often to loopback."""
    make_client = build_gloo_client_factory(local_address)
    register_backend_factory("cpu", make_client, priority=0, fail_quietly=False)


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
