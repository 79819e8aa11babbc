"""Polyak's momentum on the outer gradient."""

import numpy as np

from workbench.algorithms.interfaces import OuterOptimizer, OuterStep


def apply(step: OuterStep) -> None:
    """Make a step of SGD with Polyak's momentum, into ``step.theta_out`` (n,) and ``step.state_out`` (1, n).

    With the outer gradient Delta, the learning rate eta, and the momentum b with its decay mu::

        b = mu b + Delta
        Theta = Theta - eta b

    This is optax.sgd without Nesterov's term, as in NoLoCo (arXiv 2506.10911).
    """
    decay = np.float32(step.momentum)
    new_momentum = step.state_out[0]
    np.multiply(step.state[0], decay, out=new_momentum)
    new_momentum += np.float32(step.gradient.factor) * step.gradient.direction

    learning_rate = np.float32(step.rate)
    np.subtract(step.theta, learning_rate * new_momentum, out=step.theta_out)


HEAVY_BALL = OuterOptimizer(apply, vectors=1)
