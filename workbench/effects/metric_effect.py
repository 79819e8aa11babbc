"""The effect of a change on one logged value. Its better direction is unknown, so no word implies one."""

import math
from typing import NamedTuple

import numpy as np
import xarray as xr

from workbench.analysis.compare.judge import LAST_LOSS, Criterion, Judge
from workbench.analysis.compare.sides import Side, SideRun
from workbench.analysis.run_sets.logged import STANDS_FOR
from workbench.effects.codes import NO_DIFFERENCE, UNDECIDED
from workbench.effects.grammar import conjugate
from workbench.effects.store import ARMS, CHANGED, UNCHANGED
from workbench.effects.verdict import HIGHER, LOWER, find_direction
from workbench.errors import ConfigError
from workbench.reporting.result_table import INCONCLUSIVE
from workbench.utils.formatting import plus_minus

UNMEASURED = "unmeasured"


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


def judge_metric(row: xr.Dataset, name: str, level: float) -> MetricEffect:
    """Judge a logged value at the end of the arms, by the same paired t-test as the loss.

    Over the differences d of n independent pairs, the interval is mean(d) ± t_{n-1} s_d / sqrt(n). It is not widened
    for the number of values that were logged.

    Parameters
    ----------
    row : xarray.Dataset
        The effect of one change, over its trained pairs.
    name : str
        Of the logged value; `ConfigError` if the pairs have no such value.
    level : float
        Coverage of the interval.
    """
    row = _select_metric(row, name)
    final_values = row["final_logged"]  # (pair, arm)
    subject = row["change"].item()
    if not final_values.size or final_values.isnull().any():  # the pairs that have it may be the lucky ones
        sentence = f"The effect of {subject} on {name} is unknown: an arm failed, or logged no finite value."
        return MetricEffect(sentence=sentence, verdict=UNMEASURED, interval=(math.nan, math.nan, math.nan))

    sides = [_build_side(arm, final_values.sel(arm=arm).values) for arm in ARMS]
    criterion = Criterion(variable="metric", better="", level=level)
    gap = Judge(sides, criterion).rule(CHANGED, UNCHANGED).gap
    verdict = find_direction(gap)

    mean, low, high, _method = gap.difference
    predicate = _describe_effect(
        _name_quantity(row, name), verdict, difference=mean, half_width=high - mean, happened=bool(row["happened"])
    )
    return MetricEffect(sentence=f"In this run, {subject} {predicate}.", verdict=verdict, interval=(mean, low, high))


def list_metrics(effect: xr.Dataset) -> list[str]:
    """Return the names of the logged values that an effect has, also if one of them is selected."""
    if "final_logged" not in effect:
        return []
    return np.atleast_1d(effect["metric"]).tolist()


def _select_metric(row: xr.Dataset, name: str) -> xr.Dataset:
    names = list_metrics(row)
    if name not in names:
        raise ConfigError(f"{name!r} was not logged in these pairs; they have {', '.join(names) or 'none':.300}")
    if "metric" in row.dims:
        return row.sel(metric=name)
    return row


def _build_side(arm: str, values: np.ndarray) -> Side:
    """Return an arm's values (pair,) as the judge takes them, with each pair in the place of a seed."""
    # As for the loss, neither rounding nor pairs that are all alike make a clear difference.
    table = xr.Dataset({"metric": ("seed", values, {STANDS_FOR: LAST_LOSS})})
    runs = [SideRun(seed=pair, value=value) for pair, value in enumerate(values.tolist())]
    return Side(label=arm, name=arm, table=table, runs=runs)


def _name_quantity(row: xr.Dataset, name: str) -> str:
    """Return what was compared of the selected metric, such as "accuracy so far"."""
    if not row["is_validation"]:
        return f"the subsequent mean of {name}"
    if row["to_the_end"]:
        return f"{name} at the end"
    return f"{name} so far"


def _describe_effect(quantity: str, verdict: str, difference: float, half_width: float, happened: bool) -> str:
    """Return the predicate of a sentence about a fault or change, such as "raised accuracy so far by 2.0 ± 0.5".

    ``difference`` is the changed arm minus the unchanged one. If the fault or change ``happened`` in the run, it is
    the unchanged arm that has it, so the sign flips.
    """
    if verdict == NO_DIFFERENCE:
        return f"{conjugate('make', happened)} no difference to {quantity}"

    is_raised = (difference > 0) != happened
    size = plus_minus(abs(difference), half_width)
    if verdict == UNDECIDED:
        direction = HIGHER if is_raised else LOWER
        remarks = [f"{size} {direction}"]
        if math.isnan(half_width):
            remarks.append("one sample, no confidence interval")
        return f"has an {INCONCLUSIVE} effect on {quantity} ({'; '.join(remarks)})"

    verb = "raise" if is_raised else "lower"
    return f"{conjugate(verb, happened)} {quantity} by {size}"
