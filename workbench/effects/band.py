"""The band that a timeline draws: the cost of a change at each compared merge, with its interval."""

import math
from collections.abc import Mapping

import numpy as np

from workbench.analysis.statistics import mean_interval
from workbench.effects.costs import get_cost_sign
from workbench.effects.design import Design
from workbench.effects.differences import compute_differences
from workbench.effects.findings import CostBand
from workbench.effects.store import Pair
from workbench.utils.array_type import Array


def estimate_band(
    design: Design, finished: Mapping[int, Pair], in_training: Mapping[int, Pair], level: float
) -> CostBand:
    """Return at each merge the mean cost over pairs and its t-interval, beginning with 0 at the fork.

    The interval is ``mean ± t(n - 1) * sd / sqrt(n)``, for n independent pairs whose costs are about normal.
    Each interval holds for its own merge, and not for the whole curve at once.

    Parameters
    ----------
    design : Design
    finished : mapping of int to Pair
        These pairs always count. Where one of them has diverged or ended, the band has no value.
    in_training : mapping of int to Pair
        These count as far as both of their arms have got. One that is also ``finished`` counts only as that.
    level : float
        Coverage of each interval.
    """
    differences = compute_differences(design, {**in_training, **finished}, unit="")["loss_difference"]
    costs = get_cost_sign(design.happened) * differences.values  # (pair, merge)
    is_finished = np.isin(differences["pair"].values, list(finished))

    intervals = [(0.0, 0.0, 0.0)]
    for costs_at_merge in costs.T:
        counted_costs = costs_at_merge[is_finished | np.isfinite(costs_at_merge)]
        if np.isfinite(counted_costs).all():
            intervals.append(mean_interval(counted_costs.tolist(), level))
        else:
            intervals.append((math.nan, math.nan, math.nan))

    means, lows, highs = zip(*intervals, strict=True)
    return CostBand(
        t=_find_recorded_times_s(design, differences["merge"].values),
        mean=[_round_for_json(mean) for mean in means],
        low=[_round_for_json(low) for low in lows],
        high=[_round_for_json(high) for high in highs],
    )


def _find_recorded_times_s(design: Design, merges: Array) -> list[float]:
    """Return when the run was at the fork and at some merges [s from the start of training]; the times never fall."""
    recorded_merges = sorted(design.times_s)
    recorded_times_s = [design.times_s[merge] for merge in recorded_merges]
    times_s = np.interp([design.fork_merge, *merges], recorded_merges, recorded_times_s)
    return np.maximum.accumulate(times_s).round(6).tolist()


def _round_for_json(value: float) -> float | None:
    """Return five significant digits; None for a value that is not finite."""
    if not math.isfinite(value):
        return None
    return float(f"{value:.5g}")
