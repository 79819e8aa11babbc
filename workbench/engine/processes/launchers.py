"""Processes of a run, and how they start: as forks of a process that has imported their libraries.

So a child starts in a fraction of the time that importing JAX takes, and shares the imports copy-on-write. The parent
must not have initialised a JAX backend: a fork after that would hang. The supervisor is such a parent. A process that
may have initialised one starts a fresh interpreter to fork from (`begin`).
"""

import contextlib
import multiprocessing
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Sequence
from functools import partial
from importlib import import_module
from multiprocessing.connection import Connection
from pathlib import Path
from typing import NamedTuple

from workbench.algorithms.part_tracebacks import log_tracebacks_to
from workbench.config import RunConfig
from workbench.config.capabilities import opens_corpus, steps_in_process
from workbench.config.layouts import find_widest_mesh
from workbench.datasets.corpus import keep_corpus, open_text
from workbench.engine.processes import child, trees
from workbench.engine.processes.arguments import ProcessArguments
from workbench.engine.run_files import read_config, trust_run
from workbench.engine.transport.control_link import ProcessLink, pair
from workbench.engine.watchdog.ending import dump_stack_at_hang_signal
from workbench.errors import ConfigError
from workbench.host.priority import BATCH_NICE
from workbench.supervisor.events import ManagedProcess
from workbench.training.devices.environment import code_version
from workbench.training.devices.process_setup import apply_variables
from workbench.utils import work_marks
from workbench.utils.garbage import frozen_imports


class ProcessRole(NamedTuple):
    """Kind of process: its module, which has ``main(link, arguments) -> exit code``, and its niceness.

    An ``orderly`` process shuts the run down gracefully when its supervisor is gone, so it outlives it by seconds.
    One that ``executes_code`` may call the custom parts and the script of its run.
    """

    module: str
    nice: int = 0
    orderly: bool = False
    executes_code: bool = False


ROLES = {
    "prepare": ProcessRole("workbench.engine.processes.prepare", executes_code=True),
    "syncer": ProcessRole("workbench.engine.syncer.process", orderly=True, executes_code=True),
    "shard": ProcessRole("workbench.engine.shard.process", orderly=True, executes_code=True),
    "learner": ProcessRole("workbench.engine.learner.process", BATCH_NICE, executes_code=True),
    "reference": ProcessRole("workbench.engine.microbenchmarks", BATCH_NICE),
    "recorder": ProcessRole("workbench.engine.processes.recorder", orderly=True),
    "keeper": ProcessRole("workbench.engine.processes.checkpoint_writer"),
    "mirror": ProcessRole("workbench.engine.mirror.process", orderly=True),
    "evaluator": ProcessRole("workbench.engine.processes.evaluator", BATCH_NICE, executes_code=True),
    "finisher": ProcessRole("workbench.engine.processes.finisher", BATCH_NICE, executes_code=True),
}
PRELOADED = (
    "jax",
    "flax.nnx",
    "optax",
    "numba",
    "zmq",
    *(ROLES[role].module for role in ("prepare", "syncer", "shard", "evaluator", "learner")),
)
READING_S = 10.0
"""Longest wait for the run's corpus after the imports, in which Ctrl-C has no effect [s]. If there are too many files
for it, each process reads them."""
DIGESTED_BYTES_MAX = 1 << 28
"""Largest corpus whose digests are computed beside the imports; for others the run would wait [bytes]."""
ORDER_LIMIT_S = 10.0
IMPORT_LIMIT_S = 120.0
"""Longest wait for a fresh interpreter to read an order that is larger than the socket's buffer [s]."""


def preload(*further_modules: str) -> None:
    """Import what the processes need, and freeze it: the garbage collector would dirty copy-on-write pages."""
    with frozen_imports():
        for module in (*PRELOADED, *further_modules):
            import_module(module)


def preload_with_corpus(run: Path) -> None:
    """Import what the processes of a run need, and read its corpus meanwhile, which all of them share."""
    fork = multiprocessing.get_context("fork")
    receiver, sender = fork.Pipe(duplex=False)
    reader = fork.Process(target=_read_corpus, args=(run, sender, os.getpid()))
    reader.start()
    # Close the parent's copy, or the pipe would give no EOF when the reader fails.
    sender.close()
    try:
        preload()
        with contextlib.suppress(EOFError):  # the corpus cannot be read, as the preparing process will report
            if receiver.poll(READING_S):
                keep_corpus(*receiver.recv())
    finally:
        reader.kill()
        reader.join()
        receiver.close()


def _read_corpus(run: Path, sender: Connection, parent: int) -> None:
    """Send the corpus of a run, or nothing if it cannot be read."""
    child.die_with_parent(parent)
    with contextlib.suppress(ConfigError, OSError):
        config = read_config(run)
        if not opens_corpus(config):
            return
        data = config.data
        corpus = open_text(config.data, run)
        if corpus.train.size + corpus.heldout.size <= DIGESTED_BYTES_MAX:
            _ = corpus.train.digests, corpus.heldout.digests  # cached, and pickled with the corpus
        sender.send((data, corpus))


def load_programs(config: RunConfig, run: Path | None = None) -> None:
    """Load the kernels of all processes, or compile them, and trace the learners' step."""
    from workbench.algorithms.warm_up import warm_up
    from workbench.training.optim.optimizers import INNER_OPTIMIZERS
    from workbench.training.program import TrainingProgram

    with contextlib.suppress(OSError, ConfigError):  # the process that needs what is missing will report it
        warm_up()
        code_version()  # hashes the source, for the fingerprint of each process
        custom = config.data.custom or config.model.custom or config.inner.optimizer not in INNER_OPTIMIZERS
        if custom or find_widest_mesh(config) or config.model.pretrained or not steps_in_process(config):
            return  # they may touch a device or start threads, which forks do not survive
        program = TrainingProgram(config, open_text(config.data, run))
        program.train_step.trace(program.batch(0, 1))


class ProcessSpec(NamedTuple):
    """Description of a new process; without ``cores`` it may use all, and ``arguments`` are for its module."""

    role: str
    label: str
    log: str
    cores: Sequence[int]
    environment: dict[str, str]
    arguments: ProcessArguments


def live(order: ProcessSpec, link: ProcessLink, board: work_marks.ProgressBoard | None = None) -> int:
    """Set up this process as ``order`` says, run its role's ``main``, and send what that has left queued.

    With a ``board`` for its marks, it is watched for hangs. Return the exit code.
    """
    trees.begin_tree()
    child.default_signals()
    child.name_process(f"wb-{order.label}")
    child.log_to(Path(order.log))
    if board is not None:
        dump_stack_at_hang_signal()
        work_marks.attach(board)
    role = ROLES[order.role]
    child.settle(0 if order.arguments.get("hurries") else role.nice, order.cores)
    apply_variables(order.environment)
    if role.executes_code:
        trust_run(Path(order.arguments["run"]))  # anew: it may have gained parts since its supervisor started
        log_tracebacks_to(Path(order.arguments["run"]))
    try:
        code: int = import_module(role.module).main(link, order.arguments)
    finally:
        work_marks.mark_loop(work_marks.Phase.IDLE)
        link.on_close = None  # the role's poller is closed
        # No time limit: a parent that is only busy or suspended needs the last message, and one that is gone has closed
        # its end, which ends the wait.
        link.drain()
    return code


class LocalLauncher:
    """Launcher for processes of this machine, which are forks of this one; what they print goes to ``logs``."""

    def __init__(self, logs: Path) -> None:
        self.logs = logs
        self._children: dict[int, ManagedProcess] = {}

    def start(
        self,
        managed: ManagedProcess,
        arguments: ProcessArguments,
        environment: dict[str, str],
        cores: Sequence[int],
        board: work_marks.ProgressBoard | None = None,
    ) -> None:
        managed.link, child_end = pair()
        log = str(self.logs / f"{managed.label}.log")
        order = ProcessSpec(managed.role, managed.label, log, cores, environment, arguments)
        with child_end:
            entry_point = partial(_live_on, child_end, order, board)
            orderly = ROLES[managed.role].orderly
            managed.pid = child.fork(entry_point, tied=not orderly, kept=child_end.fileno())
        self._children[managed.pid] = managed

    def signal(self, managed: ManagedProcess, name: str) -> None:
        # A reaped process has pid 0, and `os.kill(0, ...)` would signal the whole process group.
        if managed.pid in self._children:
            os.kill(managed.pid, signal.Signals[name])
            trees.pass_on_signal(managed.pid, signal.Signals[name])

    def hand_over(self, managed: ManagedProcess, successor: ManagedProcess) -> None:
        """Let a process go on in another role: its signals and its end are the successor's."""
        successor.pid = managed.pid
        managed.pid = 0
        self._children[successor.pid] = successor

    def ended(self) -> list[tuple[ManagedProcess, str]]:
        """Return the processes that have ended since the last call, and how. All that they have started ends too."""
        exits = []
        for pid in list(self._children):
            gone, status = os.waitpid(pid, os.WNOHANG)
            if gone:
                managed = self._children.pop(pid)
                managed.pid = 0
                exits.append((managed, child.how_ended(os.waitstatus_to_exitcode(status))))
        if exits:
            trees.end_orphans()  # before a successor needs their port or device
        return exits

    def stop(self) -> None:
        for pid in self._children:
            os.kill(pid, signal.SIGKILL)
        for pid in self._children:
            os.waitpid(pid, 0)
        trees.end_orphans()


def _live_on(sock: socket.socket, order: ProcessSpec, board: work_marks.ProgressBoard | None) -> int:
    return live(order, ProcessLink(sock), board)


def begin(orders: Sequence[ProcessSpec], log: Path) -> tuple[subprocess.Popen[bytes], list[ProcessLink]]:
    """Start a fresh interpreter that imports the libraries and forks the processes; return it and links to them.

    The interpreter itself becomes the first process, and the others die with it.
    """
    links, ends = zip(*(pair() for _ in orders), strict=True)
    descriptors = [end.fileno() for end in ends]
    words = map(str, (os.getpid(), *descriptors))
    process = child.start(__name__, *words, log=log, stdin=subprocess.DEVNULL, pass_fds=descriptors)
    for link, end, order in zip(links, ends, orders, strict=True):
        end.close()
        link.send(order._asdict())
    for link in links:
        link.drain(IMPORT_LIMIT_S)  # the caller attends to one link at a time, and the others would miss their order
    return process, list(links)


def main() -> int:
    """Entry point of `begin`: ``PARENT_PID FD...``. Fork a process for each further FD, and run the first here."""
    parent, own, *others = map(int, sys.argv[1:])
    child.die_with_parent(parent)
    with trees.reaping():
        preload()
        for fd in others:
            child.fork(partial(_live_by_message, fd), kept=fd)
            os.close(fd)
        return _live_by_message(own)


def _live_by_message(fd: int) -> int:
    """Read a `ProcessSpec` from the socket ``fd``, and run it."""
    link: ProcessLink = ProcessLink(socket.socket(fileno=fd))
    order = link.receive(ORDER_LIMIT_S)
    if order is None:
        return 0
    board_path = order["arguments"].get("board")
    board = None if board_path is None else work_marks.ProgressBoard(path=Path(board_path))
    return live(ProcessSpec(**order), link, board)


if __name__ == "__main__":
    child.run_and_leave(main)  # unloading all imports would only take time
