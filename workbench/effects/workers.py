"""Processes that train arms on this machine. Small ones on a CPU stay for a while, so the next effect starts warm."""

from __future__ import annotations

import atexit
import gc
import os
import threading
from collections import defaultdict
from collections.abc import Callable, Hashable, Mapping, Sequence
from contextlib import ExitStack
from functools import cache, partial
from typing import Any, NamedTuple

from workbench.config.footprint import Work
from workbench.effects.arms import ArmTrainer, EffectJob
from workbench.effects.drafts import DraftWriter
from workbench.effects.store import CHANGED, ArmCurve, Pair
from workbench.engine.remote.auth import read_listening
from workbench.host.claims import resident_bytes
from workbench.host.cores import total_memory, usable_cores
from workbench.host.priority import BATCH_NICE
from workbench.host.worker_pool import WorkerDied
from workbench.replay.environment import recorded_workload
from workbench.replay.what_if.plan import WhatIfPlan
from workbench.sweeps.inputs import devices_of
from workbench.sweeps.recording import is_fresh, recording
from workbench.sweeps.runner import Key, TrainingTask, run_tasks
from workbench.sweeps.workers import SweepWorkers
from workbench.tape.run_files import folder_of
from workbench.tape.validity import DEVICES, changed_inputs
from workbench.training.devices.placement import available
from workbench.training.devices.workload import Workload
from workbench.utils.environ import user_environment

IDLE_S = 300.0
"""Time for which workers wait for another effect."""
IDLE_PARAMS_MAX = 2_000_000
"""Largest model whose workers wait. Beside the arms of a larger one, the start of a process hardly counts."""
IDLE_MEMORY_SHARE = 0.25
"""Most of the machine's memory that waiting workers may hold, as after a long tape or large batches."""

PairTask = tuple[EffectJob, int]
"""A job and the number of one of its pairs."""
PairCallback = Callable[[EffectJob, int, Pair], object]

_trainers: dict[str, ArmTrainer] = {}
"""In a worker: the trainer of its latest job, by ticket."""
_idle: dict[Hashable, tuple[SweepWorkers, threading.Timer]] = {}
"""Waiting workers, by everything that they have fixed at their start."""


class Background(NamedTuple):
    """Training for a page, in workers of batch priority. What a callback raises ends them.

    poll: called several times a second with the number of arms that train at once
    is_beside_run, on_wait: as for `workbench.training.devices.scheduler.place`
    """

    poll: Callable[[int], None]
    is_beside_run: bool
    on_wait: Callable[[str], None] | None = None


def workload_of(plan: WhatIfPlan) -> Workload:
    """Return what a worker needs for the larger arm of a plan."""
    unchanged = recorded_workload(plan.parent.tape, Work.EFFECT)
    workload = max(unchanged, unchanged._replace(config=plan.config), key=lambda arm: arm.footprint(0).host_bytes)
    folder = folder_of(plan.parent.tape)
    if plan.config.script.command and folder and (listening := read_listening(folder)) and listening.on:
        return workload._replace(device_counts=(1,))  # what Ray gives a copy
    # Nothing estimates the activations of a custom model.
    return workload._replace(spreads_fully=bool(plan.config.model.own))


def count_arms(tasks: Sequence[PairTask]) -> int:
    return sum(len(job.arms_to_train(pair)) for job, pair in tasks)


def train_here(
    workload: Workload,
    setup: Hashable,
    tasks: Sequence[PairTask],
    keep: PairCallback,
    background: Background | None = None,
) -> None:
    """Train pairs in their order, as many arms at once as fit; ``keep`` gets the arms of each once all are trained.

    Workers of an earlier call are used again if its ``setup`` was the same, and none of their inputs has changed.
    """
    setup = setup, os.getcwd(), tuple(sorted(user_environment().items())), background is None
    workers = _take_idle(setup) or SweepWorkers()
    close_idle_workers()
    if changed_inputs(workers.inputs):
        workers.close()
        workers = SweepWorkers()
    devices = devices_of(workload)
    unfinished: dict[int, Pair] = defaultdict(dict)

    def keep_arm(key: tuple[int, str], curve: ArmCurve) -> None:
        index, arm = key
        workers.inputs |= curve.inputs
        unfinished[index][arm] = curve
        job, pair = tasks[index]
        if len(unfinished[index]) == len(job.arms_to_train(pair)):
            keep(job, pair, unfinished.pop(index))

    def poll() -> None:
        if background is not None:
            background.poll(max(1, workers.placement.workers))

    with ExitStack() as stack:
        stack.callback(workers.close)
        train = _place(workers, workload, tasks, background)
        checked = tasks
        if workload.config.script.command and workers.placement.workers > 1:
            checked = _with_checked_forks(workers, workload, tasks, background is not None, poll)
        calls = {
            (index, arm): TrainingTask(workload, train, (job, pair, arm, devices))
            for index, (job, pair) in enumerate(checked)
            for arm in job.arms_to_train(pair)
        }
        run_all(calls, workers, keep_arm, poll)
        if _may_idle(workers, workload):
            stack.pop_all()
            _keep_idle(setup, workers)


def _with_checked_forks(
    workers: SweepWorkers, workload: Workload, tasks: Sequence[PairTask], is_background: bool, poll: Callable[[], None]
) -> list[PairTask]:
    """Return the tasks with the result of one check of each script's fork, which every worker would repeat."""
    calls = {
        job.ticket: TrainingTask(workload, restore_script, (job, pair, is_background))
        for job, pair in reversed(tasks)
        if job.has_late_fork
    }
    unrestored: dict[str, str] = {}
    if calls:
        run_all(calls, workers, unrestored.__setitem__, poll)
    return [(job._replace(unrestored=unrestored.get(job.ticket)), pair) for job, pair in tasks]


def _place(
    workers: SweepWorkers, workload: Workload, tasks: Sequence[PairTask], background: Background | None
) -> Callable[[EffectJob, int, str, str], ArmCurve]:
    """Place the workers, and return the function with which they train an arm."""
    options: dict[str, Any] = {}
    if background is not None:
        options = {"is_background": True, "is_beside_run": background.is_beside_run, "on_wait": background.on_wait}
    workers.place([workload], "an effect", tasks=count_arms(tasks), **options)
    is_alone = background is None and usable_cores() == 1 and not available(workload.config)
    if is_alone and is_fresh(list({source for job, _ in tasks for source in job.files.sources})):
        workers.placement = workers.placement._replace(workers=0)  # a worker would only add the time of its start
    if not workers.placement.workers:
        return partial(train_arm, trainers={})
    return train_arm if background is None else train_arm_as_batch_work


def run_all(
    tasks: Mapping[Key, TrainingTask],
    workers: SweepWorkers | None,
    keep: Callable[[Key, Any], object],
    poll: Callable[[], None] = lambda: None,
) -> None:
    """Call `run_tasks`, but raise on Ctrl-C and if a worker dies: an effect cannot leave out an arm."""

    def keep_or_raise(key: Key, result: Any) -> None:
        if isinstance(result, WorkerDied):
            raise result
        keep(key, result)

    if run_tasks(tasks, workers, keep_or_raise, poll):
        raise KeyboardInterrupt


def train_arm(
    job: EffectJob, pair: int, arm: str, devices: str, trainers: dict[str, ArmTrainer] = _trainers
) -> ArmCurve:
    """Train an arm, and record its inputs; ``trainers`` keeps the way to its fork for the next one."""
    with recording(job.files) as inputs:
        curve = _trainer_of(job, trainers).train(pair, arm)
    curve.inputs = inputs | {DEVICES: devices}
    return curve


def restore_script(job: EffectJob, pair: int, is_background: bool) -> str:
    """Call `ArmTrainer.restore_script` in a worker; its progress counts as that of a pair's first arm."""
    if is_background:
        _lower_priority()
    with recording(job.files):
        return _trainer_of(job, _trainers).restore_script(DraftWriter(job.drafts, pair, CHANGED))


def _trainer_of(job: EffectJob, trainers: dict[str, ArmTrainer]) -> ArmTrainer:
    if trainers and job.ticket not in trainers:
        _, earlier = trainers.popitem()
        if earlier.take_over(job):
            trainers[job.ticket] = earlier
            return earlier
        del earlier
        gc.collect()  # its worlds are full of cycles, and the pool has no room for two
    if not trainers:
        trainers[job.ticket] = ArmTrainer(job)
    return trainers[job.ticket]


def train_arm_as_batch_work(job: EffectJob, pair: int, arm: str, devices: str) -> ArmCurve:
    _lower_priority()
    return train_arm(job, pair, arm, devices)


@cache
def _lower_priority() -> None:
    """Do so once, before JAX starts its threads, which inherit it."""
    os.nice(BATCH_NICE)


@atexit.register
def close_idle_workers() -> None:
    for setup in list(_idle):
        if workers := _take_idle(setup):
            workers.close()


def _may_idle(workers: SweepWorkers, workload: Workload) -> bool:
    sizes = workload.sizes
    if workers.groups or not workers.placement.workers or sizes is None:
        return False
    is_small = sizes.params + sizes.frozen <= IDLE_PARAMS_MAX
    return is_small and sum(map(resident_bytes, workers.pids)) <= IDLE_MEMORY_SHARE * total_memory()


def _take_idle(setup: Hashable) -> SweepWorkers | None:
    if (waiting := _idle.pop(setup, None)) is None:
        return None
    workers, timer = waiting
    timer.cancel()
    return workers


def _keep_idle(setup: Hashable, workers: SweepWorkers) -> None:
    close_idle_workers()  # those of a call in another thread
    workers.placement.release()
    timer = threading.Timer(IDLE_S, close_idle_workers)
    timer.name = "idle workers"
    timer.daemon = True
    _idle[setup] = workers, timer
    timer.start()
