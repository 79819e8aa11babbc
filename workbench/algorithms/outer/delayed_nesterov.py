"""Nesterov momentum that is updated only at every n-th merge, with the mean outer gradient since the last update."""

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
    """Return params and state after a step of Delayed Nesterov (arXiv 2401.09135).

    The momentum b changes only at every N-th merge, so merges of few learners have less influence on its direction.
    With the sum S of the outer gradients since its last change::

        at every N-th merge:  b = mu b + S / N
                              Theta = Theta - eta ((1 - c (N - 1)) mu b + Delta / N)
        at the others:        Theta = Theta - eta (c mu b + Delta / N)

    Parameters
    ----------
    theta, delta : ndarray, float32 (n,)
        The syncer's params and the merged outer gradient.
    state : tuple or None
        b (n,), S (n,) and the number of merges in S; None at first.
    rate, momentum : float
        The learning rate eta and the decay mu.
    every : int
        N. With 1 this is Nesterov momentum.
    spread : float
        c, the share of the momentum that each of the other merges applies; at most 1 / N.
    """
    if every < 1 or not 0 <= spread * every <= 1:
        raise ValueError(f"every = {every}, spread = {spread}; allowed: every from 1, spread from 0 to 1 / every")

    if state is None:
        momentum_buffer = np.zeros_like(delta)
        delta_sum = np.zeros_like(delta)
        num_merges = 0
    else:
        momentum_buffer, delta_sum, num_merges = state
    delta_sum = delta_sum + delta
    num_merges = num_merges + 1

    if num_merges == every:
        momentum_buffer = momentum * momentum_buffer + delta_sum / every
        delta_sum = np.zeros_like(delta)
        num_merges = 0
        momentum_share = 1 - spread * (every - 1)
    else:
        momentum_share = spread

    new_theta = theta - rate * (momentum_share * momentum * momentum_buffer + delta / every)
    return new_theta, (momentum_buffer, delta_sum, num_merges)
