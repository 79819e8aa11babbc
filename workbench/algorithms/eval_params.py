"""Evaluation params of an averaging optimiser, which trains at one point and is judged at another.

optax's Schedule-Free has them. A custom optimiser declares them in its state, as an entry ``eval_params``.
"""

from __future__ import annotations

import math
import sys
from collections.abc import Iterable, Mapping
from itertools import accumulate, pairwise
from typing import Any

import numpy as np

EVAL_PARAMS = "eval_params"
"""Dict key or field of a state that holds the evaluation params, shaped as the params."""


def has_eval_params(opt_state: Any) -> bool:
    """Return whether an opt_state has evaluation params. Its leaves may be mere shapes."""
    return bool(_averaging_states(opt_state))


def compute_eval_params(opt_state: Any, params: Any) -> Any | None:
    """Return the params at which an optimiser is judged, or None if it does not average. It can be traced.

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
    states = _averaging_states(opt_state)
    if not states:
        return None
    import jax

    averaged: dict[Any, Any] = {}
    for state in states:
        for path, tensor in _averaged_tensors(state, params).items():
            if path in averaged:
                raise ValueError(f"two states of the optimiser average {_name_of(path)}; keep one of them")
            averaged[path] = tensor
    return jax.tree_util.tree_map_with_path(averaged.get, params)


def _averaging_states(node: Any) -> list[Any]:
    if _declared(node) is not None or _is_schedule_free(node):
        return [node]
    return [state for child in _children(node) for state in _averaging_states(child)]


def _children(node: Any) -> Iterable[Any]:
    # Plain containers need no JAX, which would also refuse a dict whose keys it cannot sort.
    if isinstance(node, dict):
        return node.values()
    if isinstance(node, list | tuple):
        return node
    if (jax := sys.modules.get("jax")) is None:
        return ()
    children = jax.tree.leaves(node, is_leaf=lambda child: child is not node)
    return [child for child in children if child is not node]


def _declared(node: Any) -> Any | None:
    return node.get(EVAL_PARAMS) if isinstance(node, Mapping) else getattr(node, EVAL_PARAMS, None)


def _is_schedule_free(node: Any) -> bool:
    # By name, so that a state without optax does not import it.
    kind = type(node)
    return kind.__name__ == "ScheduleFreeState" and kind.__module__.startswith("optax")


def _averaged_tensors(state: Any, params: Any) -> dict[Any, Any]:
    """Return the evaluation params of one averaging state by their paths in ``params``, without masked ones."""
    trained = _by_path(params)
    declared = _declared(state)
    if declared is not None:
        averaged = _matched(declared, params, EVAL_PARAMS)
    else:
        from optax.contrib import schedule_free_eval_params

        z = _matched(state.z, params, "Schedule-Free's z")
        y = [trained[path] for path in z]
        x = schedule_free_eval_params(state._replace(z=list(z.values())), y)
        averaged = dict(zip(z, x, strict=True))
    return {path: _cast_like(tensor, trained[path]) for path, tensor in averaged.items()}


def _matched(tree: Any, params: Any, label: str) -> dict[Any, Any]:
    """Return the tensors of a tree by their paths in ``params``; `ValueError` if one has no param of its shape."""
    shapes = {path: np.shape(param) for path, param in _by_path(params).items()}
    tensors = _by_path(tree)
    is_raveled = list(tensors) == [()] and () not in shapes  # as under optax.flatten
    offsets = [0, *accumulate(math.prod(shape) for shape in shapes.values())]
    if is_raveled and np.shape(tree) == (offsets[-1],):
        spans = zip(shapes.items(), pairwise(offsets), strict=True)
        return {path: tree[begin:end].reshape(shape) for (path, shape), (begin, end) in spans}
    for path, tensor in tensors.items():
        if path not in shapes:
            raise ValueError(f"{label} has another structure than the params; expected the same tree")
        if np.shape(tensor) != shapes[path]:
            raise ValueError(f"{label} has shape {np.shape(tensor)} for {_name_of(path)}; expected {shapes[path]}")
    return tensors


def _by_path(tree: Any) -> dict[Any, Any]:
    """Return the leaves of a tree by path. optax's ``MaskedNode`` has none."""
    import jax

    return dict(jax.tree_util.tree_leaves_with_path(tree))


def _cast_like(tensor: Any, param: Any) -> Any:
    return tensor.astype(param.dtype) if hasattr(tensor, "astype") and hasattr(param, "dtype") else tensor


def _name_of(path: Any) -> str:
    import jax

    return f"params{jax.tree_util.keystr(path)}"
