"""Geometric median: the point with the least sum of distances to the contributions."""

from typing import Any

import numpy as np

from workbench.algorithms.rule_weights import is_built_in_asked, report_weights

QUORUM = 3  # the fewest contributions that this rule can merge
PIECE = 65536
"""Number of parameters at a time, so that float64 copies are small."""
ITERATIONS_MAX = 200
TOLERANCE = 1e-9
"""Distance that counts as zero, relative to the largest one between contributions; also the change that ends the
search."""


def geometric_median(v: np.ndarray, w: np.ndarray, state: Any) -> np.ndarray:
    """Return the point y (n,) that minimises sum_m ||y - v_m|| (RFA, arXiv 1912.13445).

    Fewer than half of the learners cannot move the point far. A rotation of the coordinates rotates it too.

    The point is a weighted mean of the contributions. Its shares follow from the distances between them alone, so the
    parameters are read only before and after the search.

    Parameters
    ----------
    v : ndarray, float32 (learner, n)
        The learners' outer gradients.
    w, state
        Unused: each learner counts once, whatever its weight.
    """
    shares = _find_median_shares(_squared_distances(v))
    if is_built_in_asked() and np.isfinite(shares).all():  # otherwise the result fails, which says more
        report_weights(shares.astype(np.float32))
    terms = [np.float32(share) * outer_grad for share, outer_grad in zip(shares, v, strict=True)]
    return np.add.reduce(terms)


def _find_median_shares(squared_distances: np.ndarray) -> np.ndarray:
    """Return the shares a (learner,) for which y = sum_m a_m v_m is the geometric median of the points v.

    Weiszfeld's iteration starts at the mean, and sets a_m in proportion to 1 / ||y - v_m||. With the squared distances
    D (learner, learner) between the points, ||y - v_m||^2 = (D a)_m - a D a / 2.
    """
    num_learners = len(squared_distances)
    shares = np.full(num_learners, 1 / num_learners)
    largest_square = float(squared_distances.max())
    if not largest_square > 0:  # the points are equal, or one has a NaN
        return shares

    relative_squares = squared_distances / largest_square
    for _ in range(ITERATIONS_MAX):
        mean_squares = relative_squares @ shares
        squares_to_median = mean_squares - shares @ mean_squares / 2
        distances = np.sqrt(np.maximum(squares_to_median, TOLERANCE**2))

        new_shares = 1 / distances / np.sum(1 / distances)
        change = np.abs(new_shares - shares).max()
        shares = new_shares
        if change <= TOLERANCE:
            break
    return shares


def _squared_distances(v: np.ndarray) -> np.ndarray:
    """Return ||v_i - v_j||^2, float64 (learner, learner), for the outer gradients v (learner, n)."""
    num_learners, size = v.shape
    lower_triangle = np.zeros((num_learners, num_learners))
    for start in range(0, size, PIECE):
        piece = v[:, start : start + PIECE].astype(np.float64)
        for i in range(1, num_learners):
            lower_triangle[i, :i] += np.add.reduce(np.square(piece[:i] - piece[i]), axis=1)
    return lower_triangle + lower_triangle.T
