"""Distributions of repair times, and their fit to measured times."""

import math
from dataclasses import dataclass, field
from typing import NamedTuple, Protocol

import numpy as np

from workbench.config.typed_numbers import seconds_of
from workbench.errors import ConfigError
from workbench.utils.array_type import Array

LONGEST_S = 3.2e9
"""A hundred years [s]."""


class RepairDistribution(Protocol):
    """Distribution of repair times."""

    @property
    def mean_s(self) -> float:
        """Mean [s]."""

    def draw(self, random: np.random.Generator, count: int) -> Array:
        """Draw ``count`` times [s]."""


@dataclass(frozen=True)
class FixedRepair:
    """Every repair takes ``time_s`` [s]."""

    time_s: float

    def __post_init__(self) -> None:
        _check("a repair time", self.time_s, 0.0)

    def __str__(self) -> str:
        return f"{self.time_s:g} s"

    @property
    def mean_s(self) -> float:
        return self.time_s

    def draw(self, random: np.random.Generator, count: int) -> Array:
        return np.full(count, self.time_s)


@dataclass(frozen=True)
class ExponentialRepair:
    """Exponential repair times with mean ``mean_s`` [s]."""

    mean_s: float

    def __post_init__(self) -> None:
        _check("a mean repair time", self.mean_s, 0.0)

    def __str__(self) -> str:
        return f"exponential, mean {self.mean_s:g} s"

    def draw(self, random: np.random.Generator, count: int) -> Array:
        return random.exponential(self.mean_s, count)


@dataclass(frozen=True)
class WeibullRepair:
    """Exponentiated Weibull repair times: P(time <= x) = (1 - exp(-(x / scale)^shape))^power.

    ``power`` 1 gives a Weibull distribution, ``shape`` 1 too an exponential one.
    """

    power: float
    shape: float
    scale_s: float

    def __post_init__(self) -> None:
        _check("the power of a Weibull distribution", self.power, 1e-3, 1e3)
        _check("the shape of a Weibull distribution", self.shape, 0.05, 1e3)
        _check("the scale of a Weibull distribution", self.scale_s, 0.0)

    def __str__(self) -> str:
        return f"exponentiated Weibull, power {self.power:.3g}, shape {self.shape:.3g}, scale {self.scale_s:.4g} s"

    @property
    def mean_s(self) -> float:
        return float(self.quantile((np.arange(100_000) + 0.5) / 100_000).mean())

    def quantile(self, share: Array) -> Array:
        """Return the times [s] that these shares of the repairs do not exceed."""
        return self.scale_s * (-np.log(-np.expm1(np.log(share) / self.power))) ** (1.0 / self.shape)

    def draw(self, random: np.random.Generator, count: int) -> Array:
        """Draw ``count`` times [s]; none is longer than a hundred years."""
        return np.minimum(self.quantile(1.0 - random.random(count)), LONGEST_S)


@dataclass(frozen=True)
class MeasuredRepair:
    """Repair times drawn from measured ones [s], with replacement; ``name`` is their source."""

    times_s: tuple[float, ...] = field(repr=False)
    name: str = "measured"

    def __post_init__(self) -> None:
        if not self.times_s:
            raise ConfigError("there are no repair times to draw from; allowed: one or more")
        _check("a measured repair time", min(self.times_s), 0.0)
        _check("a measured repair time", max(self.times_s), 0.0)

    def __str__(self) -> str:
        return f"drawn from {len(self.times_s):,} times ({self.name})"

    @property
    def mean_s(self) -> float:
        return math.fsum(self.times_s) / len(self.times_s)

    def draw(self, random: np.random.Generator, count: int) -> Array:
        return random.choice(np.array(self.times_s), count)


def parse_repair(text: str) -> RepairDistribution:
    """Parse a distribution of repair times.

    Examples
    --------
    >>> parse_repair("2 min"), parse_repair("exponential 20h")
    (FixedRepair(time_s=120.0), ExponentialRepair(mean_s=72000.0))
    >>> parse_repair("weibull 2.71 0.276 4h")
    WeibullRepair(power=2.71, shape=0.276, scale_s=14400.0)
    """
    name, _, rest = text.strip().partition(" ")
    try:
        if name == "exponential":
            return ExponentialRepair(seconds_of(rest))
        if name == "weibull":
            power, shape, scale = rest.split(None, 2)
            return WeibullRepair(float(power), float(shape), seconds_of(scale))
        return FixedRepair(seconds_of(text))
    except ConfigError:  # a known distribution with impossible numbers
        raise
    except ValueError as error:
        examples = "'61 s', 'exponential 20 h' or 'weibull 2.71 0.276 4.4 h' (power, shape, scale)"
        message = f"repair = {text[:80]!r} is not a distribution of repair times; allowed: as in {examples}"
        raise ConfigError(message) from error


def _check(what: str, value: float, low: float, high: float = LONGEST_S) -> None:
    if not low <= value <= high:
        raise ConfigError(f"{what} of {value:g} is not possible; allowed: {low:g} to {high:g}")


LAWS = ("exponential", "weibull")
SHORTEST_S = 1.0
"""Shorter repairs count as this long, as logs are no finer [s]."""


class RepairFit(NamedTuple):
    """Fitted distribution of repair times.

    ``misfit`` is the largest distance between the fitted and the empirical CDF (Kolmogorov-Smirnov), 0 to 1;
    the true distribution exceeds ``bound`` in 5 % of such logs, and a fitted one stays well below it.
    """

    law: RepairDistribution
    misfit: float
    bound: float

    @property
    def fits(self) -> bool:
        """Whether the times may come from the distribution."""
        return self.misfit <= self.bound


def fit_repair(times_s: Array, open_s: Array, distribution: str) -> RepairFit:
    """Fit one of `LAWS` by maximum likelihood to at least five repairs, and the ages of those that are open [s]."""
    if distribution not in LAWS:
        raise ConfigError(f"law = {distribution!r} is unknown; allowed: {', '.join(LAWS)}")
    if len(times_s) < 5:
        raise ConfigError(f"{len(times_s)} repair times are too few to fit a distribution; allowed: 5 or more")
    times = np.maximum(times_s, SHORTEST_S)
    ages = np.maximum(open_s, SHORTEST_S)
    if distribution == "exponential":
        fitted: RepairDistribution = ExponentialRepair(float((times.sum() + ages.sum()) / len(times)))
        below = -np.expm1(-np.sort(times) / fitted.mean_s)
    else:
        fitted = _weibull(times, ages)
        below = np.exp(_log_below(np.sort(times), fitted))
    ranks = np.arange(len(times) + 1) / len(times)
    misfit = float(max(np.abs(below - ranks[1:]).max(), np.abs(below - ranks[:-1]).max()))
    return RepairFit(fitted, misfit, 1.358 / len(times) ** 0.5)


def _weibull(times: Array, ages: Array) -> WeibullRepair:
    from scipy.optimize import minimize

    scale = float(np.median(times))

    def distribution_of(logs: Array) -> WeibullRepair:
        power, shape, factor = np.exp(np.clip(logs, [-6.9, -2.99, -30], [6.9, 6.9, 15])).tolist()
        return WeibullRepair(power, shape, min(factor * scale, 3e9))

    def cost(logs: Array) -> float:
        weibull = distribution_of(logs)
        ratio = times / weibull.scale_s
        raised = ratio**weibull.shape
        density = np.log(weibull.power * weibull.shape / weibull.scale_s) + (weibull.shape - 1) * np.log(ratio) - raised
        inside = (1 - 1 / weibull.power) * _log_below(times, weibull)
        above = np.log(np.maximum(-np.expm1(_log_below(ages, weibull)), 1e-300))
        return -float((density + inside).sum() + above.sum())

    starts = ([0.0, 0.0, 0.0], [1.0, -1.0, -1.5], [-0.7, 0.5, 0.3])
    options = {"maxiter": 4000, "maxfev": 4000, "xatol": 1e-5, "fatol": 1e-6}
    tries = [minimize(cost, start, method="Nelder-Mead", options=options) for start in starts]
    return distribution_of(min(tries, key=lambda attempt: attempt.fun).x)


def _log_below(times: Array, distribution: WeibullRepair) -> Array:
    """Logarithm of the share of repairs that are shorter than these times."""
    return distribution.power * np.log(
        np.maximum(-np.expm1(-((times / distribution.scale_s) ** distribution.shape)), 1e-300)
    )
