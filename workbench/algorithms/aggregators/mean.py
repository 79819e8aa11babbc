"""Direct average of the contributions."""

from __future__ import annotations

from typing import Any

import numpy as np

from workbench.algorithms.interfaces import Aggregator, AggregatorInputs, GeometrySums, OuterGradient
from workbench.algorithms.kernels import average_geometry


def apply(inputs: AggregatorInputs) -> tuple[OuterGradient, GeometrySums]:
    """Delta = sum w v / sum w (DiLoCo, arXiv 2311.08105; FedAvg, arXiv 1602.05629).

    The divisor is the sum of the contributors' weights, not the number of learners.
    """
    squares, dots, average = average_geometry(*inputs[:6])
    return OuterGradient(inputs.out, 1.0), GeometrySums(squares, dots, average, average)


MEAN = Aggregator(apply, elementwise=True)


def mean(v: np.ndarray, w: np.ndarray, state: Any) -> np.ndarray:
    """Return the direct average of v (learner, n) with weights w (learner,)."""
    return MEAN.on_arrays(v, w)
