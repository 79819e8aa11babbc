"""Mean of each element over the learners that sent a nonzero value for it (SparseLoCo)."""

from typing import Any

import numpy as np


def nonzero_mean(v: np.ndarray, w: np.ndarray, state: Any) -> np.ndarray:
    """Return the mean (n,) of each element over the learners that sent it: Delta = sum w v / sum w [v != 0].

    This follows the code of SparseLoCo (arXiv 2508.15706). An element that nobody sent is 0. Without sparse
    contributions it is the weighted mean.

    Parameters
    ----------
    v : ndarray, float32 (learner, n)
        The learners' outer gradients.
    w : ndarray (learner,)
        Their weights.
    state
        Unused.
    """
    weighted_sums = np.zeros(v.shape[1])
    sender_weights = np.zeros(v.shape[1])
    for outer_grad, weight in zip(v, w.astype(np.float64), strict=True):
        weighted_sums += weight * outer_grad
        sender_weights += weight * (outer_grad != 0)
    return weighted_sums / np.where(sender_weights > 0, sender_weights, 1)
