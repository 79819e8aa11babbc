"""The ratio of the costs at which two groups of runs reach a validation loss, with its interval over seeds."""

import logging
import math
from collections.abc import Sequence
from os import PathLike, fspath
from typing import NamedTuple, TypedDict

import xarray as xr

from workbench.analysis.interpolation import Reach, first_reach
from workbench.analysis.metrics.loss_curves import check_axis
from workbench.analysis.metrics.shared_evaluations import read_shared_curves
from workbench.analysis.reach_costs import TokenCurve, read_costs
from workbench.analysis.statistics import UNKNOWN, ConfidenceInterval, in_pairs
from workbench.analysis.tables import RunLike, config_of, opened
from workbench.errors import ConfigError

logger = logging.getLogger(__name__)


class EfficiencyRatioJson(TypedDict):
    """The attributes of an `EfficiencyRatio` as plain data.

    n_a, n_b: numbers of runs
    brackets_a, brackets_b: each run's costs at the evaluations before and after it reached the loss
    """

    ratio: float
    low: float
    high: float
    loss: float
    of: str
    method: str
    level: float
    a: tuple[Reach, ...]
    b: tuple[Reach, ...]
    unreached_runs: tuple[str, ...]
    least: float
    most: float
    n_a: int
    n_b: int
    unreached: list[int]
    brackets_a: list[list[float]]
    brackets_b: list[list[float]]


class EfficiencyRatio(NamedTuple):
    """Ratio of the costs at which runs A and runs B reached a loss [nat].

    ``ratio`` is the geometric mean of A over that of B, with its interval of coverage ``level``; NaN if unknown.
    ``method`` is ``paired t`` (both groups have the same seeds), ``Welch t`` or ``none``, on logarithms. ``a`` and
    ``b`` hold the cost of each run with its bracket (``a[0].after``, ``a[0].by``). With any ``unreached_runs`` there is
    no ratio.

    ``least`` and ``most`` bound the ratio by the brackets: every run of A at the start of its bracket and every run of
    B at the end, and the reverse. More frequent evaluations narrow them.
    """

    ratio: float
    low: float
    high: float
    loss: float
    of: str
    method: str
    level: float
    a: tuple[Reach, ...]
    b: tuple[Reach, ...]
    unreached_runs: tuple[str, ...] = ()
    least: float = math.nan
    most: float = math.nan

    @property
    def unreached(self) -> tuple[int, int]:
        """Number of runs in each group that did not reach the loss. If there are any, the ratio is NaN."""
        unreached_a = sum(math.isnan(cost) for cost in self.a)
        unreached_b = sum(math.isnan(cost) for cost in self.b)
        return unreached_a, unreached_b

    def to_json(self) -> EfficiencyRatioJson:
        """Return everything as plain data."""
        return EfficiencyRatioJson(
            ratio=self.ratio,
            low=self.low,
            high=self.high,
            loss=self.loss,
            of=self.of,
            method=self.method,
            level=self.level,
            a=self.a,
            b=self.b,
            unreached_runs=self.unreached_runs,
            least=self.least,
            most=self.most,
            n_a=len(self.a),
            n_b=len(self.b),
            unreached=list(self.unreached),
            brackets_a=[[cost.after, cost.by] for cost in self.a],
            brackets_b=[[cost.after, cost.by] for cost in self.b],
        )


class _SeededRun(NamedTuple):
    """An open run, with the name by which the caller knows it."""

    name: str
    seed: int
    tape: xr.DataTree


def efficiency_ratio(
    runs_a: RunLike | Sequence[RunLike],
    runs_b: RunLike | Sequence[RunLike],
    loss: float,
    of: str = "tokens_processed",
    level: float = 0.95,
) -> EfficiencyRatio:
    """Compare the costs at which runs A and runs B reached a validation loss, over seeds.

    The result is the ratio of the geometric means, with a t-interval on the logarithms. Runs are paired if both groups
    have the same seeds, once each, and otherwise the interval is Welch's. There is no interval if a group has only one
    run. Runs share their evaluations for as long as their weights are the same.

    Parameters
    ----------
    runs_a, runs_b : run or sequence of runs
        Run folders or open tapes that differ in their seeds.
    loss : float
        Validation loss to reach [nats].
    of : str
        The cost: ``tokens_processed``, ``tokens_merged``, ``time_s`` [s], ``merges``, ``rounds``, ``bytes_sent`` or
        ``bytes_total``.
    level : float
        Coverage of the interval, between 0 and 1.

    Returns
    -------
    EfficiencyRatio
        ``ratio`` is the cost of A divided by that of B, so below 1 A is cheaper. Its interval is from ``low`` to
        ``high``. ``a`` and ``b`` have the cost of each run, and ``unreached_runs`` names those that never reached the
        loss.

    Raises
    ------
    ConfigError
        One of the groups is empty, or ``of`` or ``level`` is invalid.

    Notes
    -----
    If any run never reaches the loss, the ratio is NaN. In the result, ``a`` and ``b`` are numbers as from
    ``tokens_to``, and ``least`` and ``most`` are the ratios that the brackets allow.

    The ratio is read from the curves as in `workbench.verdict`, and its interval includes the error of that. If a
    bracket spans more than 40 % of its cost, the ratio is NaN, and a warning says what to set.

    Examples
    --------
    >>> wb.efficiency_ratio(["runs/a-0", "runs/a-1"], ["runs/b-0", "runs/b-1"], loss=2.0)   # doctest: +SKIP
    """
    check_axis(of)
    if not 0 < level < 1:
        raise ConfigError(f"level = {level}; allowed: between 0 and 1, for example 0.95")
    group_a = _open_group(runs_a)
    group_b = _open_group(runs_b)
    if not group_a or not group_b:
        raise ConfigError(f"{len(group_a)} runs against {len(group_b)}; each group needs at least one run")

    paired = in_pairs([run.seed for run in group_a], [run.seed for run in group_b])
    if paired:
        group_a.sort(key=lambda run: run.seed)
        group_b.sort(key=lambda run: run.seed)

    # Both groups are read together, because runs also share evaluations across them.
    runs = group_a + group_b
    in_a = slice(0, len(group_a))
    in_b = slice(len(group_a), None)
    efficiencies = read_shared_curves([run.tape for run in runs])
    curves = [TokenCurve.of(columns, of) for columns in efficiencies]
    costs = tuple(first_reach(curve.loss, curve.tokens, loss) for curve in curves)
    unreached_runs = tuple(run.name for run, cost in zip(runs, costs, strict=True) if math.isnan(cost))

    if unreached_runs or min(costs) <= 0:  # a run that began below the loss has a cost without a logarithm
        estimate = UNKNOWN
        least = most = math.nan
    else:
        estimate = _estimate_ratio(curves[in_a], curves[in_b], loss, paired=paired, level=level)
        least, most = _bound_ratio(costs[in_a], costs[in_b])

    return EfficiencyRatio(
        ratio=estimate.middle,
        low=estimate.low,
        high=estimate.high,
        loss=loss,
        of=of,
        method=estimate.method,
        level=level,
        a=costs[in_a],
        b=costs[in_b],
        unreached_runs=unreached_runs,
        least=least,
        most=most,
    )


def _open_group(runs: RunLike | Sequence[RunLike]) -> list[_SeededRun]:
    """Open one run or several, each given as a folder or a tape."""
    if isinstance(runs, str | PathLike | xr.DataTree):
        return [_open_run(runs)]
    return [_open_run(run) for run in runs]


def _open_run(run: RunLike) -> _SeededRun:
    """Open a run and read its seed. A tape keeps its name, and a folder is named by its path."""
    name = str(run.name) if isinstance(run, xr.DataTree) else fspath(run)
    tape = opened(run)
    return _SeededRun(name=name, seed=config_of(tape).seed, tape=tape)


def _estimate_ratio(
    curves_a: Sequence[TokenCurve], curves_b: Sequence[TokenCurve], loss: float, *, paired: bool, level: float
) -> ConfidenceInterval:
    """Return the ratio of A's cost of reaching a loss [nat] to B's, with an interval of coverage ``level``.

    The costs a and b are read as if the runs had been evaluated at the same places. Then::

        log ratio = mean(log a) - mean(log b) ± (t * standard error over seeds + error of reading the curves)

    This assumes independent seeds, and costs whose logarithms are about normal. If the evaluations lie too far apart
    to read a cost, a warning is logged and all numbers are NaN.

    curves_a, curves_b: one for each seed
    paired: both groups have the same seeds in the same order, so t is that of the differences and not Welch's
    """
    runs_by_seed_a = [[curve] for curve in curves_a]
    runs_by_seed_b = [[curve] for curve in curves_b]
    costs = read_costs([runs_by_seed_a, runs_by_seed_b], [loss], paired=paired)
    if costs.is_coarse.item() or not costs.is_reached_after(0).item():
        advice = f"set a lower eval_every, or run workbench evaluate RUN --reach {loss:g}"
        logger.warning("no ratio, since the evaluations around this loss lie too far apart; %s", advice)
        return UNKNOWN
    return costs.ratio(level)


def _bound_ratio(costs_a: Sequence[Reach], costs_b: Sequence[Reach]) -> tuple[float, float]:
    """Return the least and the greatest ratio of the geometric means, A over B, that the evaluations allow.

    Each cost lies somewhere between two evaluations. The bounds assume no shape of the curve there, and do not include
    the noise of seeds.
    """
    least = _compute_least_ratio(costs_a, costs_b)
    least_inverse = _compute_least_ratio(costs_b, costs_a)
    if least_inverse == 0:
        return least, math.inf
    return least, 1 / least_inverse


def _compute_least_ratio(numerators: Sequence[Reach], denominators: Sequence[Reach]) -> float:
    """Return the smallest possible ratio of the geometric means of costs that each lie between ``after`` and ``by``.

    That is exp(mean(log numerator.after) - mean(log denominator.by)), or 0 if a numerator may be 0.
    """
    if min(cost.after for cost in numerators) <= 0:
        return 0.0
    log_numerator = sum(math.log(cost.after) for cost in numerators) / len(numerators)
    log_denominator = sum(math.log(cost.by) for cost in denominators) / len(denominators)
    return math.exp(log_numerator - log_denominator)
