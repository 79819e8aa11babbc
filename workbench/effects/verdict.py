"""The verdict on a change in loss, by the judge that also compares runs and the cells of sweeps."""

from functools import lru_cache

import numpy as np
import xarray as xr

from workbench.analysis.compare.gaps import Gap
from workbench.analysis.compare.judge import LAST_LOSS, Criterion, Judge
from workbench.analysis.compare.sides import Side, SideRun
from workbench.effects.codes import BETTER, NO_DIFFERENCE, UNDECIDED, WORSE
from workbench.effects.store import CHANGED, UNCHANGED
from workbench.utils.array_type import Array

HIGHER = "higher"
LOWER = "lower"


@lru_cache(maxsize=256)  # every text of a result asks for it
def judge_loss_differences(differences: tuple[float, ...], typical_loss: float, level: float) -> str:
    """Return whether the changed arm is ``worse`` or ``better``; else ``undecided`` or ``no_difference``.

    This is a paired t-test: the difference is clear if mean(d) ± t_{n-1} s_d / sqrt(n) excludes 0. It assumes that the
    n pairs are independent, that their differences d are about normal, and that n was chosen in advance. One pair, or
    pairs that are all alike, decide nothing.

    Parameters
    ----------
    differences : tuple of float, (pair,)
        Loss of the changed arm minus that of the unchanged one.
    typical_loss : float
        Size of the losses. Differences that are only rounding beside it are ``no_difference``.
    level : float
        Coverage of the interval.
    """
    # A selection may lack the arms' last losses, so the differences are added to a typical one.
    unchanged_losses = np.full(len(differences), typical_loss)
    changed_losses = unchanged_losses + np.array(differences)
    sides = [_build_side(CHANGED, changed_losses), _build_side(UNCHANGED, unchanged_losses)]
    gap = Judge(sides, Criterion(level=level)).rule(CHANGED, UNCHANGED).gap

    direction = find_direction(gap)
    if direction == HIGHER:
        return WORSE
    if direction == LOWER:
        return BETTER
    return direction


def find_direction(gap: Gap) -> str:
    """Return ``higher`` or ``lower`` if the interval of the changed arm minus the unchanged one excludes 0.

    Otherwise it is ``undecided``, or ``no_difference`` if the pairs show neither a mean nor a spread.
    """
    if gap.is_won(HIGHER):
        return HIGHER
    if gap.is_won(LOWER):
        return LOWER
    if gap.difference.middle != 0 or gap.difference.high > 0:
        return UNDECIDED
    return NO_DIFFERENCE


def _build_side(arm: str, losses: Array) -> Side:
    """Return an arm's losses (pair,) as the judge takes them, with each pair in the place of a seed."""
    runs = [SideRun(seed=pair, value=loss) for pair, loss in enumerate(losses)]
    return Side(label=arm, name=arm, table=xr.Dataset({LAST_LOSS: ("seed", losses)}), runs=runs)
