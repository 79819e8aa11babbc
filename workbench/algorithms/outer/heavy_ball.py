"""Polyak's momentum on the outer gradient."""

from __future__ import annotations

import numpy as np

from workbench.algorithms.interfaces import OuterOptimizer, OuterStep


def apply(step: OuterStep) -> None:
    """Compute b = mu b + Delta; Theta = Theta - eta b.

    This is optax.sgd without Nesterov's term, as in NoLoCo (arXiv 2506.10911).
    """
    momentum = step.state_out[0]
    np.multiply(step.state[0], np.float32(step.momentum), out=momentum)
    momentum += np.float32(step.gradient.factor) * step.gradient.direction
    np.subtract(step.theta, np.float32(step.rate) * momentum, out=step.theta_out)


HEAVY_BALL = OuterOptimizer(apply, vectors=1)
