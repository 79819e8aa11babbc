"""The effect of a change on one logged value. Its better direction is unknown, so no word implies one."""

from __future__ import annotations

import math
from typing import NamedTuple

import numpy as np
import xarray as xr

from workbench.analysis.compare.judge import LAST_LOSS, Criterion, Judge
from workbench.analysis.compare.sides import Side, SideRun
from workbench.analysis.run_sets.logged import STANDS_FOR
from workbench.effects.store import ARMS
from workbench.errors import ConfigError
from workbench.utils.formatting import plus_minus
from workbench.utils.result_table import INCONCLUSIVE

HIGHER = "higher"
LOWER = "lower"
UNMEASURED = "unmeasured"
UNDECIDED = "undecided"
NO_DIFFERENCE = "no_difference"


class MetricEffect(NamedTuple):
    """The answer of `Effect.on`, which shows as its sentence.

    verdict: the changed arm is ``higher`` or ``lower``; or ``undecided``, ``no_difference`` or ``unmeasured``
    interval: mean of the changed arm minus the unchanged one, and the ends of its interval
    """

    sentence: str
    verdict: str
    interval: tuple[float, float, float]

    def __repr__(self) -> str:
        return self.sentence


def metric_effect(effect: xr.Dataset, name: str, level: float) -> MetricEffect:
    """Judge one logged value over the trained pairs of one change, with an interval of the coverage ``level``."""
    names = np.atleast_1d(effect["metric"]).tolist() if "final_logged" in effect else []
    if name not in names:
        raise ConfigError(f"{name!r} was not logged in these pairs; they have {', '.join(names) or 'none':.300}")
    effect = effect.sel(metric=name) if "metric" in effect.dims else effect
    finals = effect["final_logged"]
    subject = effect["change"].item()
    if not finals.size or finals.isnull().any():  # the pairs that have it may be the lucky ones
        sentence = f"The effect of {subject} on {name} is unknown: an arm failed, or logged no finite value."
        return MetricEffect(sentence, UNMEASURED, (math.nan, math.nan, math.nan))
    sides = [_side(arm, finals.sel(arm=arm).values) for arm in ARMS]
    gap = Judge(sides, Criterion("metric", better="", level=level)).rule(*ARMS).gap
    mean, low, high, _ = gap.difference
    verdict = UNDECIDED if mean or high > 0 else NO_DIFFERENCE
    verdict = next(filter(gap.is_won, (HIGHER, LOWER)), verdict)
    until = "at the end" if effect["to_the_end"] else "so far"
    figure = f"{name} {until}" if effect["is_validation"] else f"the subsequent mean of {name}"
    predicate = _describe_effect(figure, verdict, mean, high - mean, bool(effect["happened"]))
    return MetricEffect(f"In this run, {subject} {predicate}.", verdict, (mean, low, high))


def _side(arm: str, values: np.ndarray) -> Side:
    # As for the loss, neither rounding nor pairs that are all alike make a clear difference.
    table = xr.Dataset({"metric": ("seed", values, {STANDS_FOR: LAST_LOSS})})
    return Side(arm, arm, table, [SideRun(pair, value) for pair, value in enumerate(values.tolist())])


def _describe_effect(figure: str, verdict: str, difference: float, half_width: float, happened: bool) -> str:
    """Return the predicate of a sentence about a fault or change, such as "raised accuracy so far by 2.0 ± 0.5".

    ``difference`` is the changed arm minus the unchanged one. If the fault or change ``happened`` in the run, it is
    the unchanged arm that has it, so the sign flips.
    """
    if verdict == NO_DIFFERENCE:
        verb = "made" if happened else "would make"
        return f"{verb} no difference to {figure}"

    is_raised = (difference > 0) != happened
    size = plus_minus(abs(difference), half_width)
    if verdict == UNDECIDED:
        direction = HIGHER if is_raised else LOWER
        remark = "; one sample, no confidence interval" if math.isnan(half_width) else ""
        return f"has an {INCONCLUSIVE} effect on {figure} ({size} {direction}{remark})"

    if happened:
        verb = "raised" if is_raised else "lowered"
        return f"{verb} {figure} by {size}"
    verb = "raise" if is_raised else "lower"
    return f"would {verb} {figure} by {size}"
