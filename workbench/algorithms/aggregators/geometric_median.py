"""Geometric median: the point with the least sum of distances to the contributions."""

from __future__ import annotations

from typing import Any

import numpy as np

QUORUM = 3
PIECE = 65536
"""Number of parameters at a time, so that float64 copies are small."""
TURNS = 200
CLOSE = 1e-9
"""Distance that counts as zero, relative to the largest one between contributions; also the change that ends the
search."""


def geometric_median(v: np.ndarray, w: np.ndarray, state: Any) -> np.ndarray:
    """Return the point with the least sum of distances to the contributions (RFA, arXiv 1912.13445).

    Each learner counts once, whatever its weight. Fewer than half of the learners cannot move the point far. A rotation
    of the coordinates rotates it too.

    The point is an average of the contributions. Weiszfeld's iteration finds the shares. It needs only the distances
    between contributions, so the parameters are read only before and after the search.
    """
    squares = _squares(v)
    largest = float(squares.max())
    shares = np.full(len(v), 1 / len(v))
    for _ in range(TURNS if largest > 0 else 0):
        away = squares / largest @ shares
        distances = np.sqrt(np.maximum(away - shares @ away / 2, CLOSE**2))
        after = 1 / distances / np.sum(1 / distances)
        change = np.abs(after - shares).max()
        shares = after
        if change <= CLOSE:
            break
    return np.add.reduce([np.float32(share) * row for share, row in zip(shares, v, strict=True)])


def _squares(v: np.ndarray) -> np.ndarray:
    """Return the squared distances between contributions, (learner, learner) float64."""
    distances = np.zeros((len(v), len(v)))
    for start in range(0, v.shape[1], PIECE):
        piece = v[:, start : start + PIECE].astype(np.float64)
        for m in range(1, len(v)):
            distances[m, :m] += np.add.reduce(np.square(piece[:m] - piece[m]), axis=1)
    return distances + distances.T
