"""Momentum look-ahead: learners start from where the momentum will move the parameters next."""

import numpy as np

from workbench.algorithms.interfaces import OuterOptimizer, OuterStep
from workbench.algorithms.jit import kernel


@kernel
def _take_step(theta, direction, factor, momentum, learning_rate, decay, theta_out, momentum_out):  # type: ignore[no-untyped-def]
    """Write params and momentum (n,) after a look-ahead step with the outer gradient ``factor * direction``."""
    unity = np.float32(1)  # a plain 1 would promote the arithmetic to float64
    delta_weight = unity + unity - decay  # 2 - mu
    momentum_weight = (decay + decay - unity) * (unity - decay)  # (2 mu - 1) (1 - mu)

    for j in range(len(theta)):
        delta = factor * direction[j]
        new_momentum = decay * momentum[j] + delta
        momentum_out[j] = new_momentum
        theta_out[j] = theta[j] - learning_rate * (delta_weight * delta + momentum_weight * new_momentum)


def apply(step: OuterStep) -> None:
    """Make the outer step of HeLoCo (arXiv 2606.00271), into ``step.theta_out`` (n,) and ``step.state_out`` (1, n).

    With the outer gradient Delta, the learning rate eta, and the momentum m with its decay mu, HeLoCo computes::

        m = mu m + (1 - mu) Delta
        x = x - eta (Delta + mu m)

    It sends the look-ahead point x - eta mu m to the learners. Our Theta is that point, and our state is
    b = m / (1 - mu), as in `nesterov`. This gives::

        b = mu b + Delta
        Theta = Theta - eta ((2 - mu) Delta + (2 mu - 1) (1 - mu) b)
    """
    direction = step.gradient.direction
    factor = np.float32(step.gradient.factor)
    learning_rate = np.float32(step.rate)
    decay = np.float32(step.momentum)
    momentum = step.state[0]
    momentum_out = step.state_out[0]
    _take_step(step.theta, direction, factor, momentum, learning_rate, decay, step.theta_out, momentum_out)


MOMENTUM_LOOKAHEAD = OuterOptimizer(apply, vectors=1)
