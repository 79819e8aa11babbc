"""The parameter count of a run's model, before it trains. Importing this does not import JAX."""

from workbench.algorithms.fragments import STATISTIC
from workbench.config import ModelConfig, RunConfig
from workbench.config.capabilities import builds_model, is_built_in_model
from workbench.config.sizes import parameters_of
from workbench.errors import ConfigError
from workbench.host.worker_pool import WorkerDied, WorkerPool
from workbench.training.preflight.cpu_worker import compute_on_cpu
from workbench.utils.call_scope import call_scope


class ParameterCounter:
    """Counts for several configurations; it builds each custom model once."""

    def __init__(self, workers: WorkerPool) -> None:
        self._workers = workers
        self._counts: dict[ModelConfig, int] = {}

    def count(self, config: RunConfig) -> int | None:
        """Return the trained and frozen parameters, without batch statistics; None for a script.

        Raises `ConfigError` if a custom model cannot be built.
        """
        if not builds_model(config):
            return None
        if is_built_in_model(config) and config.model.kind != "vit":
            return parameters_of(config.model)
        if config.model not in self._counts:
            try:
                self._counts[config.model] = compute_on_cpu(_count_in_model, config, self._workers)
            except WorkerDied as error:
                raise ConfigError(f"the parameters of this model cannot be counted: {error}") from error
        return self._counts[config.model]


@call_scope()
def _count_in_model(config: RunConfig) -> int:
    from workbench.models.building import manifest  # these load JAX
    from workbench.models.custom import custom_model

    buffers = custom_model(config.model).variables if config.model.custom else {}
    tensors = manifest(config.model)
    return sum(tensor.size for tensor in tensors if tensor.kind != STATISTIC and tensor.name not in buffers)
