"""The tokens that the changed arm of an effect saves in reaching a loss."""

import numpy as np
import xarray as xr

from workbench.analysis.compare.gaps import Contender, measure_gap
from workbench.analysis.compare.settings import WITHIN
from workbench.analysis.reach_costs import TokenCurve
from workbench.effects.store import CHANGED, UNCHANGED
from workbench.reporting.finding import SavingCurve


def estimate_tokens_saved(row: xr.Dataset, level: float) -> SavingCurve | None:
    """Return, for several target losses, the unchanged arm's tokens to first reach each minus the changed arm's.

    Tokens count from the fork, and `measure_gap` averages over the pairs. The result is None if the curves give no
    targets, or if faults cost one arm tokens: the outage of a learner would read as a saving.

    Parameters
    ----------
    row : xarray.Dataset
        The effect of one change, over its trained pairs.
    level : float
        Coverage of each interval.
    """
    if _loses_tokens_to_faults(row):
        return None
    changed_name = row["change"].item()
    if row["happened"]:
        changed_name = f"without {changed_name}"
    changed = _build_contender(row, CHANGED, changed_name)
    unchanged = _build_contender(row, UNCHANGED, "the run as it was")
    return measure_gap(changed, unchanged, paired=True, level=level).tokens_saved


def _loses_tokens_to_faults(row: xr.Dataset) -> bool:
    """Return whether the arms differ only in faults, and one has fewer tokens by more than the share `WITHIN`."""
    if not row.coords.get("only_faults", False):
        return False
    tokens_by_arm = row["tokens_processed"].max("merge").mean("pair")
    return bool(tokens_by_arm.min() < (1 - WITHIN) * tokens_by_arm.max())


def _build_contender(row: xr.Dataset, arm: str, name: str) -> Contender:
    """Return one arm with its last loss and its curve of loss over tokens in each pair; ``name`` is for sentences."""
    losses = row["loss"].sel(arm=arm).values  # (pair, merge)
    tokens = row["tokens_processed"].sel(arm=arm).values
    last_losses = {}
    curves = {}
    for pair in range(len(losses)):
        is_reached = np.isfinite(losses[pair]) & np.isfinite(tokens[pair])  # a budget may have ended the arm early
        if is_reached.any():
            curve = TokenCurve(loss=losses[pair, is_reached], tokens=tokens[pair, is_reached])
            last_losses[pair] = curve.loss[-1]
            curves[pair] = [curve]
    return Contender(label=arm, name=name, values=last_losses, curves=curves)
