"""Small workers on a CPU stay for a while after an effect, so that the next one starts warm."""

import atexit
import threading
from collections.abc import Hashable
from typing import NamedTuple

from workbench.host.claims import resident_bytes
from workbench.host.cores import total_memory
from workbench.sweeps.workers import SweepWorkers
from workbench.tape.validity import changed_inputs
from workbench.training.devices.workload import Workload

IDLE_S = 300.0
"""Time for which workers wait for another effect."""
IDLE_PARAMS_MAX = 2_000_000
"""Largest model whose workers wait. Beside the arms of a larger one, the start of a process hardly counts."""
IDLE_MEMORY_SHARE = 0.25
"""Most of the machine's memory that waiting workers may hold, as after a long tape or large batches."""


class _IdlePool(NamedTuple):
    workers: SweepWorkers
    closing_timer: threading.Timer


_idle: dict[Hashable, _IdlePool] = {}
"""Waiting workers by their setup: everything that they have fixed at their start."""


def take_workers(setup: Hashable) -> SweepWorkers:
    """Return the waiting workers with this setup if no input of theirs has changed, else new ones. Close all others."""
    workers = _pop_idle_workers(setup)
    close_idle_workers()
    if workers is None:
        return SweepWorkers()
    if changed_inputs(workers.inputs):
        workers.close()
        return SweepWorkers()
    return workers


def may_idle(workers: SweepWorkers, workload: Workload) -> bool:
    """Return whether there are worker processes that may wait: with no accelerator, a small model and little memory."""
    holds_accelerators = bool(workers.groups)
    if holds_accelerators or not workers.placement.workers:
        return False
    sizes = workload.sizes
    if sizes is None or sizes.params + sizes.frozen > IDLE_PARAMS_MAX:
        return False
    held_bytes = sum(resident_bytes(pid) for pid in workers.pids)
    return held_bytes <= IDLE_MEMORY_SHARE * total_memory()


def keep_idle_workers(setup: Hashable, workers: SweepWorkers) -> None:
    """Let workers wait `IDLE_S` for an effect with the same setup. Meanwhile they claim nothing of the machine."""
    close_idle_workers()  # those of a call in another thread
    workers.placement.release()
    timer = threading.Timer(IDLE_S, close_idle_workers)
    timer.name = "idle workers"
    timer.daemon = True
    _idle[setup] = _IdlePool(workers=workers, closing_timer=timer)
    timer.start()


@atexit.register
def close_idle_workers() -> None:
    for setup in list(_idle):
        workers = _pop_idle_workers(setup)
        if workers is not None:  # another thread may have taken them
            workers.close()


def _pop_idle_workers(setup: Hashable) -> SweepWorkers | None:
    """Return the waiting workers with this setup, if any. From now on the caller has to close them."""
    pool = _idle.pop(setup, None)
    if pool is None:
        return None
    pool.closing_timer.cancel()
    return pool.workers
