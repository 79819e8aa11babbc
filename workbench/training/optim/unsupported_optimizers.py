"""The optimisers of optax that need more than a step gives them, and the reason with which each is refused."""

from collections.abc import Mapping
from typing import Any

import jax

from workbench.config.inner_optimizers import OPTIMIZER, optimizer_name
from workbench.errors import ConfigError
from workbench.training.optim.run_schedules import is_of_optax

_NEEDS_LOSS_FUNCTION = "needs the loss function, but an inner optimiser gets only the grads and the value of the loss"

FAILING_STATES = {
    "HutchinsonState": _NEEDS_LOSS_FUNCTION,
    "LookaheadState": "needs params in a LookaheadParams, whose slow copy no merge would update",
    "ScaleByBacktrackingLinesearchState": _NEEDS_LOSS_FUNCTION,
    "ScaleByZoomLinesearchState": _NEEDS_LOSS_FUNCTION,
}
"""The reason for an error of an update, by the name of a state of optax. A wrapper may supply what is missing."""
MISREADING_STATES = {
    "DifferentiallyPrivateAggregateState": "needs the grads of each example, but an inner optimiser gets their mean",
}
"""Likewise for updates that raise none, and are wrong: this one takes the rows of a tensor for examples."""


def refuse_states(setting: str, opt_state: Any, reasons: Mapping[str, str]) -> None:
    """Raise `ConfigError` if the opt_state of ``inner.optimizer = setting`` holds a state that has a reason."""

    def has_reason(node: Any) -> bool:
        return is_of_optax(node) and type(node).__name__ in reasons

    for node in jax.tree.leaves(opt_state, is_leaf=has_reason):
        if has_reason(node):
            line = f"{optimizer_name(setting)} {reasons[type(node).__name__]}; choose another optimiser"
            raise ConfigError(line, code="conflict", key=OPTIMIZER)
