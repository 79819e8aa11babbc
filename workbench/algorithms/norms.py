"""Norms of long vectors with the bits of numpy's pairwise sum, but without temporaries of their length."""

import math

import numpy as np

PIECE = 1 << 15
"""Most elements that are squared at a time."""


def norm(values: np.ndarray, minus: np.ndarray | None = None) -> float:
    """Return the Euclidean norm of ``values`` (size,), or of ``values - minus``, summed in float64.

    >>> norm(np.array([4, 5], np.float32), minus=np.ones(2, np.float32))
    5.0
    """
    return math.sqrt(_sum_squares(values, minus, low=0, high=values.size))


def _sum_squares(values: np.ndarray, minus: np.ndarray | None, low: int, high: int) -> float:
    """Return the float64 sum of (values - minus)^2 over [low, high), in the order of numpy's pairwise sum."""
    if high - low > PIECE:
        half = (high - low) // 2
        middle = low + half - half % 8  # numpy splits a vector at a multiple of 8
        return _sum_squares(values, minus, low, middle) + _sum_squares(values, minus, middle, high)

    piece = values[low:high]
    if minus is not None:
        piece = piece - minus[low:high]
    piece = piece.astype(np.float64)  # a copy, which may be squared in place
    squares = np.multiply(piece, piece, out=piece)
    return float(np.add.reduce(squares))
