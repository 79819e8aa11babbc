"""Evaluation params of an averaging optimiser, which trains at one point and is evaluated at another.

optax's Schedule-Free has them. A custom optimiser declares them in its state, as an entry ``eval_params``.
"""

import math
import sys
from collections.abc import Iterable, Mapping
from typing import Any

import numpy as np

EVAL_PARAMS = "eval_params"
"""Dict key or field of a state that holds the evaluation params, shaped as the params."""


def has_eval_params(opt_state: Any) -> bool:
    """Return whether an opt_state has evaluation params. Its leaves may be mere shapes."""
    return bool(_find_averaging_states(opt_state))


def compute_eval_params(opt_state: Any, params: Any) -> Any | None:
    """Return the params at which an optimiser is evaluated, or None if it does not average. It can be traced.

    Parameters
    ----------
    opt_state : pytree
        The state that belongs to ``params``, with any wrappers. Of nested averaging states the outermost counts.
    params : pytree
        The params at which it trains, as its ``update`` gets them.

    Returns
    -------
    pytree or None
        Structure, shapes and dtypes of ``params``. A tensor that a mask hides from the averaging keeps its value.

    Raises
    ------
    ValueError
        The evaluation params are not shaped as the params, or two states average the same tensor.

    Examples
    --------
    >>> compute_eval_params(({"count": 3}, {"eval_params": np.ones(2)}), np.zeros(2))
    array([1., 1.])
    """
    states = _find_averaging_states(opt_state)
    if not states:
        return None
    import jax

    averaged: dict[Any, Any] = {}
    for state in states:
        for path, tensor in _compute_averaged_tensors(state, params).items():
            if path in averaged:
                raise ValueError(f"two states of the optimiser average {_format_path(path)}; keep one of them")
            averaged[path] = tensor
    return jax.tree_util.tree_map_with_path(lambda path, param: averaged.get(path, param), params)


def _find_averaging_states(node: Any) -> list[Any]:
    """Return the outermost nodes of an opt_state that have evaluation params."""
    if _get_declared_eval_params(node) is not None or _is_schedule_free(node):
        return [node]
    states = []
    for child in _list_children(node):
        states.extend(_find_averaging_states(child))
    return states


def _list_children(node: Any) -> Iterable[Any]:
    """Return the direct children of a pytree's node. A leaf has none."""
    # Plain containers need no JAX, which would also refuse a dict whose keys it cannot sort.
    if isinstance(node, dict):
        return node.values()
    if isinstance(node, list | tuple):
        return node

    jax = sys.modules.get("jax")
    if jax is None:  # so no other type is registered as a container
        return ()
    children = jax.tree.leaves(node, is_leaf=lambda child: child is not node)  # flattens one level
    return [child for child in children if child is not node]


def _get_declared_eval_params(node: Any) -> Any | None:
    """Return the entry or field ``eval_params`` of an opt_state's node, or None if it has none."""
    if isinstance(node, Mapping):
        return node.get(EVAL_PARAMS)
    return getattr(node, EVAL_PARAMS, None)


def _is_schedule_free(node: Any) -> bool:
    """Return whether a node is the state of optax's Schedule-Free, without importing optax."""
    node_type = type(node)
    return node_type.__name__ == "ScheduleFreeState" and node_type.__module__.startswith("optax")


def _compute_averaged_tensors(state: Any, params: Any) -> dict[Any, Any]:
    """Return the evaluation params of one averaging state by their paths in ``params``, without masked ones."""
    param_by_path = _index_by_path(params)
    declared = _get_declared_eval_params(state)
    if declared is not None:
        averaged = _match_to_params(declared, params, label=EVAL_PARAMS)
    else:
        from optax.contrib import schedule_free_eval_params

        # Schedule-Free trains at y, which lies between its base iterate z and the average x.
        z_by_path = _match_to_params(state.z, params, label="Schedule-Free's z")
        z = list(z_by_path.values())
        y = [param_by_path[path] for path in z_by_path]
        x = schedule_free_eval_params(state._replace(z=z), y)
        averaged = dict(zip(z_by_path, x, strict=True))
    return {path: _cast_like(tensor, param_by_path[path]) for path, tensor in averaged.items()}


def _match_to_params(tree: Any, params: Any, label: str) -> dict[Any, Any]:
    """Return the tensors of ``tree`` by their paths in ``params``. A vector of all params is split into tensors.

    If a tensor has no param of its path and shape, it raises a `ValueError` that calls the tree ``label``.
    """
    shapes = {path: np.shape(param) for path, param in _index_by_path(params).items()}
    tensors = _index_by_path(tree)

    root_path = ()
    is_raveled = list(tensors) == [root_path] and root_path not in shapes  # as under optax.flatten
    total_size = sum(math.prod(shape) for shape in shapes.values())
    if is_raveled and np.shape(tree) == (total_size,):
        return _unravel(tree, shapes)

    for path, tensor in tensors.items():
        if path not in shapes:
            raise ValueError(f"{label} has another structure than the params; expected the same tree")
        if np.shape(tensor) != shapes[path]:
            raise ValueError(f"{label} has shape {np.shape(tensor)} for {_format_path(path)}; expected {shapes[path]}")
    return tensors


def _unravel(vector: Any, shapes: Mapping[Any, tuple[int, ...]]) -> dict[Any, Any]:
    """Split a vector into consecutive tensors of these shapes, by path."""
    tensors = {}
    start = 0
    for path, shape in shapes.items():
        end = start + math.prod(shape)
        tensors[path] = vector[start:end].reshape(shape)
        start = end
    return tensors


def _index_by_path(tree: Any) -> dict[Any, Any]:
    """Return the leaves of a pytree by path. optax's ``MaskedNode`` has none."""
    import jax

    return dict(jax.tree_util.tree_leaves_with_path(tree))


def _cast_like(tensor: Any, param: Any) -> Any:
    """Cast a tensor to the dtype of ``param``, if both are arrays."""
    if hasattr(tensor, "astype") and hasattr(param, "dtype"):
        return tensor.astype(param.dtype)
    return tensor


def _format_path(path: Any) -> str:
    """Return a pytree path as text, such as ``params['kernel']``."""
    import jax

    return f"params{jax.tree_util.keystr(path)}"
