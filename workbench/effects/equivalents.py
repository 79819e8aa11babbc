"""The equivalent of a difference in loss: how much shorter a run would have to be planned to lose as much.

A run's own curve cannot tell, since its end is as flat or as steep as the learning rate schedule makes it.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from statistics import fmean
from typing import Any, NamedTuple

import numpy as np
import xarray as xr

from workbench.analysis.tables import variable
from workbench.effects.store import CHANGED, FINISHED, UNCHANGED, Pair

CALIBRATION_PAIRS = 2
"""The fewest pairs that can show whether they agree."""
SLOPE_RATIO_MAX = 2.0
"""Largest ratio between the slopes of these pairs; each is then within a factor of 1.5 of their mean."""
LENGTH_RATIO_MAX = 2.0
"""The slope is trusted for the losses of runs that are up to this factor shorter or longer."""


class Calibration(NamedTuple):
    """The final ``loss``, ``tokens`` and ``time_s`` of a run without faults and live changes.

    ``slope`` is the fall of its final loss for each unit of log(planned tokens).
    """

    loss: float = math.nan
    tokens: float = math.nan
    time_s: float = math.nan
    slope: float = math.nan

    @classmethod
    def of(cls, pairs: Mapping[int, Pair]) -> Calibration:
        """Return the means over pairs whose changed arm was planned shorter; NaN if some are missing or disagree."""
        samples = [_sample(pairs[number]) for number in sorted(pairs)]
        slopes = np.array([sample.slope for sample in samples])
        if len(samples) < CALIBRATION_PAIRS or not 0 < slopes.max() <= SLOPE_RATIO_MAX * slopes.min():
            return cls()
        return cls(*map(fmean, zip(*samples, strict=True)))

    def share(self, changed: float, unchanged: float) -> float:
        """Return the share of the run that lies between two final losses, with the sign of changed - unchanged.

        It is 1 - exp(-|difference| / slope), and NaN for losses that are too far from the calibrated ones.
        """
        difference = changed - unchanged
        distances = np.abs([difference, changed - self.loss, unchanged - self.loss])
        if not (distances <= self.slope * math.log(LENGTH_RATIO_MAX)).all():
            return math.nan
        return math.copysign(-math.expm1(-abs(difference) / self.slope), difference)


def with_equivalents(effect: xr.Dataset, pairs: Mapping[int, Pair], calibration: Calibration) -> xr.Dataset:
    """Add the equivalent of the pairs' mean final difference to their Dataset."""
    share = math.nan
    if pairs and effect["to_the_end"]:
        changed = fmean(_final_loss(pair, CHANGED) for pair in pairs.values())
        unchanged = fmean(_final_loss(pair, UNCHANGED) for pair in pairs.values())
        share = calibration.share(changed, unchanged)

    def scalar(whole: float, meaning: str) -> Any:
        return variable((), np.array(share * whole), meaning)

    return effect.assign(
        equivalent_share=scalar(1.0, "a run planned shorter by this share loses the mean difference; with its sign"),
        equivalent_tokens=scalar(calibration.tokens, "that share of the run without faults [tokens]"),
        equivalent_seconds=scalar(calibration.time_s, "that share of the run without faults [s]"),
    )


def _sample(pair: Pair) -> Calibration:
    loss = _final_loss(pair, UNCHANGED)
    rise = _final_loss(pair, CHANGED) - loss
    if not math.isfinite(rise):
        return Calibration()
    whole = pair[UNCHANGED].points[-1]
    shorter = pair[CHANGED].points[-1]
    if not 0 < shorter.tokens < whole.tokens:
        return Calibration()
    return Calibration(loss, whole.tokens, whole.time_s, rise / math.log(whole.tokens / shorter.tokens))


def _final_loss(pair: Pair, arm: str) -> float:
    loss = pair[arm].points[-1].loss if pair[arm].outcome == FINISHED else None
    return math.nan if loss is None else loss
