"""Separate averaging of params and of outer gradients, each in random groups (Factored Gossip DiLoCo)."""

from __future__ import annotations

from workbench.algorithms.topology import Mixing, TopologyContext, random_groups


def factored(ctx: TopologyContext, *, params_group: int = 0, gradients_group: int = 2) -> Mixing:
    """Average params behind the local steps, and outer gradients after them, each in random groups; 0: of all.

    Factored Gossip DiLoCo, arXiv 2606.22768: X = W1 X - eta (G + mu b), with G = W2 Delta and b = mu b + G. With
    ``gradients_group=0`` it is DiLoCo; with 1 no exchange blocks.
    """
    count = len(ctx.learners)
    return Mixing(random_groups(ctx, params_group or count, 0), random_groups(ctx, gradients_group or count, 1))
