"""Exact replay in several processes: learners, which are independent between merges, in workers, merges in this one.

This process decides what each worker executes next, and sends along what that takes from others. The bits are those of
one process. Each worker runs this module, and talks to this process alone, over an inherited socket.

`workbench.host.worker_pool` does not fit here: these workers keep their learners' state between orders, send
contributions in the middle of one, and must inherit this process's set-up of JAX to compute the same bits.
"""

from __future__ import annotations

import logging
import socket
import subprocess
import sys
import weakref
from collections.abc import Container, Iterator
from copy import copy
from functools import partial
from itertools import chain, cycle, islice
from multiprocessing.connection import Connection, wait
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np

from workbench.config import RunConfig, from_toml, registry, to_toml
from workbench.config.capabilities import steps_in_process
from workbench.config.footprint import Work, estimate_footprint
from workbench.config.layouts import get_mesh, with_meshes
from workbench.datasets import corpus_of
from workbench.host.claims import holders, unclaimed_memory
from workbench.host.cores import size_of
from workbench.protocol.records import SYNCER, Kind, Record, learner_of
from workbench.replay.checkpoint_start import CheckpointStart
from workbench.replay.execution import Execution, Limits, Progress
from workbench.replay.learners import ReplayedLearner
from workbench.replay.program import Programs, ProgramStep
from workbench.replay.report import DifferenceLog, UnreplayableStep
from workbench.replay.syncer import CopiedState, StateStore
from workbench.training.checkpoints.disk_arrays import scratch_in_memory
from workbench.training.devices.environment import PLATFORMS, fingerprint
from workbench.training.devices.placement import groups_of
from workbench.training.devices.process_setup import placed_devices, restricted_to, stay_on_cpu
from workbench.training.devices.scheduler import PLACED
from workbench.training.devices.workload import Workload
from workbench.training.program import TrainingProgram
from workbench.training.programs import open_program
from workbench.training.tensors.initial_weights import initial_weights
from workbench.utils.call_scope import work_environment
from workbench.utils.environ import import_variables, user_environment
from workbench.utils.interpreter import python_command

logger = logging.getLogger(__name__)

END_LIMIT_S = 10.0
"""Time after which workers that have not ended are killed [s]."""

STEPS_MAX = 64
"""Most steps of an order: the versions and states that they take are in memory together."""

WorkerBatch = list[tuple[int, Any]]
"""Learners that are to execute their next steps, in this order, each with what the step takes from others."""


class WorkerSetup(NamedTuple):
    """Start of a worker."""

    config: str
    programs: dict[int, list[ProgramStep]]  # of its learners
    before: np.ndarray | None  # events that are not compared
    sources: dict[str, str]  # trusted functions of the user, by digest
    run: Path | None = None  # folder with the run's tokenizer and default corpus
    start: CheckpointStart | None = None  # with the states of its learners
    array_folders: tuple[str, ...] = ()  # with the arrays of the user's functions


class WorkerCapture(NamedTuple):
    """A contribution; ``same``: its payload equals the tape's."""

    step: ProgramStep
    payload: Any
    same: bool


class WorkerStateCopy(NamedTuple):
    """A state for another learner, and the record of its copying."""

    record: Record
    copied: CopiedState


class WorkerDone(NamedTuple):
    """An order was executed, as far as possible; the counts start with the worker."""

    stopped: bool
    findings: DifferenceLog
    steps: int
    captures: int


class WorkerFailed(NamedTuple):
    """An error other than a difference."""

    text: str


class _WorkerPeers:
    """The syncer and all other learners as a worker's learners see them."""

    def __init__(self, connection: Connection, programs: Programs) -> None:
        self.connection = connection
        self.first_event = programs.first_event
        self.states: StateStore = _WorkerStateStore(self, programs)
        self.given: Any = None  # what the present step takes

    def epoch_of(self, event: int) -> int:
        return 0

    def take_theta(self, fold: ProgramStep) -> np.ndarray:
        theta: np.ndarray = self.given
        return theta

    def merged_in(self, acknowledged: ProgramStep) -> int:
        return int(self.given)

    def captured(self, step: ProgramStep, payload: Any, same: bool) -> None:
        self.connection.send(WorkerCapture(step, payload, same))


class _WorkerStateStore(StateStore):
    """States of a worker's learners; those for peers go through the merging process."""

    def __init__(self, others: _WorkerPeers, programs: Programs) -> None:
        super().__init__(programs)
        self._others = others

    def wants(self, r: Record) -> bool:
        return r.kind == Kind.STATE_COPIED or super().wants(r)

    def put(self, r: Record, copied: CopiedState) -> None:
        if r.kind == Kind.STATE_COPIED:
            self._others.connection.send(WorkerStateCopy(r, copied._replace(waiting={})))
        else:
            super().put(r, copied)

    def taken(self, r: Record) -> CopiedState | None:
        return self._others.given if r.reason == "peer" else super().taken(r)


class ReplayWorker:
    """Learners of one process."""

    def __init__(self, connection: Connection, task: WorkerSetup) -> None:
        registry.trust(task.sources)
        registry.look_in(task.array_folders)
        config = from_toml(task.config)
        if not steps_in_process(config):
            stay_on_cpu()
        mesh = max(_find_widest_meshes(config, [task]).values(), key=size_of, default=None)
        program = open_program(config, corpus_of(config, task.run), source=task.run, mesh=mesh)
        if isinstance(program, TrainingProgram):
            program.local_learners = [learner_of(process) for process in task.programs]
        initial = initial_weights(config, task.run)
        self.others = _WorkerPeers(connection, Programs(task.programs, None, task.start))
        self.findings = DifferenceLog(task.before)
        self.learners = {
            process: ReplayedLearner(config, process, program, initial, self.others, self.findings)
            for process in task.programs
        }
        self.left = {process: iter(steps) for process, steps in task.programs.items()}

    def execute(self, order: WorkerBatch) -> WorkerDone:
        stopped = False
        try:
            for process, self.others.given in order:
                if self.others.connection.poll():  # nothing comes before an answer, so it is closed
                    raise EOFError
                self.learners[process].execute(next(self.left[process]))
        except UnreplayableStep:
            stopped = True
        findings = copy(self.findings)
        learners = self.learners.values()
        findings.before = None  # the merging process has it
        steps = sum(learner.steps for learner in learners)
        captures = sum(learner.captures for learner in learners)
        return WorkerDone(stopped, findings, steps, captures)


def main(descriptor: int) -> int:
    """Execute orders until the connection closes."""
    connection = Connection(descriptor)
    try:
        worker = ReplayWorker(connection, connection.recv())
        while True:
            connection.send(worker.execute(connection.recv()))
    except (EOFError, ConnectionError):
        return 0
    except Exception as error:  # the session reports it: nobody reads this process's traceback
        connection.send(WorkerFailed(f"{type(error).__name__}: {error}"))
        return 1


class WorkerLost(ChildProcessError):
    """A worker process ended, or failed, in the middle of a replay."""


class _WorkerHandle:
    """One worker process, with one of `_environments`."""

    def __init__(self, task: WorkerSetup, environment: dict[str, str]) -> None:
        here, worker_end = socket.socketpair()
        self.process = subprocess.Popen(
            python_command("workbench.replay.parallel", str(worker_end.fileno())),
            pass_fds=[worker_end.fileno()],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            env={**environment, PLACED: "1", **import_variables()},
            start_new_session=True,
        )
        worker_end.close()
        self.connection = Connection(here.detach())
        self.task: WorkerSetup | None = task  # until it is sent
        self.learners = list(task.programs)
        self.busy = False
        self.done = WorkerDone(False, DifferenceLog(), 0, 0)


def _end(workers: list[_WorkerHandle]) -> None:
    """Close the connections, and wait until the processes have ended."""
    for worker in workers:
        worker.connection.close()
    for worker in workers:
        try:
            worker.process.wait(END_LIMIT_S)
        except subprocess.TimeoutExpired:
            worker.process.kill()
            worker.process.wait()


class ParallelReplay(Execution):
    """Execution in several processes; the order of its steps is that of chance."""

    def __init__(
        self,
        config: RunConfig,
        programs: Programs,
        workers: int,
        before: np.ndarray | None = None,
        run: Path | None = None,
    ) -> None:
        tasks = _tasks(config, programs, workers, before)
        self._workers = [
            _WorkerHandle(task._replace(run=run), environment)
            for task, environment in zip(tasks, _environments(config, tasks), strict=True)
        ]
        self._close = weakref.finalize(self, _end, self._workers)
        super().__init__(config, programs, before, run)

    @property
    def findings(self) -> DifferenceLog:
        """Differences found by all processes: the first in journal order, summed counts, the largest difference."""
        every = [self.here, *(worker.done.findings for worker in self._workers)]
        combined = DifferenceLog(self.here.before)
        combined.first = min(
            (findings.first for findings in every if findings.first is not None), key=lambda d: d.event, default=None
        )
        combined.count = sum(findings.count for findings in every)
        combined.largest = max(findings.largest for findings in every)
        return combined

    @property
    def compared(self) -> tuple[int, int]:
        done = [worker.done for worker in self._workers]
        return sum(result.steps for result in done), sum(result.captures for result in done)

    def _execute(self, limits: Limits, order: str | int, progress: Progress | None) -> None:
        """Run the merges that are ready, give idle workers their next steps, and collect their results."""
        syncer = [SYNCER] if SYNCER in self.programs.steps else []
        while True:
            if not self.stopped:
                try:
                    for step in self.walk.go(syncer, limits):
                        self._merge(step, progress)
                except UnreplayableStep:
                    self.stopped = True
            for worker in self._workers:
                if not (worker.busy or self.stopped):
                    self._order(worker, list(islice(self.walk.go(worker.learners, limits), STEPS_MAX)))
            busy: dict[Any, _WorkerHandle] = {worker.connection: worker for worker in self._workers if worker.busy}
            if not busy:
                return
            for connection in wait(list(busy)):
                self._receive(busy[connection])

    def _order(self, worker: _WorkerHandle, steps: list[ProgramStep]) -> None:
        """Have an idle worker execute steps, if there are any."""
        if not steps:
            return
        order: WorkerBatch = [(step.record.process, self._taken_by(step)) for step in steps]
        try:
            if worker.task is not None:
                worker.connection.send(worker.task)
                worker.task = None
            worker.connection.send(order)
        except OSError as error:
            raise self._lost(worker) from error
        worker.busy = True

    def _taken_by(self, step: ProgramStep) -> Any:
        """Return what a learner's step takes from others: a version, the fate of a copy, or a state."""
        r = step.record
        if r.kind == Kind.UPDATE_FOLDED:
            return self.syncer.take_theta(step)
        if r.kind == Kind.CONTRIBUTION_ACKNOWLEDGED:
            return self.syncer.merged_in(step)
        return self.syncer.states.taken(r) if r.kind == Kind.STATE_ADOPTED and r.reason == "peer" else None

    def _receive(self, worker: _WorkerHandle) -> None:
        try:
            message = worker.connection.recv()
        except (EOFError, OSError) as error:
            raise self._lost(worker) from error
        if isinstance(message, WorkerCapture):
            self.syncer.captured(*message)
        elif isinstance(message, WorkerStateCopy):
            if self.syncer.states.wants(message.record):
                self.syncer.states.put(*message)
        elif isinstance(message, WorkerDone):
            worker.busy = False
            worker.done = message
            self.stopped |= message.stopped
        else:
            raise self._lost(worker, message.text)

    def _lost(self, worker: _WorkerHandle, why: str = "") -> WorkerLost:
        self.stopped = True
        why = why or f"exit code {worker.process.wait()}"
        self.close()
        return WorkerLost(f"a worker of the replay is gone: {why}; replay with one process (without --workers)")

    def close(self) -> None:
        """End the workers."""
        self._close()
        super().close()


def workers_that_fit(workload: Workload, wanted: int) -> int:
    """Return the most workers, up to those ``wanted``, that the free memory holds beside the merging process."""
    config = workload.config
    estimate = partial(estimate_footprint, config, sizes=workload.sizes, on_accelerator=bool(workload.devices))
    free = unclaimed_memory(holders()) - estimate(Work.SYNCER).host_bytes
    free -= scratch_in_memory(estimate(Work.REPLAY).disk_bytes)
    for workers in range(wanted, 1, -1):
        worker_bytes = estimate(Work.REPLAY, learners=-(-config.learners // workers)).host_bytes
        if min(workers, config.learners) * worker_bytes <= free:
            break
    else:
        workers = 1
    if workers < wanted:
        logger.warning("the free memory holds only %d of the %d workers", workers, wanted)
    return workers


def _find_widest_meshes(config: RunConfig, tasks: list[WorkerSetup]) -> dict[int, str]:
    """Return the mesh with the most devices on which each learner of some workers computes."""
    widest = {}
    for task in tasks:
        for process, steps in task.programs.items():
            meshes = [step.mesh for step in steps if step.mesh is not None]
            widest[learner_of(process)] = max(meshes, key=size_of, default=get_mesh(config, learner_of(process)))
    return widest


def _environments(config: RunConfig, tasks: list[WorkerSetup]) -> Iterator[dict[str, str]]:
    """Yield the environment of each worker: the set-up of this process, and its learners' share of the devices."""
    on_cpu = not steps_in_process(config) or fingerprint()["device_kind"] == "cpu"
    groups = []
    if not on_cpu:
        meshes = dict.fromkeys(range(config.learners), "") | _find_widest_meshes(config, tasks)
        groups = groups_of(with_meshes(config, meshes), among=placed_devices(config))
    environment = work_environment()
    if not steps_in_process(config):  # a script would take the platform of this process for a choice of the user
        environment.pop(PLATFORMS, None)
        environment |= {name: value for name, value in user_environment().items() if name == PLATFORMS}
    learners = sum(len(task.programs) for task in tasks)
    turns = cycle(groups)
    for task in tasks:
        share = max(1, min(len(groups), learners) * len(task.programs) // max(1, learners))
        yield environment | restricted_to(tuple(chain.from_iterable(islice(turns, share))))


def _tasks(config: RunConfig, programs: Programs, workers: int, before: np.ndarray | None) -> list[WorkerSetup]:
    """Distribute the learners so that each worker has about as many inner steps."""
    learners = {process: steps for process, steps in programs.steps.items() if process != SYNCER}
    counts = {p: sum(step.record.kind == Kind.STEP_ENDED for step in steps) for p, steps in learners.items()}
    shares: list[list[int]] = [[] for _ in range(max(1, min(workers, len(learners))))]
    for process in sorted(learners, key=lambda process: (-counts[process], process)):
        min(shares, key=lambda share: sum(counts[p] for p in share)).append(process)
    own = [{process: learners[process] for process in sorted(share)} for share in shares]
    setup = WorkerSetup(to_toml(config), {}, before, registry.trusted(), array_folders=registry.array_folders())
    return [setup._replace(programs=steps, start=_start_of(programs.start, steps)) for steps in own]


def _start_of(start: CheckpointStart | None, processes: Container[int]) -> CheckpointStart | None:
    """Return what some learners need of a checkpoint."""
    if start is None:
        return None
    states = {name: state for name, state in start.states.items() if name[0] in processes}
    return start._replace(syncers={}, states=states, bases={}, in_flight=[])


if __name__ == "__main__":
    from workbench.replay import parallel  # messages are of this name, not of __main__

    sys.exit(parallel.main(int(sys.argv[1])))
