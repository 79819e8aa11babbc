"""Norms of long vectors with the bits of numpy's pairwise sum, but without temporaries of their length."""

from __future__ import annotations

import math

import numpy as np

PIECE = 1 << 15 if np.lib.NumpyVersion(np.__version__) >= "2.3.0" else math.inf
"""Most elements that are squared at a time. Earlier releases of numpy sum long vectors in another order."""


def norm(values: np.ndarray, minus: np.ndarray | None = None) -> float:
    """Return the length of ``values`` (size,), or of its difference to ``minus`` (size,), summed in float64.

    >>> norm(np.array([4, 5], np.float32), minus=np.ones(2, np.float32))
    5.0
    """
    return math.sqrt(_square_sum(values, minus, 0, values.size))


def _square_sum(values: np.ndarray, minus: np.ndarray | None, low: int, high: int) -> float:
    if high - low > PIECE:
        middle = low + (high - low) // 16 * 8  # where numpy halves a vector
        return _square_sum(values, minus, low, middle) + _square_sum(values, minus, middle, high)
    piece = values[low:high] if minus is None else values[low:high] - minus[low:high]
    wide = piece.astype(np.float64)
    return float(np.add.reduce(np.multiply(wide, wide, out=wide)))
