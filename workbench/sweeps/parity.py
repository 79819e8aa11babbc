"""Parity: two sides are equally good if the whole interval of their difference lies within a margin."""

from __future__ import annotations

from statistics import fmean
from typing import Any

from workbench.analysis.compare.gaps import Gap
from workbench.errors import ConfigError
from workbench.utils.formatting import two_digits

MARGIN = "margin"
"""Attribute of a sweep's Dataset: the margin of parity that was fixed before it trained."""


def checked_margin(margin: Any) -> float:
    """Return a margin of parity; 0 for None."""
    if margin is not None and (isinstance(margin, bool) or not isinstance(margin, int | float) or not 0 <= margin < 1):
        raise ConfigError(f"margin = {margin!r:.60} is not possible; allowed: a share below 1, as in 0.01", key=MARGIN)
    return float(margin or 0)


def parity_of(gap: Gap, margin: float) -> bool | None:
    """Return whether a gap lies within ``margin`` of the second side's mean; None if the seeds do not decide."""
    if not margin or (shares := _shares(gap)) is None:
        return None
    smallest, largest = shares
    if largest <= margin:
        return True
    return False if smallest > margin else None


def parity_sentence(gap: Gap, margin: float) -> str:
    """Return what a gap shows about parity."""
    names, within = f"{gap.first.name} and {gap.second.name}", f"{100 * margin:g} %"
    if (shares := _shares(gap)) is None:
        return f"Parity of {names} cannot be judged: that needs two seeds, and no failed run."
    smallest, largest = (f"{two_digits(100 * share)} %" for share in shares)
    return {
        True: f"Parity of {names} holds: they differ by at most {largest}, within the margin of {within}.",
        False: f"Parity of {names} is ruled out: they differ by at least {smallest}, beyond the margin of {within}.",
        None: f"Parity of {names} is undecided: they may differ by up to {largest}, and the margin is {within}.",
    }[parity_of(gap, margin)]


def _shares(gap: Gap) -> tuple[float, float] | None:
    """Return the smallest and the largest size of the difference that its interval allows, over the second's mean."""
    if gap.seeds < 2 or gap.first.failed or gap.second.failed:
        return None
    paired = [value for seed, value in gap.second.values.items() if seed in gap.first.values]
    reference = abs(fmean(paired or gap.second.values.values()))
    low, high = gap.difference.low, gap.difference.high
    return (max(low, -high, 0.0) / reference, max(high, -low) / reference) if reference else None
