"""The default of ``fragments``, fitted to the tensors of a new run's model. Importing this does not import JAX."""

import logging
from collections.abc import Hashable
from contextlib import closing
from copy import replace

from workbench.config import RunConfig, registry
from workbench.config.fewer_fragments import describe_fewer_fragments, may_need_fewer_fragments, with_fewer_fragments
from workbench.errors import ConfigError
from workbench.host.worker_pool import WorkerDied, WorkerPool
from workbench.training.preflight.cpu_worker import compute_on_cpu, new_cpu_workers
from workbench.utils.call_scope import call_scope

logger = logging.getLogger(__name__)


class FragmentFitter:
    """Fits several configurations; it builds each model once, and logs each note once.

    Without ``workers`` it builds them in this process, which must be set up to train.
    """

    def __init__(self, workers: WorkerPool | None) -> None:
        self._workers = workers
        self._counts: dict[Hashable, int] = {}
        self._notes: set[str] = set()

    def count(self, config: RunConfig) -> int:
        """Return the fragments with which a run will train: fewer than the default if its model cannot fill them."""
        if not may_need_fewer_fragments(config) or not registry.has_sources(config.model.custom):
            return config.fragments
        key = (config.model, replace(config.data, streams=1), config.fragments, config.fragmentation)
        if key not in self._counts:
            self._counts[key] = self._ask_model(config)
        return self._counts[key]

    def fit(self, config: RunConfig) -> RunConfig:
        """Return a configuration with the fragments of `count`, which no later call fits again."""
        if not may_need_fewer_fragments(config):
            return config
        fragments = self.count(config)
        if fragments == config.fragments:
            return config.set(fragments=fragments)

        fitted = with_fewer_fragments(config, fragments)
        note = describe_fewer_fragments(config, fitted)
        if note not in self._notes:
            self._notes.add(note)
            logger.info("%s", note)
        return fitted

    def _ask_model(self, config: RunConfig) -> int:
        try:
            if self._workers is None:
                return _count_fragments(config)
            return compute_on_cpu(_count_fragments, config, self._workers)
        except ConfigError, WorkerDied:  # the run's own checks report it, or the model works only on its devices
            return config.fragments


@call_scope()
def _count_fragments(config: RunConfig) -> int:
    from workbench.training.tensors.run_tensors import count_filled_fragments  # loads JAX

    return count_filled_fragments(config)


def fit_fragments(config: RunConfig) -> RunConfig:
    """Return `FragmentFitter.fit` of one configuration, in a process that need not be the one that trains."""
    with closing(new_cpu_workers()) as workers:
        return FragmentFitter(workers).fit(config)
