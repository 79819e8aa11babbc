"""The equivalent of a difference in loss: how much shorter a run would have to be planned to lose as much.

A run's own curve cannot tell, since its end is as flat or as steep as the learning rate schedule makes it.

The model is that the final loss of a run which is planned for n tokens falls linearly in log n::

    loss(n) = loss(N) + slope log(N / n)

N is the run's own length. The slope is measured between N and one shorter length, and assumed to hold within a factor
of `LENGTH_RATIO_MAX`. A difference d in loss then equals the share 1 - n / N = 1 - exp(-d / slope) of the run.
"""

import math
from collections.abc import Mapping
from statistics import fmean
from typing import NamedTuple

import numpy as np
import xarray as xr

from workbench.analysis.tables import variable
from workbench.effects.store import CHANGED, FINISHED, UNCHANGED, ArmCurve, Pair

CALIBRATION_PAIRS = 2
"""The fewest pairs that can show whether they agree."""
SLOPE_RATIO_MAX = 2.0
"""Largest ratio between the slopes of these pairs; each is then within a factor of 1.5 of their mean."""
LENGTH_RATIO_MAX = 2.0
"""The slope is trusted for the losses of runs that are up to this factor shorter or longer."""


class Calibration(NamedTuple):
    """The final ``loss``, ``tokens`` and ``time_s`` of a run without faults and live changes.

    ``slope`` is the fall of its final loss for each unit of log(planned tokens). All are NaN without a
    calibration, and so is every equivalent.
    """

    loss: float = math.nan
    tokens: float = math.nan
    time_s: float = math.nan
    slope: float = math.nan

    @classmethod
    def from_pairs(cls, pairs: Mapping[int, Pair]) -> Calibration:
        """Return the means over pairs whose changed arm was planned shorter.

        They are NaN unless there are `CALIBRATION_PAIRS`, and all have positive slopes within `SLOPE_RATIO_MAX`.
        """
        if len(pairs) < CALIBRATION_PAIRS:
            return cls()
        samples = []
        for number in sorted(pairs):
            sample = _calibrate_on_pair(pairs[number])
            if sample is None:
                return cls()
            samples.append(sample)

        slopes = [sample.slope for sample in samples]
        if min(slopes) <= 0 or max(slopes) > SLOPE_RATIO_MAX * min(slopes):
            return cls()
        return cls(
            loss=fmean(sample.loss for sample in samples),
            tokens=fmean(sample.tokens for sample in samples),
            time_s=fmean(sample.time_s for sample in samples),
            slope=fmean(slopes),
        )

    def convert_to_share(self, changed_loss: float, unchanged_loss: float) -> float:
        """Return the share of the run that lies between two final losses, with the sign of changed - unchanged.

        It is 1 - exp(-|difference| / slope), and NaN if the losses are too far apart or from the calibrated one.
        """
        difference = changed_loss - unchanged_loss
        distances = (difference, changed_loss - self.loss, unchanged_loss - self.loss)
        distance_max = self.slope * math.log(LENGTH_RATIO_MAX)
        is_in_range = all(abs(distance) <= distance_max for distance in distances)  # false with any NaN
        if not is_in_range:
            return math.nan
        share = -math.expm1(-abs(difference) / self.slope)
        return math.copysign(share, difference)


def add_equivalents(effect: xr.Dataset, pairs: Mapping[int, Pair], calibration: Calibration) -> xr.Dataset:
    """Return the Dataset of some pairs with the equivalent of their mean final difference: as a share, tokens and time.

    These are NaN unless all arms have trained to the end of the run, where alone the ``calibration`` holds.
    """
    share = math.nan
    if pairs and effect["to_the_end"]:
        changed_loss = fmean(_get_final_loss(pair[CHANGED]) for pair in pairs.values())
        unchanged_loss = fmean(_get_final_loss(pair[UNCHANGED]) for pair in pairs.values())
        share = calibration.convert_to_share(changed_loss, unchanged_loss)

    tokens = share * calibration.tokens
    time_s = share * calibration.time_s
    share_meaning = "a run planned shorter by this share loses the mean difference; with its sign"
    return effect.assign(
        equivalent_share=variable((), np.array(share), share_meaning),
        equivalent_tokens=variable((), np.array(tokens), "that share of the run without faults [tokens]"),
        equivalent_seconds=variable((), np.array(time_s), "that share of the run without faults [s]"),
    )


def _calibrate_on_pair(pair: Pair) -> Calibration | None:
    """Return the calibration by one pair; None if an arm failed, or the changed one was not shorter."""
    whole_loss = _get_final_loss(pair[UNCHANGED])
    loss_rise = _get_final_loss(pair[CHANGED]) - whole_loss
    if not math.isfinite(loss_rise):
        return None

    whole = pair[UNCHANGED].points[-1]
    shorter = pair[CHANGED].points[-1]
    if not 0 < shorter.tokens < whole.tokens:
        return None
    slope = loss_rise / math.log(whole.tokens / shorter.tokens)
    return Calibration(loss=whole_loss, tokens=whole.tokens, time_s=whole.time_s, slope=slope)


def _get_final_loss(arm: ArmCurve) -> float:
    """Return an arm's last validation loss; NaN unless it finished."""
    if arm.outcome != FINISHED:
        return math.nan
    loss = arm.points[-1].loss
    if loss is None:
        return math.nan
    return loss
