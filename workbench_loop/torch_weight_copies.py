"""Detection of optimisers that keep a second copy of the weights, which no merge would reach."""

from __future__ import annotations

from typing import Any

import torch

from workbench_loop.state import refuse_weight_copies
from workbench_loop.torch_tensors import is_instance_of, whole

SAMPLED_VALUES = 1024
SAMPLED_VALUES_MIN = 8
DISTANCE_MAX = 0.25
"""A copy is nearer to its parameter than this share of the spread of the initial values; moments are far from it."""
HARMLESS_KEYS = ("ax", "p0", "old_p")
"""The average of ASGD, the origin of Prodigy, and what SAM restores within a step; none of them undoes a merge."""


class WeightCopyDetector:
    """Compares the state of optimisers with the parameters that they train."""

    def __init__(self, optimizers: list[Any]) -> None:
        self._spreads = []
        for optimizer in optimizers:
            if is_instance_of(optimizer, "Lookahead"):  # it makes its copy only after some steps
                raise refuse_weight_copies(type(optimizer).__name__)
            for parameter in (each for group in optimizer.param_groups for each in group["params"]):
                if parameter.numel() >= SAMPLED_VALUES_MIN:
                    values = _sample(parameter)
                    self._spreads.append((optimizer, parameter, (values - values.mean()).norm()))

    def check(self) -> None:
        for optimizer, parameter, spread in self._spreads:
            for key, value in optimizer.state.get(parameter, {}).items():
                if key in HARMLESS_KEYS or not torch.is_tensor(value) or value.numel() != parameter.numel():
                    continue
                if not value.is_sparse and (_sample(value) - _sample(parameter)).norm() < DISTANCE_MAX * spread:
                    raise refuse_weight_copies(f"{type(optimizer).__name__} (in {key!r})")


def _sample(tensor: Any) -> Any:
    return whole(tensor).flatten()[:SAMPLED_VALUES].float().cpu()
