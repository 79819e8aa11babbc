"""Nesterov momentum that is updated only at every n-th merge, with the mean outer gradient since the last update."""

from __future__ import annotations

from typing import Any

import numpy as np


def delayed_nesterov(
    theta: np.ndarray,
    delta: np.ndarray,
    state: Any,
    *,
    rate: float = 0.5,
    momentum: float = 0.5,
    every: int = 4,
    spread: float = 0.0,
) -> Any:
    """Step by delta / every at each merge, and by the updated momentum at every n-th one (arXiv 2401.09135).

    Each of the other merges applies a share ``spread`` of the momentum, at most 1 / every. With ``every = 1`` this is
    Nesterov momentum. Merges of few learners have less influence on the direction of the momentum.
    """
    if every < 1 or not 0 <= spread * every <= 1:
        raise ValueError(f"every = {every}, spread = {spread}; allowed: every from 1, spread from 0 to 1 / every")
    speed, summed, count = (np.zeros_like(delta), np.zeros_like(delta), 0) if state is None else state
    summed = summed + delta
    count = count + 1
    share = spread
    if count == every:
        speed = momentum * speed + summed / every
        summed = np.zeros_like(delta)
        count = 0
        share = 1 - spread * (every - 1)
    return theta - rate * (share * momentum * speed + delta / every), (speed, summed, count)
