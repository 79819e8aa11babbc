"""Norms, cosines and agreement of the outer gradients in a merge. They are measurements, and no part of the step."""

import math
from typing import NamedTuple

import numpy as np

from workbench.algorithms.interfaces import GeometrySums

_CANCELLATION_RATIO_MIN = 1e-12
"""Size of a difference of float64 sums, relative to its terms, up to which it counts as zero."""


class _TensorResultant(NamedTuple):
    length: float  # the mean resultant length R of the contributions' directions, from 0 to 1
    weight: float  # the square of their mean norm


class FragmentGeometry:
    """Totals of the `GeometrySums` of a fragment's pieces, for contributions with these ``shares`` (learner,)."""

    def __init__(self, shares: np.ndarray) -> None:
        self.squared_norms = np.zeros(len(shares))
        self.dots_with_mean = np.zeros(len(shares))
        self.squared_norm_of_mean = 0.0
        self.squared_norm_of_delta = 0.0
        self._shares = shares
        self._resultants: list[_TensorResultant] = []

    def add_piece(self, piece: GeometrySums) -> None:
        """Add the sums of the next piece. The order of the calls decides the last bits."""
        self.squared_norms += piece.squares
        self.dots_with_mean += piece.dots
        self.squared_norm_of_mean += piece.average
        self.squared_norm_of_delta += piece.merged
        if math.isnan(piece.resultant):  # its rule does not average directions
            return

        weighted_norms = self._shares * np.sqrt(piece.squares)
        mean_norm = math.fsum(weighted_norms.tolist())
        weight = mean_norm * mean_norm
        if weight > 0:
            self._resultants.append(_TensorResultant(length=piece.resultant, weight=weight))

    def mean_resultant(self) -> float | None:
        """Return how well the contributions' directions agree, from 0 to 1; None if no tensor has measured that.

        It is the harmonic mean of the tensors' resultant lengths, weighted by their squared norms. So a tensor whose
        directions cancel has as much weight as its part of the merged outer gradient. The inverse is that gradient's
        length relative to the mean of equally long contributions.
        """
        tensors = self._resultants
        if not tensors:
            return None
        if any(tensor.length == 0 for tensor in tensors):
            return 0.0

        total_weight = math.fsum(tensor.weight for tensor in tensors)
        weighted_reciprocals = math.fsum(tensor.weight / tensor.length for tensor in tensors)
        return total_weight / weighted_reciprocals


def cosines(
    weights: list[float], squared_norms: list[float], dots_with_mean: list[float], squared_norm_of_mean: float
) -> tuple[float, ...]:
    """Return the cosine between each outer gradient v_m and the weighted sum of the others.

    With the mean s = sum w v / sum w and the share a = w_m / sum w, the others sum to r = s - a v_m. So::

        <v_m, r> = <v_m, s> - a ||v_m||^2
        ||r||^2 = ||s||^2 - 2 a <v_m, s> + a^2 ||v_m||^2

    The cosine is 0 if there is no other learner, or if v_m or r is zero.

    Parameters
    ----------
    weights, squared_norms, dots_with_mean : list of float
        w_m, ||v_m||^2 and <v_m, s>, by learner.
    squared_norm_of_mean : float
        ||s||^2.
    """
    total_weight = math.fsum(weights)
    is_alone = len(weights) < 2

    learner_cosines = []
    for weight, squared_norm, dot_with_mean in zip(weights, squared_norms, dots_with_mean, strict=True):
        if is_alone or squared_norm <= 0:
            learner_cosines.append(0.0)
            continue

        share = weight / total_weight
        learner_square = share * share * squared_norm
        others_square = squared_norm_of_mean - 2 * share * dot_with_mean + learner_square
        if others_square <= _CANCELLATION_RATIO_MIN * max(learner_square, squared_norm_of_mean):
            learner_cosines.append(0.0)
            continue

        dot_with_others = dot_with_mean - share * squared_norm
        cosine = dot_with_others / math.sqrt(squared_norm) / math.sqrt(others_square)
        if math.isfinite(cosine):
            learner_cosines.append(max(-1.0, min(1.0, cosine)))
        else:
            learner_cosines.append(math.nan)
    return tuple(learner_cosines)
