"""Length of the outer step: measured in each arm, and compared between the arms."""

import math
from itertools import pairwise

import numpy as np
import xarray as xr

from workbench.algorithms.fragments import STATISTIC
from workbench.effects.store import CHANGED, UNCHANGED
from workbench.virtual.jax_backend import JaxBackend


class OuterStepMeter:
    """Measures how far the global params of a simulation have moved since it was last asked."""

    def __init__(self, backend: JaxBackend) -> None:
        self._backend = backend
        self._layouts = backend.fragmentation.layouts()
        self._previous = list(backend.current)  # no copy is needed, since a merge puts a new array in its place

    def measure_step(self) -> float:
        """Return the L2 norm of the change in the global params. Statistics are left out: they take no outer step."""
        current = list(self._backend.current)
        squared_norm = 0.0
        for layout, before, after in zip(self._layouts, self._previous, current, strict=True):
            if after is before:
                continue
            for kind, (begin, end) in zip(layout.kinds, pairwise(layout.offsets), strict=True):
                if kind != STATISTIC:
                    squared_norm += _compute_squared_distance(before[begin:end], after[begin:end])
        self._previous = current
        return math.sqrt(squared_norm)


def _compute_squared_distance(before: np.ndarray, after: np.ndarray) -> float:
    with np.errstate(over="ignore", invalid="ignore"):  # an arm may diverge
        return float(np.square(after - before).sum(dtype=np.float64))


def compare_outer_steps(effect: xr.Dataset) -> float | None:
    """Return the mean length of the outer step with the subject of an effect, over that without it.

    It is None without a pair, if an arm has no finite length, or if an earlier release has trained one.
    """
    if not effect.sizes["pair"]:
        return None
    lengths = effect["outer_step_norm"].mean("pair", skipna=False)
    with_subject = float(lengths.sel(arm=CHANGED))
    without_subject = float(lengths.sel(arm=UNCHANGED))
    if effect["happened"]:
        with_subject, without_subject = without_subject, with_subject

    if not (0 < with_subject < math.inf and 0 < without_subject < math.inf):
        return None
    return with_subject / without_subject
