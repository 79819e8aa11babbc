"""All-gather of compressed contributions."""

from workbench.algorithms.topology import TopologyContext, Traffic


def all_gather(ctx: TopologyContext) -> Traffic:
    """Send each contribution to all others, who each make the same merge; no whole fragment travels back."""
    num_learners = len(ctx.learners)
    sent_bytes = (num_learners - 1) * ctx.nbytes
    hops = min(num_learners - 1, 1)
    return Traffic(blocking=sent_bytes.tolist(), background=[0] * num_learners, hops=[hops] * num_learners)
