"""Plain gradient step on the outer gradient."""

from __future__ import annotations

import numpy as np

from workbench.algorithms.interfaces import OuterOptimizer, OuterStep
from workbench.algorithms.jit import kernel


@kernel
def _step(theta, direction, factor, rate, theta_out):  # type: ignore[no-untyped-def]
    for j in range(len(theta)):
        theta_out[j] = theta[j] - rate * (factor * direction[j])


def apply(step: OuterStep) -> None:
    """Compute Theta = Theta - eta Delta, without the momentum; eta = 1 is local SGD or FedAvg (arXiv 1602.05629)."""
    _step(step.theta, step.gradient.direction, np.float32(step.gradient.factor), np.float32(step.rate), step.theta_out)


SGD = OuterOptimizer(apply, vectors=0)
