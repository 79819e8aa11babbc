"""Schedules inside an optimiser of optax, which follow the global step instead of the optimiser's own count.

The counts that schedules read are advanced for the time of one update, by the lead of the global step over the
optimiser's own steps. That lead is 0 for a single learner without faults. Other counts, such as that of Adam's bias
correction, stay the optimiser's own, since they describe its moments. So do those of Adafactor's decay rate and of
ADOPT's clipping.
"""

from collections.abc import Callable
from typing import Any, NamedTuple

import jax
import jax.numpy as jnp
import optax

from workbench.models.dataflow import Node, ancestors, depends_on

SCHEDULE_COUNTS = {
    "ScaleByScheduleState": "count",
    "WeightDecaySchedule": "count",
    "WrappedScheduleState": "count",
    "InjectHyperparamsState": "count",
    "AddNoiseState": "count",
    "ConditionallyTransformState": "step",
    "ConditionallyMaskState": "step",
    "ScheduleFreeState": "step_count",
}
"""The field that a schedule reads, by the name of a state of optax."""
UNFOLLOWED_COUNTS = {
    "ProdigyState": "count",
    "DAdaptAdamWState": "count",
    "MomoState": "count",
    "MomoAdamState": "count",
    "MadgradState": "count",
    "ScaleBySimplifiedAdEMAMixState": "t",
    "ScaleByAdemamixState": "count_m2",
}
"""The field that a schedule may read but that is not advanced, by the name of a state of optax.

Most of them serve the method itself too. AdEMAMix's does not, but advancing it would change the results of stored runs.
"""


class ScheduledState(NamedTuple):
    """The opt_state of an optimiser with a schedule, and the number of its own updates, int32."""

    own_steps: jax.Array
    inner_state: Any


def has_schedule(opt_state: Any) -> bool:
    """Return whether an opt_state has one of `SCHEDULE_COUNTS`; its leaves may be mere shapes."""
    return any(map(_count_field, jax.tree.leaves(opt_state, is_leaf=_has_count)))


def update_at_step(
    update: Callable[[Any], tuple[Any, Any]], state: ScheduledState, global_step: jax.Array
) -> tuple[Any, ScheduledState]:
    """Return updates and next state of ``update(opt_state)``, with its schedules at a global step."""
    advanced = _advance_counts(state.inner_state, global_step - state.own_steps, state.own_steps)
    updates, updated = update(advanced)

    def undo_advance(before: Any, during: Any, after: Any) -> Any:
        return after if during is before else after - (during - before)

    inner_state = jax.tree.map(undo_advance, state.inner_state, advanced, updated)
    return updates, ScheduledState(state.own_steps + 1, inner_state)


def _advance_counts(opt_state: Any, lead: jax.Array, own_steps: jax.Array) -> Any:
    """Return an opt_state that has made ``own_steps`` updates, with the counts of its schedules ``lead`` further."""

    def advance(node: Any) -> Any:
        if isinstance(node, optax.MultiStepsState):
            # The inner update counts only in the last of k steps, where this quotient is k.
            every_k = jnp.maximum((own_steps + 1) // (node.gradient_step + 1), 1)
            inner_state = _advance_counts(node.inner_opt_state, lead // every_k, node.gradient_step)
            return node._replace(inner_opt_state=inner_state)
        if not (field := _count_field(node)):
            return node
        node = type(node)(*(_advance_counts(child, lead, own_steps) for child in node))
        return node._replace(**{field: jnp.maximum(getattr(node, field) + lead, 0)})

    return jax.tree.map(
        advance, opt_state, is_leaf=lambda node: _has_count(node) or isinstance(node, optax.MultiStepsState)
    )


def _has_count(node: Any) -> bool:
    return bool(_count_field(node))


def _count_field(node: Any) -> str:
    return SCHEDULE_COUNTS.get(type(node).__name__, "") if is_of_optax(node) else ""


def is_of_optax(node: Any) -> bool:
    return type(node).__module__.startswith("optax.")


def unfollowed_counts(state_nodes: Any, params_nodes: Any, next_state_nodes: Any) -> list[str]:
    """Return the counts of a traced opt_state on which the step size seems to depend, and that no global step reaches.

    Parameters
    ----------
    state_nodes, params_nodes, next_state_nodes
        The opt_state before an update, and the params and the opt_state after it, as trees of
        `workbench.models.dataflow.Node`.
    """

    def scheduled_operands(node: Node) -> tuple[Node, ...]:
        if node.operation == "pow":  # the exponent of a bias correction
            return node.operands[:1]
        return () if node.operation in ("eq", "ne", "rem") else node.operands  # a first or a periodic step

    read = set(ancestors(params_nodes, scheduled_operands))
    names = [name for name, count in _own_counts(state_nodes, "opt_state") if count in read]
    if _has_schedule_of_k(state_nodes, next_state_nodes):
        names.append("MultiStepsState.gradient_step")
    return names


def _has_schedule_of_k(state_nodes: Any, next_state_nodes: Any) -> bool:
    """Return whether the number of steps that a `optax.MultiSteps` accumulates depends on its count of updates."""
    pairs = zip(_multi_steps_states(state_nodes), _multi_steps_states(next_state_nodes), strict=True)
    return any(depends_on(after.mini_step, before.gradient_step) for before, after in pairs)


def _multi_steps_states(opt_state: Any) -> list[Any]:
    nodes = jax.tree.leaves(opt_state, is_leaf=lambda node: isinstance(node, optax.MultiStepsState))
    return [node for node in nodes if isinstance(node, optax.MultiStepsState)]


def _own_counts(state: Any, name: str) -> list[tuple[str, Node]]:
    """Return the integer scalars of a state by name, but for those of optax that are followed or should not be."""
    if isinstance(state, ScheduledState):
        return _own_counts(state.inner_state, name)
    if isinstance(state, Node):
        return [(name, state)] if not state.shape and jnp.issubdtype(state.dtype, jnp.integer) else []
    kind = type(state).__name__
    unfollowed = getattr(state, UNFOLLOWED_COUNTS.get(kind, ""), None)
    owner = kind if hasattr(state, "_fields") else name
    counts = []
    for path, child in jax.tree.leaves_with_path(state, is_leaf=lambda node: node is not state):
        is_known = is_of_optax(state) and isinstance(child, Node) and child is not unfollowed
        if not is_known:
            counts += _own_counts(child, owner + jax.tree_util.keystr(path))
    return counts
