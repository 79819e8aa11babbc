"""Shares of a syncer's threads in the enciphering: ``python -m tests.benchmarks cipher`` (Linux).

Learners connect over loopback, from processes of their own. In each round all send a fragment, and then get an update.
Time is the CPU time of each of the syncer's threads, the kernel's included.
"""

import multiprocessing
import time
from collections import Counter
from collections.abc import Callable
from contextlib import closing
from multiprocessing.connection import Connection
from pathlib import Path
from typing import NamedTuple

import numpy as np

from tests.benchmarks.rows import Row
from workbench.engine.remote.auth import ClientKeys, ServerKeys, make_keys
from workbench.engine.transport.learner_end import LearnerWire
from workbench.engine.transport.syncer_end import SyncerWire
from workbench.host.cores import usable_cores
from workbench.protocol.messages import BULK, CONTROL, Fragment, Heartbeat, Pull, Update

LEARNERS = (2, 3, 8)
PARAMETERS = 8 << 20
WARMUP = 2
ROUNDS = 4
SLACK = 1.2
RUN = "bench"
HANG_S = 120
FROM_SYNCER = {"incarnation": 1, "acked": 0, "closed_below": 0, "clock": (1,)}
MAIN = "main"
IO_THREAD = "ZMQbg/IO/"


class Spent(NamedTuple):
    """CPU time of each thread for a byte that the syncer receives, and for one that it sends [s/B]."""

    received: Counter[str]
    sent: Counter[str]


def thread_seconds() -> Counter[str]:
    """Return the CPU time of ZeroMQ's threads in this process by name, and that of the caller as `MAIN`."""
    seconds = {MAIN: time.thread_time()}
    for task in Path("/proc/self/task").iterdir():
        if (name := (task / "comm").read_text().strip()).startswith(IO_THREAD):
            seconds[name] = int((task / "schedstat").read_text().split()[0]) / 1e9
    return Counter(seconds)


def _learner(pipe: Connection, learner: int, address: str, keys: ClientKeys) -> None:
    """Connect when the pipe says so; answer a pull with a fragment, and an update with a heartbeat."""
    values = np.ones(PARAMETERS, np.float32)
    sender = {"learner": learner, "incarnation": 1, "clock": (1,)}
    with closing(LearnerWire(RUN, [PARAMETERS], learner, 0, address, keys=keys)) as wire:
        pipe.send("ready")
        pipe.recv()
        wire.connect()
        while not pipe.poll(0):
            messages = wire.poll(100)
            for connection in wire.opened():
                wire.send(connection, CONTROL, Heartbeat(**sender))
            for connection, message in messages:
                if isinstance(message, Update):
                    wire.release(message.handle)
                    wire.send(connection, CONTROL, Heartbeat(**sender))
                else:
                    fragment = Fragment(0, 0, 0, 1, 1, 1, "f32", 0, values.nbytes, 1, 1, **sender)
                    wire.send(connection, BULK, fragment, values)


def _answers(wire: SyncerWire, learners: int) -> list[int]:
    """Wait for a message from each learner; return their connections."""
    connections: list[int] = []
    end = time.monotonic() + HANG_S
    while len(connections) < learners:
        assert time.monotonic() < end, "a learner does not answer"
        for connection, message in wire.poll(1000):
            connections.append(connection)
            if isinstance(message, Fragment):
                wire.release(message.handle)
        wire.handed()
    return connections


def _connect(wire: SyncerWire, pipes: list[Connection]) -> list[int]:
    """Let some learners connect at the same moment; return their connections."""
    for pipe in pipes:
        pipe.send("connect")
    return _answers(wire, len(pipes))


def _rounds(wire: SyncerWire, connections: list[int]) -> Spent:
    learners = len(connections)
    theta = np.ones(PARAMETERS, np.float32)

    def timed(send: Callable[[int, int], bool], version: int) -> Counter[str]:
        before = thread_seconds()
        assert all(send(connection, version) for connection in connections)
        _answers(wire, learners)
        return thread_seconds() - before

    def pull(connection: int, version: int) -> bool:
        return wire.send(connection, CONTROL, Pull(version, 0, version, "f32", 1, **FROM_SYNCER))

    def update(connection: int, version: int) -> bool:
        return wire.send(connection, BULK, Update(0, version, 1, -1, -1, 0, 1, **FROM_SYNCER), theta)

    rounds = [(timed(pull, version), timed(update, version)) for version in range(1, WARMUP + ROUNDS + 1)]
    nbytes = ROUNDS * learners * theta.nbytes
    totals = (sum(direction, Counter()) for direction in zip(*rounds[WARMUP:], strict=True))
    return Spent(*(Counter({name: seconds / nbytes for name, seconds in total.items()}) for total in totals))


def measure(learners: int, at_once: bool = False) -> Spent:
    """Serve so many learners, which connect one after the other, or ``at_once``."""
    own = make_keys()
    clients = [make_keys() for _ in range(learners)]
    keys = ServerKeys(own, frozenset(client.public for client in clients))
    context = multiprocessing.get_context("spawn")
    with closing(SyncerWire(RUN, [PARAMETERS], listen="tcp://127.0.0.1:0", keys=keys, learners=learners)) as wire:
        pipes = []
        processes = []
        for learner, client in enumerate(clients):
            pipe, end = context.Pipe()
            arguments = (end, learner, wire.address, ClientKeys(client, own.public))
            pipes.append(pipe)
            processes.append(context.Process(target=_learner, args=arguments, daemon=True))
            processes[-1].start()
            end.close()
        for pipe in pipes:
            pipe.recv()
        groups = [pipes] if at_once else [[pipe] for pipe in pipes]
        spent = _rounds(wire, [connection for group in groups for connection in _connect(wire, group)])
        for pipe, process in zip(pipes, processes, strict=True):
            pipe.close()
            process.join(HANG_S)
    return spent


def of_ciphers(seconds: Counter[str]) -> list[float]:
    return [spent for name, spent in seconds.items() if name != MAIN]


def busiest_share(spent: Spent) -> float:
    ciphers = of_ciphers(spent.received + spent.sent)
    return max(ciphers) / sum(ciphers)


def run() -> list[Row]:
    """Return the busiest thread's share of the enciphering for each number of learners, and the threads' rates."""
    rows = []
    for learners in LEARNERS:
        spent = measure(learners)
        share = busiest_share(spent)
        budget = SLACK / min(learners, usable_cores())
        rows.append(
            Row(f"{learners} learners: busiest cipher thread (at most)", share, "share", budget, share <= budget)
        )
        for direction, seconds in spent._asdict().items():
            rows.append(Row(f"  {direction}: all cipher threads", sum(of_ciphers(seconds)) * 1e9, "s/GB", None, True))
            rows.append(Row(f"  {direction}: main thread", seconds[MAIN] * 1e9, "s/GB", None, True))
    share = busiest_share(measure(LEARNERS[-1], at_once=True))
    budget = SLACK / min(LEARNERS[-1], usable_cores())
    return [
        *rows,
        Row(f"{LEARNERS[-1]} learners that connect at the same moment", share, "share", budget, share <= budget),
    ]
