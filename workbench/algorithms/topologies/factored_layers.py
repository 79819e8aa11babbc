"""Factored Gossip DiLoCo with a blocking exchange of some layers only."""

from workbench.algorithms.topologies.factored import factored
from workbench.algorithms.topology import Mixing, TopologyContext


def factored_layers(
    ctx: TopologyContext, *, layers: str = "embedding head 0 1", params_group: int = 0, gradients_group: int = 2
) -> Mixing:
    """Mix as ``factored``, but only the outer gradients of ``layers``; each learner keeps its own for the others.

    This is a variant of Factored Gossip DiLoCo (arXiv 2606.22768).

    Parameters
    ----------
    ctx : TopologyContext
        Gives the learners and the seed.
    layers : str
        Numbers of layers from 0, and the words embedding and head, separated by spaces.
    params_group, gradients_group : int
        Learners in each random group that averages params, or outer gradients; 0 for all.
    """
    if not layers.split():
        raise ValueError("layers is empty; to mix no outer gradients use factored(gradients_group=1)")

    mixing = factored(ctx, params_group=params_group, gradients_group=gradients_group)
    return mixing._replace(layers=layers)
