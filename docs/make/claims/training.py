"""Train the missing runs of a study, in processes of this machine or on Ray."""

from __future__ import annotations

import itertools
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import FIRST_COMPLETED, Future, ThreadPoolExecutor, wait
from contextlib import closing
from pathlib import Path
from typing import Any, Protocol, TypeVar

from docs.make.claims.runs import train
from docs.make.claims.study import Study
from workbench.engine.remote.ray_nodes import load_ray
from workbench.host.cores import usable_cores
from workbench.host.worker_pool import WorkerPool


class Keyed(Protocol):
    """A run with a name in the file of results."""

    @property
    def key(self) -> str: ...


R = TypeVar("R", bound=Keyed)


class Resumable(Protocol[R]):
    """A study that knows which of its runs can train now."""

    def missing(self) -> Iterator[R]: ...
    def keep(self, run: R, result: dict[str, Any]) -> None: ...


def train_missing(study: Resumable[R], submit: Callable[[R], Future[dict[str, Any]]], at_once: int) -> None:
    """Keep ``at_once`` runs in training until none is missing; each result may ask for further runs."""
    training: dict[Future[dict[str, Any]], R] = {}
    while True:
        waiting = (run for run in study.missing() if run not in training.values())
        for run in itertools.islice(waiting, at_once - len(training)):
            training[submit(run)] = run
        if not training:
            return
        for future in wait(training, return_when=FIRST_COMPLETED).done:
            run, result = training.pop(future), future.result()
            study.keep(run, result)
            print(f"{run.key}: {result['val_loss']} ({result['cpu_s']} s)", file=sys.stderr, flush=True)


def train_here(study: Study) -> None:
    with ThreadPoolExecutor(usable_cores()) as threads, closing(WorkerPool()) as workers:
        train_missing(study, lambda run: threads.submit(workers.run, train, run, study.size), usable_cores())


def train_on_ray(study: Study) -> None:
    """Train on the cluster that ``ray.init()`` finds or starts; its machines need the same workbench and Python."""
    ray = load_ray()
    ray.init(log_to_driver=False, runtime_env={"py_modules": [str(Path(__file__).parents[2])]})
    try:
        remote = ray.remote(num_cpus=1)(train)
        cores = max(1, int(ray.cluster_resources().get("CPU", 0)))
        train_missing(study, lambda run: remote.remote(run, study.size).future(), cores)
    finally:
        ray.shutdown()
