"""Tensors that travel beside a param in its fragment, and are no part of the model.

They have the kind ``statistic``, and take the path of `workbench.algorithms.statistic_tensors`.
"""

from collections.abc import Mapping
from typing import Any

EVAL_OFFSET = "eval_offset:"
"""Prefix of the evaluation params of an averaging inner optimiser, minus the params at which it trains."""
WRITE = "write:"
"""Prefix of the change that a forward pass has made to a param, in a run whose learners send gradients."""


def is_companion(name: str) -> bool:
    """Return whether the tensor of this name only travels beside a param, and is no part of the model."""
    return name.startswith((EVAL_OFFSET, WRITE))


def without_companions(tensors: Mapping[str, Any]) -> dict[str, Any]:
    """Return only the model's own tensors, with the values at which it trains."""
    return {name: tensor for name, tensor in tensors.items() if not is_companion(name)}


def eval_offsets(eval_params: Mapping[str, Any], params: Mapping[str, Any]) -> dict[str, Any]:
    """Return ``eval_params - params`` as companion tensors, which `with_eval_offsets` adds back."""
    offsets = {}
    for name, param in params.items():
        offsets[EVAL_OFFSET + name] = eval_params[name] - param
    return offsets


def with_eval_offsets(tensors: Mapping[str, Any]) -> dict[str, Any]:
    """Return the model's evaluation params: its own tensors, each plus its offset if it has one.

    ``tensors`` must be whole, not blocks of rows.

    >>> with_eval_offsets({"kernel": 1.0, "eval_offset:kernel": 0.5, "mean": 3.0})
    {'kernel': 1.5, 'mean': 3.0}
    """
    params = without_companions(tensors)
    for name in params:
        offset_name = EVAL_OFFSET + name
        if offset_name in tensors:
            params[name] = params[name] + tensors[offset_name]
    return params
