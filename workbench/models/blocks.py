"""A stack of equal blocks: unrolled or scanned, with or without rematerialisation."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import jax
import jax.numpy as jnp

from workbench.config import ModelConfig
from workbench.models.layers import Metrics
from workbench.models.numerics import numerics_of

UNROLLED_MAX = 12
"""Layers up to which ``model.scan = auto`` unrolls: a scan compiles one layer, but stacks a copy of all params."""


def apply_blocks(blocks: Sequence[Any], x: jax.Array, config: ModelConfig) -> tuple[jax.Array, Metrics]:
    """Pass activations (batch, position, width) through the blocks; also return their metrics, each (layer, …)."""
    deep = len(blocks) > UNROLLED_MAX and numerics_of(config).scans_deep_models
    scanned = config.scan == "always" or (config.scan == "auto" and deep)
    apply = jax.checkpoint(_apply, prevent_cse=not scanned) if config.remat else _apply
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
