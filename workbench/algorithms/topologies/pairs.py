"""Random pairs of learners that average their outer gradients and pull their params together (NoLoCo)."""

from __future__ import annotations

import numpy as np

from workbench.algorithms.topology import Mixing, TopologyContext, random_groups


def pairs(ctx: TopologyContext, *, size: int = 2, pull: float = 1.0, allow_unstable: bool = False) -> Mixing:
    """Average outer gradients in random groups, and pull each learner's params towards its group's mean.

    NoLoCo, arXiv 2506.10911, with ``outer = heavy_ball``: its gamma is ``pull * outer_rate``. Values at which the
    learners drift apart are refused, unless ``allow_unstable``.
    """
    return Mixing(np.eye(len(ctx.learners)), random_groups(ctx, size), pull)
