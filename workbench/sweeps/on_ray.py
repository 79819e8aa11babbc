"""Runs of a sweep on a Ray cluster: each trains on some machine, which returns the run's folder."""

from __future__ import annotations

import io
import tarfile
from collections.abc import Callable, Sequence
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from workbench.config import from_toml
from workbench.engine.remote.ray_nodes import load_ray, needs_of, options_of
from workbench.errors import ConfigError
from workbench.sweeps.inputs import identities_of
from workbench.sweeps.training import RunSpec, clear, store_crash, train
from workbench.sweeps.workers import setup_of
from workbench.utils.interrupts import first_interrupt

POLL_EVERY_S = 0.5
RETRIES = 3
"""Further attempts at a run whose worker or node died."""


def on_ray(
    orders: Sequence[RunSpec],
    keep: Callable[[RunSpec, dict[str, Any]], dict[str, Any]],
    on_progress: Callable[[], None],
) -> tuple[dict[RunSpec, dict[str, Any]], bool]:
    """Train runs on the Ray cluster of this process, or else on the one that ``ray.init()`` finds or starts.

    ``keep`` gets each run and its numbers once its folder has arrived, ``on_progress`` is called repeatedly.
    It returns the numbers of the runs, and whether Ctrl-C came.
    """
    ray = load_ray()
    if not ray.is_initialized():
        ray.init(log_to_driver=False)
    waiting = _submit(ray, orders)
    done: dict[RunSpec, dict[str, Any]] = {}
    with first_interrupt() as interrupted:
        while waiting and not interrupted():
            for ref in ray.wait(list(waiting), timeout=POLL_EVERY_S)[0]:
                order = waiting.pop(ref)
                clear(Path(order.folder))
                try:
                    metrics, folder = ray.get(ref)
                except ray.exceptions.RayTaskError as error:
                    raise error.cause from error
                except ray.exceptions.RayError as error:  # its worker or its node died, each time
                    done[order] = keep(order, store_crash(order, type(error).__name__))
                    continue
                Path(order.folder).mkdir(parents=True, exist_ok=True)
                with tarfile.open(fileobj=io.BytesIO(folder)) as archive:
                    archive.extractall(order.folder, filter="data")
                done[order] = keep(order, metrics)
            on_progress()
    for ref in waiting:
        ray.cancel(ref, force=True)
    return done, bool(waiting)


def _submit(ray: Any, orders: Sequence[RunSpec]) -> dict[Any, RunSpec]:
    """Submit a task for each run; return the runs by their object references."""
    configs = {order: from_toml(order.toml) for order in orders}
    setups = {setup_of(config): config for config in configs.values()}
    tasks = {}
    for setup, config in setups.items():
        needs = needs_of(config, ray)
        # A worker keeps its threads and accelerators until it ends.
        calls = 0 if len(setups) == 1 and set(needs) == {"CPU"} else 1
        tasks[setup] = ray.remote(**options_of(needs), max_retries=RETRIES, max_calls=calls)(train_on_node)
    return {tasks[setup_of(config)].remote(order): order for order, config in configs.items()}


def train_on_node(order: RunSpec) -> tuple[dict[str, Any], bytes]:
    """Train a run in a folder of this machine; return its numbers, and the folder as a tar archive."""
    config = from_toml(order.toml)
    if identities_of([config])[config] != order.identity:
        raise ConfigError(
            "a machine of the Ray cluster has other versions of the workbench or its libraries, or other data"
        )
    with TemporaryDirectory() as place:
        metrics = train(order._replace(folder=f"{place}/run"))
        packed = io.BytesIO()
        with tarfile.open(fileobj=packed, mode="w") as archive:
            archive.add(f"{place}/run", ".")
    return metrics, packed.getvalue()
