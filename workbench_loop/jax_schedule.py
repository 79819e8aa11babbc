"""Counts in an opt_state from which optax computes its schedules."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import jax

from workbench_loop.state import LoopRefusal, is_train_state, refuse_weight_copies

SCHEDULE_STATES = ("ScaleByScheduleState", "WrappedScheduleState", "InjectHyperparamsState")
WEIGHT_COPY_STATES = ("ScheduleFreeState", "LookaheadState")


def schedule_counts(opt_state: Any) -> Iterator[Any]:
    """Yield the paths of the counts of schedules, and of the step of a ``TrainState``."""
    for path, node in _nodes(opt_state):
        if type(node).__name__ in SCHEDULE_STATES:
            yield (*path, "count")
        elif is_train_state(node):
            yield (*path, "step")


def require_separate_state(params: Any, opt_state: Any) -> None:
    """Refuse opt_state among the params, which an outer step would corrupt, and params in the opt_state."""
    for _, node in _nodes(opt_state):
        if type(node).__name__ in WEIGHT_COPY_STATES:
            raise refuse_weight_copies(type(node).__name__)
    for _, node in _nodes(params):
        kind = type(node)
        if kind.__module__.startswith("optax.") and kind.__name__.endswith("State"):
            message = f"the params hold a {kind.__name__}, which must not be merged; call join(params, opt_state)"
            raise LoopRefusal("moments_in_params", message)


def _nodes(tree: Any, path: tuple[Any, ...] = ()) -> Iterator[tuple[Any, Any]]:
    yield path, tree
    children, _ = jax.tree_util.tree_flatten_with_path(tree, is_leaf=lambda node: node is not tree)
    for keys, child in children:
        if keys:
            yield from _nodes(child, (*path, *keys))
