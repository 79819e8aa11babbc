"""Momentum look-ahead: learners start from where the momentum will move the parameters next."""

from __future__ import annotations

import numpy as np

from workbench.algorithms.interfaces import OuterOptimizer, OuterStep
from workbench.algorithms.jit import kernel


@kernel
def _step(theta, direction, factor, momentum, rate, decay, theta_out, momentum_out):  # type: ignore[no-untyped-def]
    unity = np.float32(1)
    of_gradient = unity + unity - decay
    of_momentum = (decay + decay - unity) * (unity - decay)
    for j in range(len(theta)):
        d = factor * direction[j]
        b = decay * momentum[j] + d
        momentum_out[j] = b
        theta_out[j] = theta[j] - rate * (of_gradient * d + of_momentum * b)


def apply(step: OuterStep) -> None:
    """Make the outer step of HeLoCo (arXiv 2606.00271) on the look-ahead point.

    The paper has m = mu m + (1 - mu) Delta and x = x - eta (Delta + mu m), and sends x - eta mu m to the learners.
    Theta is that point, so Theta = Theta - eta ((2 - mu) Delta + (2 mu - 1) m). The state is b = m / (1 - mu), as in
    `nesterov`.
    """
    factor = np.float32(step.gradient.factor)
    decay = np.float32(step.momentum)
    rate = np.float32(step.rate)
    _step(step.theta, step.gradient.direction, factor, step.state[0], rate, decay, step.theta_out, step.state_out[0])


MOMENTUM_LOOKAHEAD = OuterOptimizer(apply, vectors=1)
