"""Nesterov momentum on the outer gradient."""

from __future__ import annotations

import numpy as np

from workbench.algorithms.interfaces import OuterOptimizer, OuterStep
from workbench.algorithms.jit import kernel


@kernel
def _step(theta, direction, factor, momentum, rate, decay, theta_out, momentum_out):  # type: ignore[no-untyped-def]
    for j in range(len(theta)):
        d = factor * direction[j]
        b = decay * momentum[j] + d
        momentum_out[j] = b
        theta_out[j] = theta[j] - rate * (d + decay * b)


def apply(step: OuterStep) -> None:
    """Compute b = mu b + Delta; Theta = Theta - eta (Delta + mu b).

    This is the form of optax.sgd, as in DiLoCo (arXiv 2311.08105).
    """
    factor = np.float32(step.gradient.factor)
    decay = np.float32(step.momentum)
    rate = np.float32(step.rate)
    _step(step.theta, step.gradient.direction, factor, step.state[0], rate, decay, step.theta_out, step.state_out[0])


NESTEROV = OuterOptimizer(apply, vectors=1)
