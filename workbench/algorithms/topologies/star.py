"""Every learner sends its contribution to the syncer, which sends the new version back."""

from workbench.algorithms.topology import TopologyContext, Traffic


def star(ctx: TopologyContext) -> Traffic:
    """Send each contribution to the syncer, which sends the new version back. Nothing is emulated."""
    return Traffic(blocking=ctx.nbytes.tolist(), background=[0] * len(ctx.learners))
