"""Groups of learners that train separate models, which are merged over time (AdLoCo)."""

import numpy as np

from workbench.algorithms.topology import TopologyContext, group_average


def instances(ctx: TopologyContext) -> np.ndarray:
    """Train one model in each instance that ``work`` assigns; instances that it unites are averaged by weight.

    The result is the mixing matrix (learner, learner) that averages within each instance (AdLoCo, arXiv 2508.18182).
    """
    return group_average(groups=ctx.instances.tolist(), shares=ctx.shares)
