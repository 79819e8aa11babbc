"""The check that keeps a corrupt opt_state out of checkpoints, and from spreading to a learner that joins.

A learner whose opt_state fails it loses that state and its recent steps. So it must refuse only what no healthy
optimiser holds, and what it misses still shows in the loss of a later step.
"""

from collections.abc import Callable
from typing import Any

import jax
import numpy as np
import optax

from workbench.algorithms.sound_values import is_sound, list_unsound_values
from workbench.training.optim.run_schedules import is_of_optax

type KeyPath = tuple[Any, ...]

SECOND_MOMENTS = {
    "DAdaptAdamWState": ("exp_avg_sq",),
    "FactoredState": ("v_row", "v_col", "v"),
    "MadgradState": ("grad_sum_sq",),
    "MomoAdamState": ("exp_avg_sq",),
    "ProdigyState": ("exp_avg_sq",),
    "ScaleByAdaDeltaState": ("e_g", "e_x"),
    "ScaleByAdamState": ("nu",),
    "ScaleByAdanState": ("n",),
    "ScaleByAdemamixState": ("nu",),
    "ScaleByAmsgradState": ("nu", "nu_max"),
    "ScaleByBeliefState": ("nu",),
    "ScaleByNovogradState": ("nu",),
    "ScaleByRStdDevState": ("nu",),
    "ScaleByRStdDevWithCountState": ("nu",),
    "ScaleByRmsState": ("nu",),
    "ScaleByRmsWithCountState": ("nu",),
    "ScaleByRssState": ("sum_of_squares",),
    "ScaleBySM3State": ("mu",),
    "ScaleBySimplifiedAdEMAMixState": ("n",),
}
"""The fields that hold sums or means of squares, and so are never negative, by the name of a state of optax."""


class OptStateCheck:
    """The check of one optimiser on one model. Any thread may call it.

    Parameters
    ----------
    init
        Unjitted function from params to the first opt_state.
    param_shapes
        Tree of `jax.ShapeDtypeStruct`.
    """

    def __init__(self, init: Callable[[Any], Any], param_shapes: Any) -> None:
        self._init = init
        self._param_shapes = param_shapes
        self._placeholders_by_path: dict[KeyPath, np.ndarray] = {}

    def accepts(self, opt_state: Any) -> bool:
        """Return whether an opt_state of numpy arrays is healthy.

        It is if `SECOND_MOMENTS` are not negative, and each value is sound or is one with which its leaf begins, such
        as the infinite best loss of `optax.contrib.reduce_on_plateau`.
        """
        for path, leaf in jax.tree.leaves_with_path(opt_state):
            if not is_sound(leaf) and not self._has_only_placeholders(path, leaf):
                return False
        return not any(map(_has_negative_value, _list_second_moments(opt_state)))

    def _has_only_placeholders(self, path: KeyPath, leaf: np.ndarray) -> bool:
        """Return whether all values of a leaf that are not sound also occur in that leaf of a fresh opt_state."""
        if path not in self._placeholders_by_path:
            self._placeholders_by_path[path] = list_unsound_values(self._compute_fresh_leaf(path))
        placeholders = self._placeholders_by_path[path]
        known_and_new = np.union1d(placeholders, list_unsound_values(leaf))  # unlike `isin`, it equates NaNs
        return len(known_and_new) == len(placeholders)

    def _compute_fresh_leaf(self, path: KeyPath) -> np.ndarray:
        """Return one leaf of a fresh opt_state, or 0 if only an update adds it."""

        def fresh_leaf() -> Any:
            params = optax.tree.ones_like(self._param_shapes)
            leaves_by_path = dict(jax.tree.leaves_with_path(self._init(params)))
            return leaves_by_path.get(path, 0.0)

        # The compiler drops the other leaves, for which a device may have no room.
        return np.asarray(jax.jit(fresh_leaf)())


def accepts_as_released(opt_state: Any) -> bool:
    """Return the verdict of earlier revisions, which took every field called ``nu`` for a second moment."""
    for path, leaf in jax.tree.leaves_with_path(opt_state):
        if not is_sound(leaf):
            return False
        if jax.tree_util.GetAttrKey("nu") in path and _has_negative_value(leaf):
            return False
    return True


def _has_negative_value(leaf: np.ndarray) -> bool:
    return bool(leaf.min(initial=0) < 0)


def _list_second_moments(opt_state: Any) -> list[np.ndarray]:
    """Return the leaves of an opt_state that lie in one of `SECOND_MOMENTS`."""

    def has_second_moments(node: Any) -> bool:
        return is_of_optax(node) and type(node).__name__ in SECOND_MOMENTS

    moments = []
    for state in filter(has_second_moments, jax.tree.leaves(opt_state, is_leaf=has_second_moments)):
        for field in SECOND_MOMENTS[type(state).__name__]:
            moments += jax.tree.leaves(getattr(state, field))
    return moments
