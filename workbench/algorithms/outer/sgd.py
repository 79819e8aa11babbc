"""Plain gradient step on the outer gradient."""

import numpy as np

from workbench.algorithms.interfaces import OuterOptimizer, OuterStep
from workbench.algorithms.jit import kernel


@kernel
def _take_step(theta, direction, factor, learning_rate, theta_out):  # type: ignore[no-untyped-def]
    """Write the params (n,) after an SGD step with the outer gradient ``factor * direction``."""
    for j in range(len(theta)):
        theta_out[j] = theta[j] - learning_rate * (factor * direction[j])


def apply(step: OuterStep) -> None:
    """Write Theta - eta Delta to ``step.theta_out`` (n,), for the outer gradient Delta and the learning rate eta.

    There is no momentum. With eta = 1 this is local SGD, or FedAvg (arXiv 1602.05629).
    """
    factor = np.float32(step.gradient.factor)
    learning_rate = np.float32(step.rate)
    _take_step(step.theta, step.gradient.direction, factor, learning_rate, step.theta_out)


SGD = OuterOptimizer(apply, vectors=0)
