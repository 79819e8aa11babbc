"""The runner of sweeps and effects: independent tasks, in workers of this machine or on a Ray cluster."""

import os
from collections.abc import Callable, Hashable, Mapping
from typing import Any, NamedTuple

from workbench.config.footprint import Work
from workbench.config.placeholders import script_keys
from workbench.engine.remote.ray_nodes import init_ray, load_ray, options_of, task_needs
from workbench.host.worker_pool import POLL_S, WorkerDied, run_in_threads
from workbench.sweeps.workers import SweepWorkers, setup_of
from workbench.training.devices.workload import Workload
from workbench.utils.interrupts import Terminated, first_interrupt

RETRIES = 3
"""Further attempts at a task whose worker or node on Ray died."""


class TrainingTask(NamedTuple):
    """A call of a module's function, and what it needs."""

    workload: Workload
    function: Callable[..., Any]
    arguments: tuple[Any, ...]


def run_tasks[Key: Hashable](
    tasks: Mapping[Key, TrainingTask],
    workers: SweepWorkers | None,
    keep: Callable[[Key, Any], None],
    poll: Callable[[], None] = lambda: None,
) -> bool:
    """Do tasks in their order; return whether Ctrl-C came. That, or an exception, ends the tasks under way.

    Parameters
    ----------
    tasks
        By any key.
    workers
        Placed for these tasks; None stands for the cluster of `joined_ray`.
    keep
        Called in this thread with each key and its result, which is a `WorkerDied` if the task's process died.
    poll
        Called several times a second, or between the tasks if this process does them.
    """
    if workers is None:
        return _run_on_ray(tasks, keep, poll)

    def run(key: Key) -> Any:
        workload, function, arguments = tasks[key]
        try:
            return workers.run_for(workload.config, function, *arguments)
        except WorkerDied as error:
            return error

    if workers.placement.workers:
        return run_in_threads(list(tasks), run, workers.placement.workers, keep, poll, workers.close)
    try:
        for key in tasks:
            keep(key, run(key))
            poll()
    except Terminated:
        raise
    except KeyboardInterrupt:
        return True
    return False


def joined_ray() -> Any:
    """Return Ray's module, connected to the cluster of this process, or to one that ``ray.init()`` finds or starts."""
    ray = load_ray()
    if not ray.is_initialized():
        init_ray(ray)
    return ray


def _run_on_ray[Key: Hashable](
    tasks: Mapping[Key, TrainingTask], keep: Callable[[Key, Any], None], poll: Callable[[], None]
) -> bool:
    ray = joined_ray()
    waiting = _submit(ray, tasks)
    try:
        with first_interrupt() as interrupted:
            while waiting and not interrupted():
                for reference in ray.wait(list(waiting), timeout=POLL_S)[0]:
                    keep(waiting.pop(reference), _result(ray, reference))
                poll()
    finally:
        for reference in waiting:
            ray.cancel(reference, force=True)
    return bool(waiting)


def _submit[Key: Hashable](ray: Any, tasks: Mapping[Key, TrainingTask]) -> dict[Any, Key]:
    """Submit all tasks, unless one is refused; return their keys by their object references."""
    kinds = {(task.workload, task.function) for task in tasks.values()}
    has_one_setup = len({setup_of(workload.config) for workload, _ in kinds}) == 1
    remotes = {}
    for workload, function in kinds:
        needs = task_needs(workload, ray)
        # A worker keeps its threads and accelerators until it ends, and an effect takes those of its tape.
        is_reusable = has_one_setup and workload.work == Work.VIRTUAL and not needs.keys() & {"GPU", "TPU"}
        remote = ray.remote(**options_of(needs), max_retries=RETRIES, max_calls=0 if is_reusable else 1)
        keys = script_keys(workload.config.script)
        remotes[workload, function] = remote(_with_keys(function, keys) if keys else function)
    return {remotes[task.workload, task.function].remote(*task.arguments): key for key, task in tasks.items()}


def _with_keys(function: Callable[..., Any], keys: dict[str, str]) -> Callable[..., Any]:
    """Return a function that first sets the variables of a command's keys. Ray would log a ``runtime_env``."""

    def call(*arguments: Any) -> Any:
        os.environ.update(keys)
        return function(*arguments)

    return call


def _result(ray: Any, reference: Any) -> Any:
    try:
        return ray.get(reference)
    except ray.exceptions.RayTaskError as error:
        raise error.cause from error
    except ray.exceptions.RayError as error:  # its worker or its node died, each time
        return WorkerDied(type(error).__name__)
