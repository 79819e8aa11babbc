"""Outer optimisers, one file each: the step of the syncer's fragment, given the outer gradient."""

from workbench.algorithms.interfaces import OuterOptimizer
from workbench.algorithms.outer.heavy_ball import HEAVY_BALL
from workbench.algorithms.outer.momentum_lookahead import MOMENTUM_LOOKAHEAD
from workbench.algorithms.outer.nesterov import NESTEROV
from workbench.algorithms.outer.sgd import SGD

OUTER_OPTIMIZERS: dict[str, OuterOptimizer] = {
    "nesterov": NESTEROV,
    "sgd": SGD,
    "momentum_lookahead": MOMENTUM_LOOKAHEAD,
    "heavy_ball": HEAVY_BALL,
}
"""Compiled outer optimisers by their names in configuration and tape."""

__all__ = ["OUTER_OPTIMIZERS", "count_state_vectors"]


def count_state_vectors(name: str) -> int:
    """Return how many vectors of a fragment's size the outer optimiser ``name`` keeps as its state.

    It is 0 for one that is not compiled, whose state is stored as packed bytes instead.
    """
    if name not in OUTER_OPTIMIZERS:
        return 0
    return OUTER_OPTIMIZERS[name].vectors
