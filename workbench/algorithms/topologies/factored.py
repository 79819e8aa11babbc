"""Separate averaging of params and of outer gradients, each in random groups (Factored Gossip DiLoCo)."""

from workbench.algorithms.topology import Mixing, TopologyContext, random_groups


def factored(ctx: TopologyContext, *, params_group: int = 0, gradients_group: int = 2) -> Mixing:
    """Average params during the local steps, and outer gradients after them, each in random groups.

    This is Factored Gossip DiLoCo (arXiv 2606.22768). With the two mixing matrices W1 and W2, the learners' params X
    and their outer gradients Delta, Nesterov's outer step becomes::

        G = W2 Delta
        b = mu b + G
        X = W1 X - eta (G + mu b)

    Parameters
    ----------
    ctx : TopologyContext
        Gives the learners and the seed.
    params_group, gradients_group : int
        Learners in a group of W1 and of W2; 0 for all. With ``gradients_group=0`` it is DiLoCo, and with 1 no exchange
        blocks.
    """
    if params_group == 0:
        params_group = len(ctx.learners)
    if gradients_group == 0:
        gradients_group = len(ctx.learners)
    return Mixing(
        params=random_groups(ctx, params_group, draw=0),
        gradients=random_groups(ctx, gradients_group, draw=1),
    )
