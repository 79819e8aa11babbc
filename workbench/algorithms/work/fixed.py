"""The same work for all learners."""

from workbench.algorithms.assignments import Assignment, WorkContext


def fixed(ctx: WorkContext) -> list[Assignment]:
    """Give every learner the configured batch size and accumulation steps, or its share of ``global_batch``."""
    return list(ctx.assignments)
