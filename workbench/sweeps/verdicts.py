"""Verdicts: the better of two settings over the same seeds, or that the data do not decide."""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import Any

import numpy as np
import xarray as xr

from workbench.analysis.statistics import mean_difference, t_quantile
from workbench.config.aliases import known_key
from workbench.errors import ConfigError
from workbench.sweeps.caveats import Caveat, caveats_of, failed_seeds

LEVEL = 0.95
VERDICTS_MAX = 3
"""Largest number of values of a setting to compare with the best one."""
SEEDS_SUGGESTED_MAX = 1000


@dataclass(frozen=True)
class Verdict:
    """Comparison of two values of a setting over the same seeds; ``str`` gives its headline and its caveats.

    Attributes
    ----------
    better : object
        The better value, None if the data do not decide, or if the leading value failed in some seeds.
    between : tuple
        Both values.
    difference, low, high : float
        Mean of the first value minus that of the second over the pairs, and its interval.
    pairs : int
        Number of seeds that both values have.
    over : tuple of str
        Other settings, averaged over.
    key : str
        The setting.
    caveats : tuple of Caveat
        Limits of the comparison, each with ``code`` and ``text``.
    failed : tuple of int
        Seeds in which each value diverged, stalled or crashed.
    level : float
        Coverage of the interval.
    """

    better: Any
    between: tuple[Any, Any]
    variable: str
    unit: str
    difference: float
    low: float
    high: float
    pairs: int
    over: tuple[str, ...] = ()
    key: str = ""
    caveats: tuple[Caveat, ...] = ()
    failed: tuple[int, int] = (0, 0)
    level: float = LEVEL

    def __str__(self) -> str:
        return "\n".join([self.headline, *(f"caveat: {caveat.text}" for caveat in self.caveats)])

    @property
    def headline(self) -> str:
        """The result in one sentence, without its caveats."""
        interval = f"{100 * self.level:.4g} % interval"
        seeds = f"{self.pairs} paired seed{'' if self.pairs == 1 else 's'}"
        where = f", mean over {', '.join(self.over)}" if self.over else ""
        unit = "" if self.unit in ("", "1") else f" {self.unit}"
        first, second = self.between
        is_name = isinstance(first, str) and first not in ("True", "False")  # other values say nothing alone
        which = "" if is_name or not self.key else f"{self.key} "
        difference = (
            f"{self.variable} of {first} minus {second} is {self.difference:.3g}{unit} "
            f"({interval} {self.low:.3g} to {self.high:.3g}, {seeds}{where})"
        )
        if self.better is None and any(self.failed):
            failing = " and ".join(str(value) for value, count in zip(self.between, self.failed, strict=True) if count)
            rest = "" if math.isnan(self.low) else f"; without those seeds, {difference}"
            return f"no winner between {which}{first} and {second}: runs of {failing} failed{rest}"
        if math.isnan(self.low):
            return f"no verdict between {which}{first} and {second}: {seeds}, at least 2 are needed"
        if self.better is None:
            return f"no significant difference between {which}{first} and {second}: {difference}{self._more()}"
        other = second if self.better == first else first
        low, high = sorted((abs(self.low), abs(self.high)))
        direction = "lower" if (self.difference < 0) == (self.better == first) else "higher"
        return (
            f"{which}{self.better} is better than {other}: {self.variable} is {direction} by "
            f"{abs(self.difference):.3g}{unit} ({interval} {low:.3g} to {high:.3g}, {seeds}{where})"
        )

    def _more(self) -> str:
        """Return how many seeds would decide, for the same difference and spread, as text."""
        error = (self.high - self.low) / 2 / t_quantile(self.pairs - 1, self.level)
        if not self.difference or not error:
            return ""
        deviation = error * math.sqrt(self.pairs)
        for count in range(self.pairs + 1, SEEDS_SUGGESTED_MAX + 1):
            if t_quantile(count - 1, self.level) * deviation / math.sqrt(count) < abs(self.difference):
                return f"; if it stays so, {count} seeds would tell"
        return f"; if it stays so, even {SEEDS_SUGGESTED_MAX:,} seeds would not tell"


def verdict(
    sweep: xr.Dataset,
    variable: str = "val_loss",
    *,
    between: tuple[Any, Any],
    better: str = "",
    key: str = "",
    level: float = LEVEL,
) -> Verdict:
    """Return which of two values of a setting is better, with a 95 % interval, or that the data do not decide.

    Both are compared on the same seeds; the interval is that of the mean difference of the pairs.

    Parameters
    ----------
    sweep : xarray.Dataset
        From `workbench.sweep`, or any with a dimension ``seed``.  Other dimensions are averaged over; choose from them
        with ``sweep.sel(learners=4)``.
    variable : str
        Metric to compare, a variable of ``sweep``.
    between : tuple
        Two values of one setting.
    better : str
        ``lower`` or ``higher``, if the variable has no attribute ``better``.
    key : str
        The setting, if several have both values.
    level : float
        Coverage of the interval.

    Raises
    ------
    ConfigError
        The sweep lacks the variable or a value.

    Examples
    --------
    >>> losses = [[1.50, 1.52, 1.49], [1.56, 1.57, 1.54]]
    >>> results = xr.Dataset({"val_loss": (("merge", "seed"), losses)}, {"merge": ["rda", "mean"]})
    >>> print(verdict(results, "val_loss", between=("rda", "mean"), better="lower"))
    rda is better than mean: val_loss is lower by 0.0533 (95 % interval 0.039 to 0.0677, 3 paired seeds)
    """
    if variable not in sweep or "seed" not in sweep[variable].dims:
        known = [str(name) for name, array in sweep.items() if "seed" in array.dims and array.dtype.kind == "f"]
        raise ConfigError(f"{variable!r} is not a number of this sweep; allowed: {', '.join(known)}")
    column = sweep[variable]
    direction = better or column.attrs.get("better", "")
    if direction not in ("lower", "higher"):
        raise ConfigError(f"which {variable} is better? give better='lower' or better='higher'")
    if not 0 < level < 1:
        raise ConfigError(f"level = {level!r:.60} is no coverage; allowed: between 0 and 1, as in 0.95")
    key = known_key(key, list(map(str, sweep.dims))) if key else _key_of(sweep, between)
    first, second = (column.sel({key: value}).drop_vars(key) for value in between)
    over = tuple(str(dim) for dim in first.dims if dim != "seed" and first.sizes[dim] > 1)
    others = [dim for dim in first.dims if dim != "seed"]
    a, b = (side.mean(others, skipna=False).values.astype(float) for side in (first, second))
    both = np.isfinite(a) & np.isfinite(b)
    interval = mean_difference(a[both], b[both], paired=True, level=level)
    failed = failed_seeds(sweep.sel({key: between[0]}), variable), failed_seeds(sweep.sel({key: between[1]}), variable)
    leader = int((interval.middle < 0) != (direction == "lower"))
    # the seeds that a side survived are its lucky ones
    decided = (interval.low > 0 or interval.high < 0) and not failed[leader]
    winner = between[leader] if decided else None
    unit = str(column.attrs.get("units", ""))
    caveats = caveats_of(sweep, variable, key, between)
    return Verdict(winner, between, variable, unit, *interval[:3], int(both.sum()), over, key, caveats, failed, level)


def verdicts(sweep: xr.Dataset) -> list[Verdict]:
    """Return verdicts between the best value of each setting, by failures and validation loss, and the next best.

    The data choose these pairs among all, so the intervals are widened for all (Bonferroni): where nothing differs,
    at most 5 % of sweeps get any winner.
    """
    keys = [str(dim) for dim in sweep["val_loss"].dims if dim != "seed" and sweep.sizes[dim] > 1]
    level = 1 - (1 - LEVEL) / max(1, sum(math.comb(sweep.sizes[key], 2) for key in keys))
    results = []
    for key in keys:
        ranks = {value: _rank(sweep.sel({key: value})) for value in sweep[key].values.tolist()}
        best, *others = sorted(ranks, key=ranks.__getitem__)
        for other in others[:VERDICTS_MAX]:
            results.append(verdict(sweep, between=(best, other), better="lower", key=key, level=level))
    return results


def _rank(side: xr.Dataset) -> tuple[int, float]:
    losses = side["val_loss"].values
    finite = losses[np.isfinite(losses)]
    return failed_seeds(side, "val_loss"), float(finite.mean()) if len(finite) else math.inf


def _key_of(sweep: xr.Dataset, between: tuple[Any, Any]) -> str:
    """Return the setting that has both values."""
    if len(between) != 2 or between[0] == between[1]:
        raise ConfigError(f"between = {between!r:.60} must be two different values of one setting")
    varied = {str(dim): sweep[dim].values.tolist() for dim in sweep.dims if dim != "seed" and dim in sweep.coords}
    keys = [dim for dim, values in varied.items() if all(value in values for value in between)]
    if len(keys) == 1:
        return keys[0]
    if keys:
        raise ConfigError(f"{between[0]} and {between[1]} are values of {' and of '.join(keys)}; give key={keys[0]!r}")
    axes_text = "; ".join(f"{dim}: {', '.join(map(str, values))}" for dim, values in varied.items())
    raise ConfigError(f"no setting has the values {between[0]} and {between[1]}; the sweep has {axes_text or 'none'}")
