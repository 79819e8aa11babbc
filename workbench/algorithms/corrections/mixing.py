"""Model mixing: the outer step moves toward the learner's parameters, however old their base."""

from typing import Any

import numpy as np

from workbench.algorithms.context import MergeContext


def mixing(v: np.ndarray, state: Any, ctx: MergeContext) -> np.ndarray:
    """Return the outer gradient (n,) from the syncer's current params: Theta - theta_m (FedAsync, arXiv 1903.03934).

    An SGD step with the learning rate a then gives (1 - a) Theta + a theta_m, which undoes a share of the outer steps
    since the learner's base.

    Parameters
    ----------
    v : ndarray, float32 (n,)
        The outer gradient base - theta_m, where theta_m are the learner's params.
    state
        Unused.
    ctx : MergeContext
        Gives Theta and the base.
    """
    base = ctx.bases[ctx.index]
    return v + (ctx.params - base)
