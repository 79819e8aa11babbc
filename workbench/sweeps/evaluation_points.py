"""Evaluations at equal tokens, although ``eval_every`` counts merges, whose tokens differ between configurations."""

import math
from collections.abc import Sequence
from fractions import Fraction

from workbench.config.length.conversions import merges_per_sync_interval
from workbench.sweeps.training import SweepCell

STRETCH_MAX = 2
"""Largest factor by which evaluations become rarer, so that they fall on a merge of every configuration."""


def align_evaluations(cells: Sequence[SweepCell]) -> list[SweepCell]:
    """Return the runs of a sweep with intervals of evaluation that hold equal tokens, if nothing fails or waits.

    The configuration with the fewest tokens between its evaluations sets the interval.
    """
    configs = [cell.config for cell in cells]
    if any(config.until.loss or not config.eval_every for config in configs):  # until.loss ends at an evaluation
        return list(cells)
    merge_sizes = [_plan_merge_size(cell) for cell in cells]
    shortest = min(config.eval_every * size for config, size in zip(configs, merge_sizes, strict=True))
    unit = _find_common_multiple(merge_sizes)
    if unit > STRETCH_MAX * max(shortest, *merge_sizes):
        unit = max(merge_sizes)  # the others come within half a merge of each interval
    interval = unit * max(1, shortest // unit)
    return [cell._replace(eval_every=round(interval / size)) for cell, size in zip(cells, merge_sizes, strict=True)]


def _plan_merge_size(cell: SweepCell) -> Fraction:
    """Return the work from one merge to the next, in the unit of the cell's `StepSize`."""
    config = cell.config
    merges = Fraction(merges_per_sync_interval(vars(config))).limit_denominator()
    return Fraction(cell.step_size.amount).limit_denominator() * config.sync_interval / merges


def _find_common_multiple(sizes: Sequence[Fraction]) -> Fraction:
    return Fraction(math.lcm(*(size.numerator for size in sizes)), math.gcd(*(size.denominator for size in sizes)))
