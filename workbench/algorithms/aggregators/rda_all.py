"""Radial-directional averaging of every tensor, embeddings included."""

from typing import Any

import numpy as np

from workbench.algorithms.aggregators.rda import RDA

RDA_ALL = RDA._replace(others={})


def rda_all(v: np.ndarray, w: np.ndarray, state: Any) -> np.ndarray:
    """Return the radial-directional average (n,) of one tensor: the mean norm, in the mean direction.

    This function equals `rda`. In a run, the rule also merges embeddings this way, as an ablation of Decoupled DiLoCo
    does (arXiv 2604.21428, Appendix D.2).

    Parameters
    ----------
    v : ndarray, float32 (learner, n)
        The learners' outer gradients.
    w : ndarray (learner,)
        Their weights.
    state
        Unused.
    """
    return RDA_ALL.on_arrays(v, w)
