"""Ring all-reduce."""

from workbench.algorithms.topology import TopologyContext, Traffic
from workbench.config.exchanges import all_reduce_copies, all_reduce_hops


def ring(ctx: TopologyContext) -> Traffic:
    """Average over a ring: the result of the star, for 2 (M - 1) / M fragments sent by each of M learners.

    Ravnest, arXiv 2401.01728.
    """
    num_learners = len(ctx.learners)
    copies = all_reduce_copies(num_learners)
    sent_bytes = [round(copies * nbytes) for nbytes in ctx.nbytes.tolist()]
    hops = all_reduce_hops(num_learners)
    return Traffic(blocking=sent_bytes, background=[0] * num_learners, hops=[hops] * num_learners)
