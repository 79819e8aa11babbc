"""A deadline for every step, at which the backward pass stops (SALF)."""

from workbench.algorithms.assignments import Assignment, WorkContext, steady


def deadline(ctx: WorkContext, *, factor: float = 1.2, seconds: float = 0.0) -> list[Assignment]:
    """End every step after ``factor`` times the median learner's step time, or after ``seconds`` if that is set.

    SALF, arXiv 2403.18375, with ``merge = layerwise``. The forward pass takes a third of a step, so with a ``factor``
    below that only learners faster than the median can reach a layer.
    """
    if factor <= 0:
        raise ValueError(f"factor = {factor}; allowed: above 0")
    if seconds < 0:
        raise ValueError(f"seconds = {seconds}; allowed: above 0, or 0 to go by factor")
    current_s = max(assignment.deadline_s for assignment in ctx.assignments)
    deadline_s = seconds or steady(current_s, factor * ctx.median_step_s)
    return [assignment._replace(deadline_s=deadline_s) for assignment in ctx.assignments]
