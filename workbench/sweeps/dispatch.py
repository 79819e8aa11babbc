"""The runs of a sweep as tasks of the runner: checked, measured, placed and trained."""

import logging
from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, NamedTuple

from workbench.analysis.run_sets.sweep_files import CRASHED, outcome_of
from workbench.config import RunConfig, from_toml, to_toml
from workbench.config.footprint import Work
from workbench.config.length import RunLength
from workbench.config.registry import read_part
from workbench.errors import ConfigError
from workbench.host.worker_pool import WorkerDied
from workbench.sweeps.duration import end_within_imports
from workbench.sweeps.on_ray import arrays_for, train_on_node, unpack_run
from workbench.sweeps.progress import SweepProgress
from workbench.sweeps.run_result import SweepRunResult
from workbench.sweeps.runner import TrainingTask, run_tasks
from workbench.sweeps.training import RunSpec, SweepCell, check_run, clear, store_crash, train
from workbench.sweeps.workers import SweepWorkers
from workbench.training.devices.workload import Workload
from workbench.training.script.file_view.changed_files import denied_in_run, file_names
from workbench.utils.progress import QUIET_S, ProgressCallback, reporting

logger = logging.getLogger(__name__)

NAME = "a sweep"
_ON_CPU = {"machine.accelerator": "cpu"}


class RunChecks(NamedTuple):
    """The options of `check_run`."""

    needs_loss: bool
    tries_placeholders: bool
    has_trial: bool


class SweepCrew:
    """The workers that all batches of one sweep share, and the trials of custom models that they have made.

    A new worker takes longer to start than a short run to train, and tuning has many small batches.
    """

    def __init__(self) -> None:
        self.workers = SweepWorkers()
        self.made_trials: set[Hashable] = set()

    @contextmanager
    def lend_workers(self) -> Iterator[SweepWorkers]:
        """Yield the workers for a batch. Those on accelerators end with it, since the next measures free memory."""
        try:
            yield self.workers
        finally:
            if self.workers.closed or self.workers.groups:
                self.workers.close()
                self.workers = SweepWorkers()

    def close(self) -> None:
        self.workers.close()


def train_runs(
    cells: Mapping[RunSpec, SweepCell],
    store: Callable[[RunSpec, SweepRunResult], None],
    progress: ProgressCallback | None,
    on_ray: bool,
    needs_loss: bool,
    crew: SweepCrew,
) -> bool:
    """Train runs in their order, and give the result of each to ``store``; return whether Ctrl-C came.

    `ConfigError` before any is trained, if one would be refused at its start.
    """
    crashed: list[RunSpec] = []
    denied: set[str] = set()

    def keep(order: RunSpec, reply: Any) -> None:
        if on_ray:
            clear(Path(order.folder))
        if isinstance(reply, WorkerDied):
            result = store_crash(order, str(reply))
        elif on_ray:
            result = unpack_run(order, reply)
        else:
            result = reply
        if outcome_of(result) == CRASHED:
            crashed.append(order)
        if newly_denied := denied_in_run(Path(order.folder)) - denied:
            denied.update(newly_denied)
            logger.warning(
                "the sweep kept the script's native code or another program from changing %s; if the results depend "
                "on that, let it write to {folder}",
                file_names(sorted(newly_denied)),
            )
        store(order, result)

    with crew.lend_workers() as workers:
        samples = {_kind_of(cell): (order, cell) for order, cell in cells.items()}
        tried = _one_for_each_script(cell for _, cell in samples.values())
        trials = {_describe_trial(cell.config): cell for _, cell in samples.values()}
        with_trial = {trials[trial] for trial in trials.keys() - crew.made_trials}
        workloads = {
            kind: _checked(workers, order, cell, on_ray, RunChecks(needs_loss, cell in tried, cell in with_trial))
            for kind, (order, cell) in samples.items()
        }
        crew.made_trials.update(trials)
        function = train_on_node if on_ray else train
        tasks = {order: TrainingTask(workloads[_kind_of(cell)], function, (order,)) for order, cell in cells.items()}
        with reporting("merges", progress, QUIET_S) as report:
            poll = SweepProgress({order: RunLength.of(cell.config) for order, cell in cells.items()}, report)
            if on_ray:
                workers.close()
                arrays = arrays_for(cells)
                tasks = {order: task._replace(arguments=(order, arrays[order])) for order, task in tasks.items()}
                return run_tasks(tasks, None, keep, poll)
            # A small batch ends no worker, since the next one may be large again.
            worker_count = max(_count_useful_workers(cells, workloads.values()), workers.placement.workers)
            _place(workers, list(workloads.values()), worker_count)
            interrupted = run_tasks(tasks, workers, keep, poll)
            if interrupted or not crashed or workers.runs_per_group == 1:
                return interrupted
            # Their memory was an estimate, and a GPU may be set to serve one process only.
            logger.warning("%d runs crashed on a shared GPU; each is tried again with a GPU of its own", len(crashed))
            workers.unshare()
            return run_tasks({order: tasks[order] for order in crashed}, workers, keep, poll)


def _kind_of(cell: SweepCell) -> Hashable:
    return cell.config.set(seed=0), cell.conditions


def _one_for_each_script(cells: Iterable[SweepCell]) -> set[SweepCell]:
    """Return the runs whose placeholders are tried, which takes several starts; if possible with a scaled rate."""
    scaled_last = sorted(cells, key=lambda cell: cell.config.inner.learning_rate != 1.0)
    return set({cell.config.script: cell for cell in scaled_last}.values())


def _describe_trial(config: RunConfig) -> Hashable:
    """Return what the trial of a custom model depends on: the model, the optimiser, and what is averaged."""
    inner = config.inner
    part = read_part(inner.optimizer)
    # A real number, such as a learning rate, leaves the operations as they are.
    choices = frozenset((name, repr(value)) for name, value in part.options.items() if not isinstance(value, float))
    optimizer = (part.name, part.digest, choices, inner.optimizer_tree)
    accumulates = inner.gradient_accumulation_steps > 1 or bool(config.global_batch)
    return config.model, config.data, optimizer, accumulates, inner.payload, bool(config.eval_every)


def _count_useful_workers(cells: Mapping[RunSpec, SweepCell], workloads: Iterable[Workload]) -> int:
    """Return a worker for each run, unless the one that has checked them would be done before another has started."""
    configs = [cell.config for cell in cells.values()]
    has_custom_code = any(order.sources for order in cells)
    has_accelerators = any(workload.devices for workload in workloads)
    has_several_models = len(set(map(_describe_trial, configs))) > 1  # each may have to be compiled
    if has_custom_code or has_accelerators or has_several_models:  # the estimate knows nothing of these
        return len(cells)
    return 1 if end_within_imports(configs) else len(cells)


def _place(workers: SweepWorkers, workloads: list[Workload], tasks: int) -> None:
    if any(workload.device_limit or workload.spreads_fully for workload in workloads):
        workers.end_processes()  # what the checks have left on a device would count as taken
    workers.place(workloads, NAME, tasks=tasks)


def _checked(workers: SweepWorkers, order: RunSpec, cell: SweepCell, on_ray: bool, checks: RunChecks) -> Workload:
    """Return what a run needs, as a worker has measured it; `ConfigError` if it would be refused at its start."""
    workload = Workload(cell.config, Work.VIRTUAL)
    if on_ray:  # this host need not have the accelerators of the cluster's nodes
        order = order._replace(toml=to_toml(from_toml(order.toml).set(_ON_CPU)))
        workload = workload._replace(config=cell.config.set(_ON_CPU))
    try:
        with suppress(WorkerDied):  # that costs only its run
            workload = _measured(workers, order, workload, checks)
    except ConfigError as error:
        raise ConfigError(f"{cell.name}: {error}", code=error.code, key=error.key) from None
    return workload._replace(config=cell.config)


def _measured(workers: SweepWorkers, order: RunSpec, workload: Workload, checks: RunChecks) -> Workload:
    if not workers.pools or len(workers.placement.devices) != workload.accelerators_needed():
        _place(workers, [workload], tasks=1)
    try:
        measures = workers.run_for(workload.config, check_run, order, *checks)
    except ConfigError as error:
        spread = workload._replace(spreads_fully=True)
        if error.key != "model" or spread.accelerators_needed() == workload.accelerators_needed():
            raise
        return _measured(workers, order, spread, checks)  # the compiler has counted more than the estimate
    if not measures:
        return workload
    sizes, device_limit = measures
    return workload._replace(sizes=sizes, device_limit=device_limit)
