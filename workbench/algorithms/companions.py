"""Tensors that travel beside a param in its fragment, and are no part of the model.

They have the kind ``statistic``, so a merge takes their weighted mean.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

EVAL_OFFSET = "eval_offset:"
"""Prefix of the evaluation params of an averaging inner optimiser, minus the params at which it trains."""
WRITE = "write:"
"""Prefix of the change that a forward pass has made to a param, in a run whose learners send gradients."""


def is_companion(name: str) -> bool:
    return name.startswith((EVAL_OFFSET, WRITE))


def without_companions(tensors: Mapping[str, Any]) -> dict[str, Any]:
    """Return the model's own tensors, at which it trains."""
    return {name: tensor for name, tensor in tensors.items() if not is_companion(name)}


def eval_offsets(eval_params: Mapping[str, Any], params: Mapping[str, Any]) -> dict[str, Any]:
    """Return the companions from which `with_eval_offsets` gives the evaluation params."""
    return {EVAL_OFFSET + name: eval_params[name] - param for name, param in params.items()}


def with_eval_offsets(tensors: Mapping[str, Any]) -> dict[str, Any]:
    """Return the model's own tensors, at which it is judged. ``tensors`` are whole, not blocks of rows.

    >>> with_eval_offsets({"kernel": 1.0, "eval_offset:kernel": 0.5, "mean": 3.0})
    {'kernel': 1.5, 'mean': 3.0}
    """
    params = without_companions(tensors)
    for name in params:
        if EVAL_OFFSET + name in tensors:
            params[name] = params[name] + tensors[EVAL_OFFSET + name]
    return params
