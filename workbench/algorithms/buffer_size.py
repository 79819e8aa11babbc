"""Memory that late contributions can take at the syncer."""

import os

from workbench.config import RunConfig
from workbench.errors import ConfigError
from workbench.utils.formatting import byte_size


def buffer_bytes(max_staleness: int, learners: int, params: int) -> int:
    """Return the most memory that late contributions take: one of every learner, and a base for each age among them.

    Parameters
    ----------
    max_staleness : int
        The greatest age at which a contribution is still merged [versions].
    learners, params : int
        The numbers of learners and of the model's parameters.
    """
    model_bytes = 4 * params  # float32
    bases = min(max_staleness, learners)
    return model_bytes * (learners + bases)


def physical_memory() -> int:
    """Return the size of this machine's RAM [bytes]."""
    return os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")


def staleness_ceiling(learners: int, params: int) -> int | None:
    """Return the largest ``max_staleness`` that this machine's memory allows; None if it allows any.

    The default is never refused: nothing is allocated until a learner lags, and in most runs none does.
    """
    memory_bytes = physical_memory()
    worst_case_bytes = buffer_bytes(max_staleness=learners, learners=learners, params=params)  # a base for each
    if worst_case_bytes <= memory_bytes:
        return None

    ceiling = RunConfig.max_staleness
    for max_staleness in range(learners):
        if buffer_bytes(max_staleness, learners, params) <= memory_bytes:
            ceiling = max(ceiling, max_staleness)
    return ceiling


def check_buffer_fits(max_staleness: int, learners: int, params: int) -> None:
    """Raise `ConfigError` if ``max_staleness`` is above its default, and could need more memory than this machine has.

    Parameters
    ----------
    max_staleness, learners, params : int
        As in `buffer_bytes`.
    """
    ceiling = staleness_ceiling(learners, params)
    if ceiling is None or max_staleness <= ceiling:
        return

    needed = byte_size(buffer_bytes(max_staleness, learners, params), "GB", ".3g")
    available = byte_size(physical_memory(), "GB", ".3g")
    raise ConfigError(
        f"max_staleness = {max_staleness} needs up to {needed} for the late contributions of {learners} learners and "
        f"their bases; this machine has {available} (try a smaller max_staleness, or fewer learners)",
        code="out_of_range",
        key="max_staleness",
    )
