"""Questions to a run's model and data before the run starts.

They execute the user's code, which may create JAX's backend and so take an accelerator from the learners. So they are
answered by a worker on the CPU, unless this process computes on the CPU already.
"""

from collections.abc import Callable, Mapping, Sequence

from workbench.config import RunConfig, from_toml, registry
from workbench.config.toml_text import settings_toml
from workbench.host.worker_pool import WorkerPool
from workbench.training.devices.environment import PLATFORMS, device_used, holds_accelerator


def new_cpu_workers() -> WorkerPool:
    """Return a pool for `compute_on_cpu`, which starts a worker only when one is needed. The caller closes it."""
    return WorkerPool({PLATFORMS: "cpu"})


def compute_on_cpu[Answer](function: Callable[[RunConfig], Answer], config: RunConfig, workers: WorkerPool) -> Answer:
    """Return the result of a module's function for a configuration; `WorkerDied` if its worker crashes."""
    if device_used() and not holds_accelerator():
        return function(config)
    return compute_in_worker(function, config, workers)


def compute_in_worker[Answer](
    function: Callable[[RunConfig], Answer], config: RunConfig, workers: WorkerPool
) -> Answer:
    """Return what `compute_on_cpu` does, but always from another process."""
    toml = settings_toml(config)
    sources = {digest: source for digest, source in registry.trusted().items() if digest in toml}
    array_folders = registry.folders_with_arrays(sources.values())
    answer: Answer = workers.run(_compute_from_toml, function, toml, sources, array_folders)
    return answer


def _compute_from_toml[Answer](
    function: Callable[[RunConfig], Answer], toml: str, trusted_sources: Mapping[str, str], array_folders: Sequence[str]
) -> Answer:
    registry.trust(trusted_sources)
    registry.look_in(array_folders)
    return function(from_toml(toml))
