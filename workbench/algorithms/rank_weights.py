"""The weights of a merge rule that keeps some ranks of each parameter, as the median and the trimmed mean do."""

import numpy as np

PIECE = 16384
"""Number of parameters at a time, so that the comparisons stay in the cache."""


def measure_kept_shares(v: np.ndarray, ranked: np.ndarray, num_trimmed: int) -> np.ndarray:
    """Return each learner's share of the parameters in which it was kept, float64 (learner,), with sum 1.

    A parameter is divided equally between the learners whose values lie in the kept range, so ties favour none of them.
    One in which all learners agree, such as an unused embedding, tells nothing about the rule and does not count.

    Parameters
    ----------
    v : ndarray, float32 (learner, n)
        The learners' outer gradients.
    ranked : ndarray, float32 (learner, n)
        The same, sorted along the learners.
    num_trimmed : int
        The number of ranks that the rule leaves out at each end.

    Examples
    --------
    >>> v = np.array([[1, 5, 0], [2, 5, 0], [9, 9, 0]], np.float32)
    >>> measure_kept_shares(v, np.sort(v, axis=0), num_trimmed=1).tolist()
    [0.25, 0.75, 0.0]
    """
    num_learners, size = v.shape
    totals = np.zeros(num_learners)
    for start in range(0, size, PIECE):
        values = v[:, start : start + PIECE]
        ranks = ranked[:, start : start + PIECE]
        is_kept = (values >= ranks[num_trimmed]) & (values <= ranks[-1 - num_trimmed])
        kept = is_kept.astype(np.float32)
        is_disputed = ranks[0] != ranks[-1]
        kept *= is_disputed / np.maximum(kept.sum(axis=0), 1)  # none is kept where the range is NaN
        totals += kept.sum(axis=1)

    if not totals.any():  # all contributions are equal
        return np.full(num_learners, 1 / num_learners)
    return totals / totals.sum()
