"""A worker process of a parallel replay, which executes the programs of some learners.

It talks only to the merging process (`workbench.replay.parallel`), over a socket that it inherits:

1. It receives a `WorkerSetup`, once.
2. It receives a `WorkerBatch`, which names the next steps and brings what they need from other processes.
3. While it executes them, it sends a `WorkerCapture` for each contribution and a `WorkerStateCopy` for each state that
   is copied for a peer.
4. It sends `WorkerDone`, and waits for the next batch.

It ends when the socket is closed, or after it has sent `WorkerFailed`.
"""

import atexit
import gc
import sys
from collections.abc import Iterable
from copy import copy
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np

from workbench.config import RunConfig, from_toml, registry
from workbench.config.capabilities import steps_in_process
from workbench.config.layouts import get_mesh
from workbench.datasets import corpus_of
from workbench.host.cores import size_of
from workbench.protocol.records import Kind, Record, learner_of
from workbench.replay.checkpoint_start import CheckpointStart
from workbench.replay.differences import DifferenceLog, UnreplayableStep
from workbench.replay.learners import ReplayedLearner, count_compared
from workbench.replay.program import Programs, ProgramStep
from workbench.replay.state_store import CopiedState, StateStore
from workbench.training.devices.process_setup import stay_on_cpu
from workbench.training.program import TrainingProgram
from workbench.training.programs import open_program
from workbench.training.tensors.initial_weights import initial_weights

type WorkerBatch = list[tuple[int, Any]]
"""The steps to execute next, in order. Each is a learner's process number and the input of its next step, if any."""


class WorkerSetup(NamedTuple):
    """The first message to a worker.

    Attributes
    ----------
    config : str
        The run's configuration as TOML.
    programs : dict of int to list of ProgramStep
        The programs of the worker's learners, by process number.
    before : array (events,), bool, or None
        Events that are executed, but not compared.
    sources : dict of str to str
        The sources of the user's trusted functions, by digest.
    run : Path or None
        The run's folder, which has its tokenizer and default corpus.
    start : CheckpointStart or None
        The checkpoint at which the programs start, with the states of these learners only.
    array_folders : tuple of str
        Folders with the arrays that the user's functions refer to.
    """

    config: str
    programs: dict[int, list[ProgramStep]]
    before: np.ndarray | None
    sources: dict[str, str]
    run: Path | None = None
    start: CheckpointStart | None = None
    array_folders: tuple[str, ...] = ()


class WorkerCapture(NamedTuple):
    """The encoded contribution of a capture. ``same`` is whether it has the digest that the tape records."""

    step: ProgramStep
    payload: Any
    same: bool


class WorkerStateCopy(NamedTuple):
    """A state that was copied for a peer, with the record of the copying."""

    record: Record
    copied: CopiedState


class WorkerDone(NamedTuple):
    """The answer to a batch. The findings and the counts cover all batches so far.

    Attributes
    ----------
    stopped : bool
        Whether a step could not be executed. The rest of the batch was then left out.
    findings : DifferenceLog
        The differences of the worker's learners from the tape.
    steps, captures : int
        Inner steps and captures that were compared.
    """

    stopped: bool
    findings: DifferenceLog
    steps: int
    captures: int


class WorkerFailed(NamedTuple):
    """The type and the message of an error that ends the worker, and is no difference from the tape."""

    text: str


class _WorkerPeers:
    """The `ReplayPeers` of a worker's learners. Inputs come with the batch, and outputs go to the merging process."""

    def __init__(self, connection: Connection, programs: Programs) -> None:
        self.connection = connection
        self.first_event = programs.first_event  # of the tape, at which the replay begins; 0 unless at a checkpoint
        self.states: StateStore = _WorkerStateStore(self, programs)
        self.step_input: Any = None  # what the batch has brought for the current step

    def find_epoch(self, event: int) -> int:
        return 0  # a run that returned to a checkpoint is never replayed in parallel

    def take_params(self, fold: ProgramStep) -> np.ndarray:
        params: np.ndarray = self.step_input
        return params

    def find_merged_version(self, acknowledgement: ProgramStep) -> int:
        return int(self.step_input)

    def add_payload(self, capture: ProgramStep, payload: Any, matches_tape: bool) -> None:
        self.connection.send(WorkerCapture(step=capture, payload=payload, same=matches_tape))


class _WorkerStateStore(StateStore):
    """The states of a worker's learners. Those for checkpoints stay here, and those for peers are sent on."""

    def __init__(self, peers: _WorkerPeers, programs: Programs) -> None:
        super().__init__(programs)
        self._peers = peers

    def wants(self, record: Record) -> bool:
        # Only the merging process knows whether a learner of another worker will adopt the state.
        return record.kind == Kind.STATE_COPIED or super().wants(record)

    def put(self, record: Record, copied: CopiedState) -> None:
        if record.kind == Kind.STATE_COPIED:
            # A peer does not adopt the donor's captures.
            self._peers.connection.send(WorkerStateCopy(record, copied._replace(waiting={})))
        else:
            super().put(record, copied)

    def find_adopted(self, record: Record) -> CopiedState | None:
        if record.reason != "peer":
            return super().find_adopted(record)
        copied: CopiedState | None = self._peers.step_input
        return copied


class ReplayWorker:
    """The learners of one worker, which are set up as ``task`` says and send their outputs over ``connection``."""

    def __init__(self, connection: Connection, task: WorkerSetup) -> None:
        registry.trust(task.sources)
        registry.look_in(task.array_folders)
        config = from_toml(task.config)
        if not steps_in_process(config):  # the devices are for the script's own processes
            stay_on_cpu()

        mesh = max(find_widest_meshes(config, [task]).values(), key=size_of, default=None)
        program = open_program(config, corpus_of(config, task.run), source=task.run, mesh=mesh)
        if isinstance(program, TrainingProgram):
            program.local_learners = [learner_of(process) for process in task.programs]
        initial = initial_weights(config, task.run)

        self._peers = _WorkerPeers(connection, Programs(steps=task.programs, broken=None, start=task.start))
        self._findings = DifferenceLog(task.before)
        self._learners = {
            process: ReplayedLearner(config, process, program, initial, self._peers, self._findings)
            for process in task.programs
        }
        self._remaining_steps = {process: iter(steps) for process, steps in task.programs.items()}

    def execute(self, batch: WorkerBatch) -> WorkerDone:
        """Execute a batch, up to a step that cannot be executed. Raise `EOFError` if the socket is closed meanwhile."""
        is_stopped = False
        try:
            for process, step_input in batch:
                if self._peers.connection.poll():  # no message comes before our answer, so this is the socket's end
                    raise EOFError
                self._peers.step_input = step_input
                self._learners[process].execute(next(self._remaining_steps[process]))
        except UnreplayableStep:
            is_stopped = True

        findings = copy(self._findings)
        findings.before = None  # it is large, and the merging process has it
        steps, captures = count_compared(self._learners.values())
        return WorkerDone(stopped=is_stopped, findings=findings, steps=steps, captures=captures)


def find_widest_meshes(config: RunConfig, setups: Iterable[WorkerSetup]) -> dict[int, str]:
    """Return for each learner of some workers the mesh with the most devices on which it computes."""
    widest = {}
    for setup in setups:
        for process, steps in setup.programs.items():
            learner = learner_of(process)
            meshes = [step.mesh for step in steps if step.mesh is not None]
            widest[learner] = max(meshes, key=size_of, default=get_mesh(config, learner))
    return widest


def main(descriptor: int) -> int:
    """Serve the socket with this file descriptor until it is closed, and return the exit code."""
    atexit.register(gc.freeze)  # the replay waits for this process, whose last collections would walk all of JAX
    connection = Connection(descriptor)
    try:
        worker = ReplayWorker(connection, connection.recv())
        while True:
            connection.send(worker.execute(connection.recv()))
    except EOFError, ConnectionError:
        return 0
    except Exception as error:  # the merging process reports it, since nobody reads this process's traceback
        connection.send(WorkerFailed(f"{type(error).__name__}: {error}"))
        return 1


if __name__ == "__main__":
    from workbench.replay import worker  # the classes of pickled messages must be this module's, not those of __main__

    sys.exit(worker.main(int(sys.argv[1])))
