"""Evidence from the trace of a training step on whether tensors are state or params."""

from collections.abc import Callable, Collection
from typing import Any, NamedTuple

import jax.numpy as jnp

from workbench.models.adapters import Tensors
from workbench.models.dataflow import STOP_GRADIENT, Node, ancestors, depends_on, trace
from workbench.models.name_trees import leaves_by_name, name_leaves


class StateEvidence(NamedTuple):
    """The use that a loss makes of some tensors, for which it returns values of their shapes.

    Attributes
    ----------
    has_grads
        The loss has a gradient for them, as for params.
    is_carried
        The returned values are computed from them, as a running mean is.
    """

    has_grads: bool
    is_carried: bool


def measure_evidence(step: Callable[[Any], tuple[Any, Tensors]], tree: Any, names: Collection[str]) -> StateEvidence:
    """Trace a training step, and return how it uses some tensors. A loop counts as using all of its operands.

    Parameters
    ----------
    step
        Function from the model's tree to the loss, and to the returned values by the names of the tensors they fit.
    tree
        The params and the state.
    names
        Dotted paths in the tree.
    """
    (tree_nodes,), (loss_node, returned_nodes) = trace(step, tree, for_grads=True)
    node_by_name = leaves_by_name(name_leaves(tree), tree_nodes)
    old_nodes = [node_by_name[name] for name in names]
    new_nodes = [returned_nodes.get(name) for name in names]
    differentiated = set(ancestors(loss_node, _differentiated_operands))
    return StateEvidence(
        has_grads=not differentiated.isdisjoint(old_nodes), is_carried=depends_on(new_nodes, old_nodes)
    )


def _differentiated_operands(node: Node) -> tuple[Node, ...]:
    is_float = node.dtype is not None and jnp.issubdtype(node.dtype, jnp.inexact)
    if node.operation == STOP_GRADIENT or not is_float:
        return ()
    return node.operands
