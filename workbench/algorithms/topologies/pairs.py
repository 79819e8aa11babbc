"""Random pairs of learners that average their outer gradients and pull their params together (NoLoCo)."""

import numpy as np

from workbench.algorithms.topology import Mixing, TopologyContext, random_groups


def pairs(ctx: TopologyContext, *, size: int = 2, pull: float = 1.0, allow_unstable: bool = False) -> Mixing:
    """Average outer gradients in random groups, and pull each learner's params towards its group's mean.

    A learner with the params x steps with the outer gradient mean(Delta) + pull (x - mean(x)), where the means are over
    its group. With ``outer = heavy_ball`` this is NoLoCo (arXiv 2506.10911).

    Parameters
    ----------
    ctx : TopologyContext
        Gives the learners and the seed.
    size : int
        Learners in a group.
    pull : float
        NoLoCo's gamma, divided by the outer learning rate.
    allow_unstable : bool
        Read by the check of the configuration, which otherwise refuses values at which the learners drift apart.
    """
    identity = np.eye(len(ctx.learners))
    return Mixing(params=identity, gradients=random_groups(ctx, size), pull=pull)
