"""The syncer's part in checkpoints: one may begin with the news that the former lies on disk."""

import threading
from pathlib import Path
from typing import Any

import numpy as np

from tests.engine.real_runs import until
from workbench.algorithms.fragments import Fragmentation, TensorSpec
from workbench.algorithms.syncer_arithmetic import SyncerArithmetic
from workbench.engine.processes.checkpoint_writer import PREFIX, CheckpointCollector
from workbench.engine.supervisor.coordinators import CheckpointCoordinator
from workbench.engine.transport.incoming_states import StateFolder
from workbench.protocol.actions import TakeCheckpoint, WriteCheckpoint
from workbench.supervisor import machine as machines
from workbench.supervisor.events import ManagedProcess


def test_the_end_of_one_checkpoint_leaves_the_next_alone(tmp_path: Path) -> None:
    fragmentation = Fragmentation((TensorSpec("weight", (4,), "float32", "vector"),), (0,), 1)
    arithmetic = SyncerArithmetic(fragmentation, [np.zeros(4, np.float32)])
    woken = threading.Event()
    taker = CheckpointCollector(arithmetic, None, StateFolder(tmp_path), woken.set)
    taker.take(TakeCheckpoint(1, [0]))
    taker.write(WriteCheckpoint(1, {}))
    orders: list[int] = []

    def ordered() -> bool:
        orders.extend(order["write_snapshot"] for order in taker.orders())
        return bool(orders)

    until(ordered, "the first is to be written")
    taker.take(TakeCheckpoint(2, [0]))  # the machine begins it as soon as it hears that the first is written
    taker.drop(1)
    taker.write(WriteCheckpoint(2, {}))
    orders.clear()
    until(ordered, "the second is to be written")
    assert orders == [2] and not taker.failed()
    assert not list(tmp_path.glob(f"{PREFIX}1-*")) and list(tmp_path.glob(f"{PREFIX}2-*"))


class Line:
    """The supervisor's end of a socket to a checkpoint writer that does nothing."""

    def __init__(self) -> None:
        self.sent: list[dict[str, Any]] = []

    def send(self, message: dict[str, Any]) -> bool:
        self.sent.append(message)
        return True


class Supervisor:
    """Stand-in for the supervisor, with the parts that `CheckpointCoordinator` uses."""

    def __init__(self) -> None:
        self.lines: list[Line] = []
        self.messages: list[dict[str, Any]] = []
        self.machine = machines.Supervisor(1, 0)

    def start(self, managed: ManagedProcess) -> None:
        if not managed.alive:
            self.lines.append(Line())
            managed.alive = True
            managed.link = self.lines[-1]

    def send_to_syncer(self, message: dict[str, Any]) -> None:
        self.messages.append(message)


def test_a_checkpoint_whose_writer_died_is_written_by_the_next_one() -> None:
    supervisor = Supervisor()
    coordinator = CheckpointCoordinator(
        supervisor.machine.checkpoint_writer, start=supervisor.start, send_to_syncer=supervisor.send_to_syncer
    )
    coordinator.write({"write_snapshot": 7})
    assert supervisor.lines[0].sent == [{"write_snapshot": 7}]
    coordinator.checkpoint_writer.alive = False
    coordinator.ended()
    assert supervisor.lines[1].sent == [{"write_snapshot": 7}] and supervisor.messages == []
    coordinator.checkpoint_writer.alive = False
    coordinator.ended()
    assert [message["snapshot_written"] for message in supervisor.messages] == [7], "it ended two of them"
    assert len(supervisor.lines) == 2
