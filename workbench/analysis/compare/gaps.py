"""The gap between two sides of a comparison: in a final figure, and in the tokens that they need to reach a loss."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from statistics import fmean, geometric_mean
from typing import Any, NamedTuple

import numpy as np

from workbench.analysis.interpolation import loss_at
from workbench.analysis.metrics.validation import first_reach
from workbench.analysis.statistics import (
    PAIRED,
    UNKNOWN,
    ConfidenceInterval,
    log_ratio,
    mean_difference,
    t_power,
    t_quantile,
)
from workbench.analysis.tables import Array
from workbench.utils.finding import SavingCurve

SEEDS_SUGGESTED_MAX = 1000
POWER = 0.8
"""Chance with which the suggested number of seeds decides."""
ROUNDING_SHARE_MAX = 0.2
"""Most that rounding adds to a target loss, as a share of the difference between the sides."""
BRACKET_SHARE_MAX = 0.4
"""Largest distance between the evaluations around a target loss, as a share of the tokens up to the later one."""
SKIPPED_SHARE = 0.25
"""Share of the tokens whose losses are no targets: the first fall of the loss would take up most of their range."""
TARGETS_MIN = 6
"""Fewest round losses that span the range of targets."""


class TokenCurve(NamedTuple):
    """The validation loss of a run and its processed tokens, both (evaluation,)."""

    loss: Array
    tokens: Array

    @classmethod
    def of(cls, columns: Mapping[str, Any]) -> TokenCurve:
        """Return the curve in the columns ``loss`` and ``tokens_processed``; it is empty without them."""
        loss, tokens = (np.asarray(columns.get(name, ()), float) for name in ("loss", "tokens_processed"))
        order = np.argsort(tokens, kind="stable")
        return cls(loss[order], tokens[order])


SideCurves = Sequence[Sequence[Sequence[TokenCurve]]]
"""Curves by side, seed and run."""


class Contender(NamedTuple):
    """One side of a comparison.

    label: what callers know it by, such as the value of a setting
    name: the same in a sentence
    values: the compared figure by seed, without the seeds that have none
    curves: by seed, one for each run that its value is the mean of; empty unless the figure is the last loss
    failed: number of seeds with a failed run
    merged_share, time_s, tokens: means over its runs; NaN if unknown
    """

    label: Any
    name: str
    values: Mapping[Any, float]
    curves: Mapping[Any, Sequence[TokenCurve]] = {}
    failed: int = 0
    merged_share: float = math.nan
    time_s: float = math.nan
    tokens: float = math.nan


class TokenSaving(NamedTuple):
    """The ``tokens`` that one side needs less than another to reach a ``loss``, and their ``share`` of the other's."""

    loss: float
    tokens: ConfidenceInterval
    share: float


class Gap(NamedTuple):
    """The first side's figure minus the second's, over ``seeds`` seeds, with an interval of the coverage ``level``."""

    first: Contender
    second: Contender
    difference: ConfidenceInterval = UNKNOWN
    seeds: int = 0
    level: float = 0.95
    saving: TokenSaving | None = None  # near the end
    tokens_saved: SavingCurve | None = None  # on the way

    def is_won(self, better: str) -> bool:
        """Return whether the first side is ``lower`` or ``higher`` beyond seed noise.

        A side with failures never wins, since the seeds that it survived are its lucky ones.
        """
        return not self.first.failed and (self.difference.high < 0 if better == "lower" else self.difference.low > 0)

    def seeds_needed(self) -> int | None:
        """Return the paired seeds that decide this difference with `POWER`; None if too many or unknown."""
        middle, _, high, method = self.difference
        if method != PAIRED or not middle:
            return None
        deviation = (high - middle) / t_quantile(self.seeds - 1, self.level) * math.sqrt(self.seeds)
        for count in range(self.seeds + 1, SEEDS_SUGGESTED_MAX + 1):
            if not deviation or t_power(abs(middle) / deviation, count, self.level) >= POWER:
                return count
        return None


def gap_between(
    first: Contender, second: Contender, *, paired: bool, level: float = 0.95, fork_tokens: float = -math.inf
) -> Gap:
    """Return the gap between two sides; if ``paired``, on the seeds that both have.

    Up to ``fork_tokens`` the sides are one run, so a loss that was reached by then gives no saving.
    """
    common = [seed for seed in first.values if seed in second.values]
    sides = [(side, common if paired else list(side.values)) for side in (first, second)]
    mine, theirs = ([side.values[seed] for seed in seeds] for side, seeds in sides)
    difference = mean_difference(mine, theirs, paired=paired, level=level)
    curves = [[side.curves.get(seed, ()) for seed in seeds] for side, seeds in sides]
    has_curves = all(side and all(side) for side in curves)
    saving = _saving(curves, difference.middle, paired, level, fork_tokens) if has_curves else None
    tokens_saved = None
    if has_curves and not (first.failed or second.failed):  # a figure of the lucky seeds would flatter their side
        tokens_saved = _saving_curve((first.name, second.name), curves, paired, level, fork_tokens)
    return Gap(first, second, difference, min(len(mine), len(theirs)), level, saving, tokens_saved)


def _saving_curve(
    names: tuple[str, str], curves: SideCurves, paired: bool, level: float, fork_tokens: float
) -> SavingCurve | None:
    """Return the first side's saving at the targets that every run is measured to reach; None for fewer than two."""
    targets = _targets(curves, fork_tokens)
    if len(targets) < 2:
        return None
    mine, theirs = (np.array([_tokens_by_seed(target, side, fork_tokens) for target in targets]) for side in curves)
    kept = np.flatnonzero((mine > 0).all(1) & (theirs > 0).all(1))  # NaN where a run was not measured
    if len(kept) < 2:
        return None
    if not any(np.ptp(side[kept], axis=1).any() for side in (mine, theirs)):  # equal seeds are one sample
        mine = mine[:, :1]
        theirs = theirs[:, :1]
    intervals = (mean_difference(theirs[row], mine[row], paired=paired, level=level) for row in kept)
    tokens, low, high, _ = zip(*intervals, strict=True)
    typical = [list(map(geometric_mean, side[kept].T)) for side in (mine, theirs)]
    ratio = log_ratio(typical[0], typical[1], paired=paired, level=level)
    return SavingCurve(*names, tuple(targets[row] for row in kept), tokens, low, high, *ratio[:3], level)


def _targets(curves: SideCurves, fork_tokens: float) -> list[float]:
    """Return round losses, from the worse side's after the `SKIPPED_SHARE` down to the lowest that all runs reach."""
    sides = [[curve for seed in side for curve in seed] for side in curves]
    runs = [curve for side in sides for curve in side]
    if not all(len(curve.loss) and np.isfinite(curve).all() for curve in runs):
        return []
    start = max(fork_tokens, *(curve.tokens[0] for curve in runs))
    end = min(curve.tokens[-1] for curve in runs)
    if end <= start:
        return []
    early = np.array([start + SKIPPED_SHARE * (end - start)])
    highest = max(fmean(loss_at(early, curve.tokens, curve.loss)[0] for curve in side) for side in sides)
    return _round_losses(highest, max(curve.loss.min() for curve in runs))


def _round_losses(highest: float, lowest: float) -> list[float]:
    """Return at least `TARGETS_MIN` evenly spaced round losses of a range; none if it is empty.

    >>> _round_losses(2.61, 2.28)
    [2.6, 2.55, 2.5, 2.45, 2.4, 2.35, 2.3]
    """
    if highest < lowest or math.isclose(highest, lowest):
        return []
    step_max = (highest - lowest) / TARGETS_MIN
    decimals = -math.floor(math.log10(step_max))
    unit = 10.0**-decimals
    step = unit * next((factor for factor in (5, 2) if factor * unit <= step_max), 1)
    multiples = range(math.floor(highest / step), math.ceil(lowest / step) - 1, -1)
    return [round(multiple * step, decimals) for multiple in multiples]


def _tokens_by_seed(target: float, side: Sequence[Sequence[TokenCurve]], fork_tokens: float) -> list[float]:
    return [fmean(_tokens_to(target, curve, fork_tokens) for curve in seed) for seed in side]


def _saving(
    curves: SideCurves, difference: float, paired: bool, level: float, fork_tokens: float
) -> TokenSaving | None:
    """Return the first side's saving at the highest last loss of any run."""
    last = [curve.loss[-1] if len(curve.loss) else math.nan for side in curves for seed in side for curve in seed]
    if not all(0 < loss < math.inf for loss in last):
        return None
    target = _rounded_up(max(last), ROUNDING_SHARE_MAX * abs(difference))
    mine, theirs = (_tokens_by_seed(target, side, fork_tokens) for side in curves)
    if not np.isfinite([*mine, *theirs]).all():
        return None
    saved = mean_difference(theirs, mine, paired=paired, level=level)
    # If the side that reached the target first is behind later on, a slightly different target would say the opposite.
    if abs(saved.middle) < 1 or saved.middle * _difference_at_equal_tokens(curves) > 0:
        return None
    return TokenSaving(target, saved, saved.middle / fmean(theirs))


def _difference_at_equal_tokens(curves: SideCurves) -> float:
    """Return the first side's mean loss minus the second's, after the most tokens that every run has processed."""
    tokens = min(curve.tokens[-1:] for side in curves for seed in side for curve in seed)
    mine, theirs = (
        fmean(fmean(loss_at(tokens, curve.tokens, curve.loss, smooth=True)[0] for curve in seed) for seed in side)
        for side in curves
    )
    return mine - theirs


def _rounded_up(loss: float, slack: float) -> float:
    """Round a loss up to three significant digits, or to as many as six if that would add more than ``slack``.

    >>> _rounded_up(2.301, 0.01), _rounded_up(2.3, 0.01), _rounded_up(2.4803, 0.002)
    (2.31, 2.3, 2.481)
    """
    for digits in range(3, 7):
        decimals = digits - 1 - math.floor(math.log10(loss))
        nearest = round(float(loss), decimals)
        target = nearest if nearest >= loss else round(nearest + 10.0**-decimals, decimals)
        if target - loss <= slack:
            break
    return target


def _tokens_to(target: float, curve: TokenCurve, fork_tokens: float) -> float:
    """Return the tokens at which a run reached a loss; NaN before the fork, or between evaluations too far apart."""
    reach = first_reach(curve.loss, curve.tokens, target)
    is_measured = reach.by > curve.tokens[0] and reach.by - reach.after <= BRACKET_SHARE_MAX * reach.by
    return float(reach) if is_measured and reach > fork_tokens else math.nan
