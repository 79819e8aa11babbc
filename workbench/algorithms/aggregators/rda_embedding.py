"""Radial-directional averaging of embeddings only; all other tensors take the mean."""

from typing import Any

import numpy as np

from workbench.algorithms.aggregators.mean import MEAN

RDA_EMBEDDING = MEAN._replace(others={"embedding": "rda"})


def rda_embedding(v: np.ndarray, w: np.ndarray, state: Any) -> np.ndarray:
    """Return the weighted mean (n,), which this rule takes for every tensor except embeddings.

    Only a run knows which tensors are embeddings, and merges those by `rda`. The rule is an ablation of Decoupled
    DiLoCo (arXiv 2604.21428, Appendix D.2).

    Parameters
    ----------
    v : ndarray, float32 (learner, n)
        The learners' outer gradients.
    w : ndarray (learner,)
        Their weights.
    state
        Unused.
    """
    return RDA_EMBEDDING.on_arrays(v, w)
