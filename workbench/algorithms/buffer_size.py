"""Memory that late contributions can take at the syncer."""

from __future__ import annotations

import os

from workbench.config import RunConfig
from workbench.errors import ConfigError
from workbench.utils.formatting import byte_size


def buffer_bytes(max_staleness: int, learners: int, params: int) -> int:
    """Return the worst case: a float32 contribution of every learner, and a kept base for each age among them."""
    return 4 * params * (learners + min(max_staleness, learners))


def physical_memory() -> int:
    return os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")


def staleness_ceiling(learners: int, params: int) -> int | None:
    """Return the largest ``max_staleness`` that this machine's memory allows; None if it allows any.

    The default is never refused: nothing is allocated until a learner lags, and in most runs none does.
    """
    memory = physical_memory()
    if buffer_bytes(learners, learners, params) <= memory:
        return None
    fitting = [bound for bound in range(learners) if buffer_bytes(bound, learners, params) <= memory]
    return max([RunConfig.max_staleness, *fitting])


def check_buffer_fits(max_staleness: int, learners: int, params: int) -> None:
    """Raise `ConfigError` for a raised bound whose worst case exceeds this machine's memory."""
    ceiling = staleness_ceiling(learners, params)
    if ceiling is not None and max_staleness > ceiling:
        needed = buffer_bytes(max_staleness, learners, params)
        memory = physical_memory()
        raise ConfigError(
            f"max_staleness = {max_staleness} needs up to {byte_size(needed, 'GB', '.3g')} for the late contributions "
            f"of {learners} learners and their bases; this machine has {byte_size(memory, 'GB', '.3g')} (try a smaller "
            "max_staleness, or fewer learners)",
            code="out_of_range",
            key="max_staleness",
        )
