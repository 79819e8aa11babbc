"""A deadline that changes linearly, and batch sizes in proportion to each learner's speed (ADEL-FL)."""

from workbench.algorithms.assignments import Assignment, WorkContext, steady
from workbench.algorithms.work.deadline import deadline

BATCH_TOLERANCE = 0.2
"""Share by which a batch may be off; each new size compiles the step again."""


def equal_depth(ctx: WorkContext, *, first: float = 1.5, last: float = 1.0, growth_max: int = 2) -> list[Assignment]:
    """Give each learner a batch in proportion to its speed, so that all get equally deep by the deadline.

    ADEL-FL, arXiv 2505.23973, with ``merge = layerwise``. The deadline goes linearly from ``first`` to ``last`` times
    the median step time. No batch exceeds ``growth_max`` times ``inner.batch_size``.
    """
    if min(first, last) <= 0 or growth_max < 1:
        raise ValueError("first and last must be above 0, growth_max at least 1")
    return with_batches_by_speed(ctx, deadline(ctx, factor=first + ctx.elapsed * (last - first)), growth_max)


def with_batches_by_speed(ctx: WorkContext, assignments: list[Assignment], growth_max: int) -> list[Assignment]:
    """Return the assignments with batches in proportion to speed, up to ``growth_max`` times ``inner.batch_size``."""
    resized = []
    for assignment, step_s in zip(assignments, ctx.step_s, strict=True):
        wanted = ctx.batch * min(ctx.median_step_s / step_s, growth_max)
        units = round(steady(assignment.batch, wanted, BATCH_TOLERANCE) / ctx.batch_unit)
        resized.append(assignment._replace(batch=max(units, 1) * ctx.batch_unit))
    return resized
