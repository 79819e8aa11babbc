"""The custom part of ``staleness.toml``: it makes contributions stale, and changes nothing else."""

from typing import Any

import numpy as np


def hold_back(v: np.ndarray, state: Any, ctx: Any, *, merges: int = 1) -> tuple[np.ndarray, list[np.ndarray]]:
    """Merge the outer gradient v (n,) of every second learner ``merges`` merges late; until then it is zero."""
    if ctx.learners[ctx.index] % 2 == 0:
        return v, []
    queue = [*(state or [np.zeros_like(v)] * merges), v.copy()]
    return queue[0], queue[1:]
