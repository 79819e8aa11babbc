"""Training of pairs on this machine, with one arm at a time in each worker process."""

import os
from collections import defaultdict
from collections.abc import Callable, Hashable, Mapping, Sequence
from contextlib import ExitStack
from functools import partial
from typing import Any, NamedTuple

from workbench.config.capabilities import checkpoints_all_state, steps_in_process
from workbench.config.footprint import Work
from workbench.effects.idle_workers import keep_idle_workers, may_idle, take_workers
from workbench.effects.in_worker import restore_script, train_arm, train_arm_in_background
from workbench.effects.job import EffectJob, PairCallback, PairTask, collect_custom_sources, count_arms
from workbench.effects.store import ArmCurve, Pair
from workbench.engine.remote.auth import read_listening
from workbench.host.cores import usable_cores
from workbench.host.worker_pool import WorkerDied
from workbench.replay.environment import recorded_workload
from workbench.replay.what_if.plan import WhatIfPlan
from workbench.sweeps.inputs import devices_of
from workbench.sweeps.recording import has_current_software
from workbench.sweeps.runner import TrainingTask, run_tasks
from workbench.sweeps.workers import SweepWorkers
from workbench.tape.run_files import folder_of
from workbench.training.devices.placement import available
from workbench.training.devices.workload import Workload
from workbench.utils.environ import user_environment


class Background(NamedTuple):
    """Training for a page, in workers of batch priority. What a callback raises ends them.

    poll: called several times a second with the number of arms that train at once
    is_beside_run, on_wait: as for `workbench.training.devices.scheduler.place`
    """

    poll: Callable[[int], None]
    is_beside_run: bool
    on_wait: Callable[[str], None] | None = None


class _ArmKey(NamedTuple):
    task_index: int
    arm: str


def estimate_workload(plan: WhatIfPlan) -> Workload:
    """Return what a worker needs for that arm of a plan which takes more of the host's memory."""
    unchanged = recorded_workload(plan.parent.tape, Work.EFFECT)
    changed = unchanged._replace(config=plan.config)
    workload = max(unchanged, changed, key=lambda arm: arm.footprint(0).host_bytes)
    if not steps_in_process(plan.config) and _was_trained_on_ray(plan):
        return workload._replace(device_counts=(1,))  # what Ray gives a copy
    # Nothing estimates the activations of a custom model.
    return workload._replace(spreads_fully=bool(plan.config.model.custom))


def train_here(
    workload: Workload,
    process_setup: Hashable,
    tasks: Sequence[PairTask],
    on_pair: PairCallback,
    background: Background | None = None,
) -> None:
    """Train pairs on this machine, as many arms at once as fit.

    Parameters
    ----------
    workload : Workload
        The needs of one worker.
    process_setup : hashable
        All that the run makes a process fix at its start. Workers of an earlier call serve only if it is the same.
    tasks : sequence of PairTask
        The pairs, which begin in this order.
    on_pair : callable
        Gets the job, the number and the trained arms of each pair, as soon as it has all of them.
    background : Background, optional
        Given if a page has asked.
    """
    is_background = background is not None
    environment = tuple(sorted(user_environment().items()))
    setup = (process_setup, os.getcwd(), environment, is_background)
    workers = take_workers(setup)
    devices = devices_of(workload)
    arms_by_task: dict[int, Pair] = defaultdict(dict)

    def collect_arm(key: _ArmKey, curve: ArmCurve) -> None:
        workers.inputs |= curve.inputs
        arms_by_task[key.task_index][key.arm] = curve
        job, pair_number = tasks[key.task_index]
        if len(arms_by_task[key.task_index]) == len(job.list_arms_to_train(pair_number)):
            on_pair(job, pair_number, arms_by_task.pop(key.task_index))

    def poll() -> None:
        if background is not None:
            background.poll(max(1, workers.placement.workers))

    with ExitStack() as cleanup:
        cleanup.callback(workers.close)
        _place_workers(workers, workload, tasks, background)
        checked_tasks = tasks
        if not checkpoints_all_state(workload.config) and workers.placement.workers > 1:
            checked_tasks = _check_script_forks(workers, workload, tasks, is_background, poll)

        train = _choose_train_function(workers, is_background)
        calls = {}
        for index, (job, pair_number) in enumerate(checked_tasks):
            for arm in job.list_arms_to_train(pair_number):
                key = _ArmKey(task_index=index, arm=arm)
                calls[key] = TrainingTask(workload=workload, function=train, arguments=(job, pair_number, arm, devices))
        run_every_task(calls, workers, collect_arm, poll)

        if may_idle(workers, workload):
            cleanup.pop_all()
            keep_idle_workers(setup, workers)


def run_every_task[Key: Hashable](
    tasks: Mapping[Key, TrainingTask],
    workers: SweepWorkers | None,
    on_result: Callable[[Key, Any], object],
    poll: Callable[[], None] = lambda: None,
) -> None:
    """Call `run_tasks`, but raise on Ctrl-C and if a worker dies: an effect cannot leave out an arm.

    ``workers`` is None for a Ray cluster. ``on_result`` gets the key and the result of each task. ``poll`` is called
    several times a second, or between the tasks if this process does them.
    """

    def pass_on_or_raise(key: Key, result: Any) -> None:
        if isinstance(result, WorkerDied):
            raise result
        on_result(key, result)

    was_interrupted = run_tasks(tasks, workers, pass_on_or_raise, poll)
    if was_interrupted:
        raise KeyboardInterrupt


def _was_trained_on_ray(plan: WhatIfPlan) -> bool:
    folder = folder_of(plan.parent.tape)
    if folder is None:
        return False
    listening = read_listening(folder)
    return listening is not None and bool(listening.on)


def _place_workers(
    workers: SweepWorkers, workload: Workload, tasks: Sequence[PairTask], background: Background | None
) -> None:
    """Claim devices and memory for the workers. A placement with no worker means that this process trains."""
    if background is not None:
        workers.place(
            [workload],
            "an effect",
            tasks=count_arms(tasks),
            is_background=True,
            is_beside_run=background.is_beside_run,
            on_wait=background.on_wait,
        )
        return

    workers.place([workload], "an effect", tasks=count_arms(tasks))
    has_one_core_and_no_accelerator = usable_cores() == 1 and not available(workload.config)
    # There a worker would only add the time of its start. But what custom parts read is tracked by an audit hook, which
    # could never be removed from the caller's process.
    if has_one_core_and_no_accelerator and not collect_custom_sources(tasks) and has_current_software():
        workers.placement = workers.placement._replace(workers=0)


def _choose_train_function(
    workers: SweepWorkers, is_background: bool
) -> Callable[[EffectJob, int, str, str], ArmCurve]:
    trains_in_this_process = not workers.placement.workers
    if trains_in_this_process:
        return partial(train_arm, trainers={})  # so the fork is freed after the call
    if is_background:
        return train_arm_in_background
    return train_arm


def _check_script_forks(
    workers: SweepWorkers, workload: Workload, tasks: Sequence[PairTask], is_background: bool, poll: Callable[[], None]
) -> list[PairTask]:
    """Check once for each job with a late fork whether its script can be restored, which every worker would repeat.

    Return the tasks with the results in their jobs.
    """
    calls = {}
    for job, pair_number in reversed(tasks):  # the call with a job's first pair remains
        if job.has_late_fork:
            arguments = (job, pair_number, is_background)
            calls[job.ticket] = TrainingTask(workload=workload, function=restore_script, arguments=arguments)

    failure_by_ticket: dict[str, str | None] = {}
    if calls:
        run_every_task(calls, workers, failure_by_ticket.__setitem__, poll)

    checked_tasks = []
    for job, pair_number in tasks:
        if job.ticket in failure_by_ticket:
            job = job._replace(is_restore_checked=True, restore_failure=failure_by_ticket[job.ticket])
        checked_tasks.append(PairTask(job=job, pair_number=pair_number))
    return checked_tasks
