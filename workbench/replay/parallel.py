"""Exact replay in several processes: the merges in this one, and the learners in workers.

Learners are independent between merges, so the bits are those of a serial replay. This process decides what each worker
executes next, and sends along what those steps need from others. `workbench.replay.worker` describes the messages.

`workbench.host.worker_pool` does not fit here. These workers keep their learners' states between batches, send
contributions in the middle of a batch, and must inherit this process's set-up of JAX to compute the same bits.
"""

import logging
import math
import socket
import subprocess
import weakref
from collections.abc import Container, Iterator
from functools import partial
from itertools import chain, cycle, islice
from multiprocessing.connection import Connection, wait
from pathlib import Path
from typing import Any

import numpy as np

from workbench.config import RunConfig, registry, to_toml
from workbench.config.capabilities import steps_in_process
from workbench.config.footprint import Work, estimate_footprint
from workbench.config.layouts import with_meshes
from workbench.host.claims import holders, unclaimed_memory
from workbench.protocol.records import SYNCER, Kind
from workbench.replay.checkpoint_start import CheckpointStart
from workbench.replay.differences import DifferenceLog, UnreplayableStep
from workbench.replay.execution import Execution, Limits, Progress
from workbench.replay.program import Programs, ProgramStep, is_adoption
from workbench.replay.worker import WorkerCapture, WorkerDone, WorkerSetup, WorkerStateCopy, find_widest_meshes
from workbench.training.checkpoints.disk_arrays import scratch_in_memory
from workbench.training.devices.environment import PLATFORMS, fingerprint
from workbench.training.devices.placement import groups_of
from workbench.training.devices.process_setup import placed_devices, restricted_to
from workbench.training.devices.scheduler import PLACED
from workbench.training.devices.workload import Workload
from workbench.utils.call_scope import work_environment
from workbench.utils.environ import import_variables, list_handed_variables, user_environment
from workbench.utils.interpreter import python_command

logger = logging.getLogger(__name__)

END_LIMIT_S = 10.0
"""Time that a worker has to end before it is killed [s]."""

STEPS_MAX = 64
"""Most steps in a batch. The fragments and states that they need are all in memory at once."""


class WorkerLost(ChildProcessError):
    """A worker process ended, or failed, in the middle of a replay."""


class _WorkerHandle:
    """A worker process as the merging process sees it. Creating the handle starts the process."""

    def __init__(self, setup: WorkerSetup, environment: dict[str, str]) -> None:
        our_end, worker_end = socket.socketpair()
        self.process = subprocess.Popen(
            python_command("workbench.replay.worker", str(worker_end.fileno())),
            pass_fds=[worker_end.fileno()],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            # `PLACED` tells the worker that this process holds the claim on its devices.
            env={**list_handed_variables(), **environment, PLACED: "1", **import_variables()},
            start_new_session=True,
        )
        worker_end.close()
        self.connection = Connection(our_end.detach())
        self.unsent_setup: WorkerSetup | None = setup  # it goes with the first batch
        self.learner_processes = list(setup.programs)
        self.is_busy = False
        self.last_answer = WorkerDone(stopped=False, findings=DifferenceLog(), steps=0, captures=0)


class ParallelReplay(Execution):
    """An execution with the learners in worker processes. Their speed decides the order of the steps.

    Parameters
    ----------
    workers : int
        Number of worker processes. No more are started than there are learners.
    config, programs, before, run
        As for `Execution`. The programs must not return to a checkpoint.
    """

    def __init__(
        self,
        config: RunConfig,
        programs: Programs,
        workers: int,
        before: np.ndarray | None = None,
        run: Path | None = None,
    ) -> None:
        setups = [
            WorkerSetup(
                config=to_toml(config),
                programs={process: programs.steps[process] for process in processes},
                before=before,
                sources=registry.trusted(),
                run=run,
                start=_select_learner_states(programs.start, processes),
                array_folders=registry.array_folders(),
            )
            for processes in _distribute_learners(programs, workers)
        ]
        self._workers = list(map(_WorkerHandle, setups, _build_environments(config, setups), strict=True))
        self._end_workers = weakref.finalize(self, _end_workers, self._workers)
        super().__init__(config, programs, before, run)

    @property
    def findings(self) -> DifferenceLog:
        """The differences that this process and all workers have found so far, combined in a new log."""
        logs = [self.local_findings, *(worker.last_answer.findings for worker in self._workers)]
        firsts = [log.first for log in logs if log.first is not None]
        combined = DifferenceLog(self.local_findings.before)
        combined.first = min(firsts, key=lambda difference: difference.event, default=None)
        combined.count = sum(log.count for log in logs)
        combined.largest = max(log.largest for log in logs)
        return combined

    def count_compared(self) -> tuple[int, int]:
        answers = [worker.last_answer for worker in self._workers]
        return sum(answer.steps for answer in answers), sum(answer.captures for answer in answers)

    def close(self) -> None:
        """End the workers. The results stay available."""
        self._end_workers()
        super().close()

    def _execute_ready_steps(self, limits: Limits, order: str | int, progress: Progress | None) -> None:
        """Make the merges that are ready, give idle workers their next steps, and wait for messages, in turns.

        ``order`` is not used, since the speed of the workers decides it.
        """
        while True:
            if not self.is_stopped and SYNCER in self.programs.steps:
                try:
                    for step in self._cursor.advance([SYNCER], limits):
                        self._execute_syncer_step(step, progress)
                except UnreplayableStep:
                    self.is_stopped = True

            for worker in self._workers:
                if not worker.is_busy and not self.is_stopped:
                    self._send_batch(worker, limits)

            busy: dict[Any, _WorkerHandle] = {worker.connection: worker for worker in self._workers if worker.is_busy}
            if not busy:
                return
            for connection in wait(list(busy)):
                self._receive_message(busy[connection])

    def _send_batch(self, worker: _WorkerHandle, limits: Limits) -> None:
        """Send an idle worker the next steps of its learners, if any are ready."""
        steps = list(islice(self._cursor.advance(worker.learner_processes, limits), STEPS_MAX))
        if not steps:
            return
        batch = [(step.record.process, self._take_step_input(step)) for step in steps]
        try:
            if worker.unsent_setup is not None:
                worker.connection.send(worker.unsent_setup)
                worker.unsent_setup = None
            worker.connection.send(batch)
        except OSError as error:
            raise self._abort(worker) from error
        worker.is_busy = True

    def _take_step_input(self, step: ProgramStep) -> Any:
        """Return what a learner's step would ask its `ReplayPeers` for; None if it asks for nothing."""
        record = step.record
        if record.kind == Kind.UPDATE_FOLDED:
            return self.syncer.take_params(step)
        if record.kind == Kind.CONTRIBUTION_ACKNOWLEDGED:
            return self.syncer.find_merged_version(step)
        if is_adoption(record, "peer"):
            return self.syncer.states.find_adopted(record)
        return None

    def _receive_message(self, worker: _WorkerHandle) -> None:
        """Handle one message of a worker. Raise `WorkerLost` if it has ended or failed."""
        try:
            message = worker.connection.recv()
        except (EOFError, OSError) as error:
            raise self._abort(worker) from error

        if isinstance(message, WorkerCapture):
            self.syncer.add_payload(message.step, message.payload, matches_tape=message.same)
        elif isinstance(message, WorkerStateCopy):
            if self.syncer.states.wants(message.record):
                self.syncer.states.put(message.record, message.copied)
        elif isinstance(message, WorkerDone):
            worker.is_busy = False
            worker.last_answer = message
            self.is_stopped |= message.stopped
        else:  # `WorkerFailed`
            raise self._abort(worker, message.text)

    def _abort(self, lost_worker: _WorkerHandle, reason: str | None = None) -> WorkerLost:
        """End the replay and all workers, and return the error to raise. By default it gives the exit code."""
        self.is_stopped = True
        if reason is None:
            reason = f"exit code {lost_worker.process.wait()}"
        self.close()
        return WorkerLost(f"a worker of the replay is gone: {reason}; replay with one process (without --workers)")


def workers_that_fit(workload: Workload, wanted: int) -> int:
    """Return the most workers, up to ``wanted``, that fit into the free memory beside the merging process.

    The result is at least 1, which stands for a serial replay. A warning says if it is less than ``wanted``.
    """
    config = workload.config
    estimate = partial(estimate_footprint, config, sizes=workload.sizes, on_accelerator=bool(workload.devices))
    free_bytes = unclaimed_memory(holders()) - estimate(Work.SYNCER).host_bytes
    # Scratch files may take memory too.
    free_bytes -= scratch_in_memory(estimate(Work.REPLAY).disk_bytes)

    workers = wanted
    while workers > 1:
        worker_bytes = estimate(Work.REPLAY, learners=math.ceil(config.learners / workers)).host_bytes
        if min(workers, config.learners) * worker_bytes <= free_bytes:
            break
        workers -= 1
    if workers < wanted:
        logger.warning("the free memory holds only %d of the %d workers", workers, wanted)
    return workers


def _distribute_learners(programs: Programs, workers: int) -> list[list[int]]:
    """Return the process numbers of each worker's learners, chosen so that all have about as many inner steps."""
    inner_steps = {
        process: sum(step.record.kind == Kind.STEP_ENDED for step in steps)
        for process, steps in programs.steps.items()
        if process != SYNCER
    }
    shares: list[list[int]] = [[] for _ in range(max(1, min(workers, len(inner_steps))))]
    for process in sorted(inner_steps, key=lambda process: (-inner_steps[process], process)):  # longest first
        lightest_share = min(shares, key=lambda share: sum(inner_steps[member] for member in share))
        lightest_share.append(process)
    return [sorted(share) for share in shares]


def _select_learner_states(start: CheckpointStart | None, processes: Container[int]) -> CheckpointStart | None:
    """Return a start with only the states of some learners, which is all that their worker needs."""
    if start is None:
        return None
    states = {
        (process, source, number): state
        for (process, source, number), state in start.states.items()
        if process in processes
    }
    return start._replace(syncers={}, states=states, bases={}, in_flight=[])


def _build_environments(config: RunConfig, setups: list[WorkerSetup]) -> Iterator[dict[str, str]]:
    """Yield the environment variables of each worker: the set-up of this process, and its share of the devices."""
    device_groups = []
    if steps_in_process(config) and fingerprint()["device_kind"] != "cpu":
        meshes = dict.fromkeys(range(config.learners), "") | find_widest_meshes(config, setups)
        device_groups = groups_of(with_meshes(config, meshes), among=placed_devices(config))

    environment = work_environment()
    if not steps_in_process(config):  # a script would mistake the platform of this process for the user's choice
        environment.pop(PLATFORMS, None)
        if PLATFORMS in user_environment():
            environment[PLATFORMS] = user_environment()[PLATFORMS]

    # A worker gets groups of devices in proportion to its learners, and at least one. So workers may share a group.
    learners = sum(len(setup.programs) for setup in setups)
    groups_used = min(len(device_groups), learners)
    next_groups = cycle(device_groups)
    for setup in setups:
        group_count = max(1, groups_used * len(setup.programs) // max(1, learners))
        devices = chain.from_iterable(islice(next_groups, group_count))
        yield environment | restricted_to(tuple(devices))


def _end_workers(workers: list[_WorkerHandle]) -> None:
    """Close the sockets, which tells the workers to end, and wait for them. Kill any that take too long."""
    for worker in workers:
        worker.connection.close()
    for worker in workers:
        try:
            worker.process.wait(END_LIMIT_S)
        except subprocess.TimeoutExpired:
            worker.process.kill()
            worker.process.wait()
