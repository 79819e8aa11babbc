"""Direct average of the contributions."""

from typing import Any

import numpy as np

from workbench.algorithms.interfaces import Aggregator, AggregatorInputs, GeometrySums, OuterGradient
from workbench.algorithms.kernels import average_geometry


def apply(inputs: AggregatorInputs) -> tuple[OuterGradient, GeometrySums]:
    """Write the weighted mean of the outer gradients v to ``inputs.out``: Delta = sum w v / sum w.

    This is the merge of DiLoCo (arXiv 2311.08105) and FedAvg (arXiv 1602.05629). The divisor is the sum of the
    contributors' weights, not the number of learners, as in Decoupled DiLoCo (arXiv 2604.21428, Appendix D.2).
    """
    # v = anchor - value on the elements [low, high). Both are given as addresses, and the shares are w / sum w.
    anchors, values, shares, low, high, out, _row = inputs
    squared_norms, dots_with_mean, squared_norm_of_mean = average_geometry(anchors, values, shares, low, high, out)
    geometry = GeometrySums(
        squares=squared_norms,
        dots=dots_with_mean,
        average=squared_norm_of_mean,
        merged=squared_norm_of_mean,
    )
    return OuterGradient(out, factor=1.0), geometry


MEAN = Aggregator(apply, elementwise=True)


def mean(v: np.ndarray, w: np.ndarray, state: Any) -> np.ndarray:
    """Return the weighted mean sum w v / sum w, float32 (n,).

    Parameters
    ----------
    v : ndarray, float32 (learner, n)
        The learners' outer gradients.
    w : ndarray (learner,)
        Their weights.
    state
        Unused.
    """
    return MEAN.on_arrays(v, w)
