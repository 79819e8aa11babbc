"""Mean of each element over the learners that sent a nonzero value for it (SparseLoCo)."""

from __future__ import annotations

from typing import Any

import numpy as np


def nonzero_mean(v: np.ndarray, w: np.ndarray, state: Any) -> np.ndarray:
    """Average each element of v (learner, n) over the learners that sent it: those whose difference is not 0.

    SparseLoCo's code, arXiv 2508.15706. Without sparse contributions it is the mean.
    """
    sums, shares = np.zeros((2, v.shape[1]))
    for row, share in zip(v, w.astype(np.float64), strict=True):
        sums += share * row
        shares += share * (row != 0)
    return sums / np.where(shares > 0, shares, 1)
