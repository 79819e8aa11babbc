"""A stack of equal blocks: unrolled or scanned, with or without rematerialisation."""

from collections.abc import Sequence
from typing import Any

import jax
import jax.numpy as jnp

from workbench.config import ModelConfig
from workbench.models.layers import Metrics
from workbench.models.numerics import numerics_of
from workbench.models.remat import checkpoint_policy

UNROLLED_MAX = 12
"""Layers up to which ``model.scan = auto`` unrolls: a scan compiles one layer, but stacks a copy of all params."""
UNROLLED_MAX_KEEPING = 24
"""The same under a ``model.remat_policy`` that keeps activations, which a scan would copy into stacks too."""


def apply_blocks(blocks: Sequence[Any], x: jax.Array, config: ModelConfig) -> tuple[jax.Array, Metrics]:
    """Pass activations (batch, position, width) through the blocks; also return their metrics, each (layer, …)."""
    keeps = config.remat and config.remat_policy != "full"
    deep = len(blocks) > (UNROLLED_MAX_KEEPING if keeps else UNROLLED_MAX) and numerics_of(config).scans_deep_models
    scanned = config.scan == "always" or (config.scan == "auto" and deep)
    policy = checkpoint_policy(config.remat_policy)
    apply = jax.checkpoint(_apply, prevent_cse=not scanned, policy=policy) if config.remat else _apply
    if scanned:
        return jax.lax.scan(apply, x, _stacked(blocks))
    layers = []
    for block in blocks:
        x, metrics = apply(x, block)
        layers.append(metrics)
    return x, _stacked(layers)


def _apply(x: jax.Array, block: Any) -> tuple[jax.Array, Metrics]:
    return block(x)


def _stacked(trees: Sequence[Any]) -> Any:
    return jax.tree.map(lambda *leaves: jnp.stack(leaves), *trees)
