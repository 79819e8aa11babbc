"""Mean of the middle values of each parameter."""

from typing import Any

import numpy as np

from workbench.algorithms.rank_weights import measure_kept_shares
from workbench.algorithms.rule_weights import is_built_in_asked, report_weights

QUORUM = 3  # the fewest contributions that this rule can merge


def trimmed_mean(v: np.ndarray, w: np.ndarray, state: Any, *, trim: float = 0.25) -> np.ndarray:
    """Return the mean (n,) of each parameter without its smallest and largest values (arXiv 1803.01498).

    The rule tolerates as many false contributions as it leaves out at one end.

    Parameters
    ----------
    v : ndarray, float32 (learner, n)
        The learners' outer gradients.
    w, state
        Unused: each learner counts once, whatever its weight.
    trim : float
        The share of the learners to leave out at each end. Their number is rounded down, but is at least one.
    """
    if not 0 < trim < 0.5:
        raise ValueError(f"trim = {trim}; allowed: above 0 and below 0.5, since as much is left out at the other end")

    num_learners = len(v)
    num_trimmed = max(1, int(trim * num_learners))
    num_trimmed = min(num_trimmed, (num_learners - 1) // 2)  # a value must remain
    ranked = np.sort(v, axis=0)
    if is_built_in_asked():
        report_weights(measure_kept_shares(v, ranked, num_trimmed))
    return ranked[num_trimmed : num_learners - num_trimmed].mean(axis=0)
