"""Nesterov momentum on the outer gradient."""

import numpy as np

from workbench.algorithms.interfaces import OuterOptimizer, OuterStep
from workbench.algorithms.jit import kernel


@kernel
def _take_step(theta, direction, factor, momentum, learning_rate, decay, theta_out, momentum_out):  # type: ignore[no-untyped-def]
    """Write params and momentum (n,) after a Nesterov step with the outer gradient ``factor * direction``."""
    for j in range(len(theta)):
        delta = factor * direction[j]
        new_momentum = decay * momentum[j] + delta
        momentum_out[j] = new_momentum
        theta_out[j] = theta[j] - learning_rate * (delta + decay * new_momentum)


def apply(step: OuterStep) -> None:
    """Make a step of SGD with Nesterov momentum, into ``step.theta_out`` (n,) and ``step.state_out`` (1, n).

    With the outer gradient Delta, the learning rate eta, and the momentum b with its decay mu::

        b = mu b + Delta
        Theta = Theta - eta (Delta + mu b)

    This is the form of optax.sgd, and the outer optimiser of DiLoCo (arXiv 2311.08105) and of Decoupled DiLoCo (arXiv
    2604.21428, Section 3.2, Algorithm 2).
    """
    direction = step.gradient.direction
    factor = np.float32(step.gradient.factor)
    learning_rate = np.float32(step.rate)
    decay = np.float32(step.momentum)
    momentum = step.state[0]
    momentum_out = step.state_out[0]
    _take_step(step.theta, direction, factor, momentum, learning_rate, decay, step.theta_out, momentum_out)


NESTEROV = OuterOptimizer(apply, vectors=1)
