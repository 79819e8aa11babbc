"""Median of each parameter."""

from typing import Any

import numpy as np

from workbench.algorithms.rank_weights import measure_kept_shares
from workbench.algorithms.rule_weights import is_built_in_asked, report_weights

QUORUM = 3  # the fewest contributions that this rule can merge


def median(v: np.ndarray, w: np.ndarray, state: Any) -> np.ndarray:
    """Return the median (n,) of each parameter over the learners (arXiv 1803.01498).

    It stays within the range of the honest learners while they are more than half.

    Parameters
    ----------
    v : ndarray, float32 (learner, n)
        The learners' outer gradients.
    w, state
        Unused: each learner counts once, whatever its weight.
    """
    lower_middle = (len(v) - 1) // 2
    upper_middle = len(v) // 2  # the same for an odd number of learners
    ranked = np.sort(v, axis=0)
    if is_built_in_asked():
        report_weights(measure_kept_shares(v, ranked, num_trimmed=lower_middle))
    return ranked[lower_middle : upper_middle + 1].mean(axis=0)
