"""Orbax's reader for checkpoints of format 1, changed so that no read outlives a failed restore."""

import asyncio
from collections.abc import Sequence
from typing import Any

import jax
import numpy as np
import orbax.checkpoint as ocp


class _AwaitingNumpyHandler(ocp.type_handlers.NumpyHandler):
    """Raises the first error only when all arrays have been tried.

    Orbax closes its event loop at an error. Each read that ends later would print a traceback from another thread.
    """

    async def deserialize(self, infos: Sequence[Any], args: Sequence[Any] | None = None) -> Sequence[np.ndarray]:
        read = super().deserialize
        reads = [read([info], [args[at]] if args else None) for at, info in enumerate(infos)]
        arrays: list[np.ndarray] = []
        for outcome in await asyncio.gather(*reads, return_exceptions=True):
            if isinstance(outcome, BaseException):
                raise outcome
            arrays += outcome
        return arrays


def array_checkpointer() -> ocp.Checkpointer:
    """Return a checkpointer that restores trees of numpy arrays, in this process alone."""
    registry = ocp.type_handlers.create_type_handler_registry(
        (np.ndarray, _AwaitingNumpyHandler()),
        (jax.Array, ocp.type_handlers.get_type_handler(jax.Array)),  # Orbax warns without one
    )
    # A restore ends in a barrier over the active processes, and of a learner's hosts only the first one reads.
    process = ocp.multihost.process_index()
    alone = ocp.options.MultiprocessingOptions(primary_host=process, active_processes={process})
    handler = ocp.PyTreeCheckpointHandler(type_handler_registry=registry, multiprocessing_options=alone)
    return ocp.Checkpointer(handler, multiprocessing_options=alone)
