"""Sizes of a model and of its training, from the settings or from the header of a run; nothing here loads JAX."""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import Any, NamedTuple

from workbench.config.capabilities import is_built_in_model
from workbench.config.groups import InnerConfig, ModelConfig
from workbench.config.hf.pretrained import facts_of
from workbench.config.schema import RunConfig


class ModelSizes(NamedTuple):
    """Sizes of a model and of its training; None for what is not known.

    Attributes
    ----------
    params, frozen
        Numbers of trained and of frozen parameters.
    opt_state_bytes
        A learner's whole opt_state.
    device_state_bytes
        Its params and opt_state on one of its devices.
    step_bytes
        The peak of a step on one device by the compiler's count, including that state.
    """

    params: int
    frozen: int = 0
    opt_state_bytes: int | None = None
    device_state_bytes: int | None = None
    step_bytes: int | None = None


def sizes_of(config: RunConfig) -> ModelSizes:
    """Return the sizes of a built-in model with all its tensors trained; any other model has no parameters here."""
    return ModelSizes(parameters_of(config.model) if is_built_in_model(config) else 0)


def recorded_sizes(header: Mapping[Any, Any]) -> ModelSizes:
    """Return the sizes of any recorded model, from the header of its run."""
    params = sum(math.prod(tensor["shape"]) for tensor in header.get("manifest", {}).values())
    frozen_shapes = (header.get("frozen") or {}).get("shapes", {})
    return ModelSizes(params, sum(map(math.prod, frozen_shapes.values())))


def opt_state_bytes(inner: InnerConfig, params: int) -> int:
    """Estimate the size of a learner's opt_state; an optimiser that is not built in counts as Adam."""
    if inner.payload == "gradient":
        return 0
    return 4 * params * ((0 if inner.optimizer == "sgd" else 2) + inner.gradient_delay)


def activation_bytes(config: RunConfig) -> int:
    """Estimate the activations of a built-in model's micro-batch, with XLA's attention; 0 for any other model."""
    if not is_built_in_model(config):
        return 0
    model = config.model
    mlp = model.mlp * (model.moe_top_k * model.capacity if model.kind == "moe" else 1)
    products = 4 * model.width + 4 * model.heads * model.head_size + 3 * mlp
    layer = products + 2 * model.heads * model.seq_len
    kept = {"full": model.width, "keep_attention": products - 3 * mlp, "keep_matmuls": products}
    floats = model.layers * (kept[model.remat_policy] if model.remat else layer) + layer + model.vocab / 2
    return round((2 if model.dtype == "bf16" else 4) * config.inner.batch_size * model.seq_len * floats)


def slots_needed(anchor: str, anchors_kept: int) -> int:
    """Return the slots of a fragment at the syncer: 2, or ``anchors_kept`` + 2 with anchor ``base``."""
    return anchors_kept + 2 if anchor == "base" else 2


def parameters_of(model: ModelConfig) -> int:
    """Return the parameter count of a built-in model, without loading JAX."""
    if model.kind == "gpt2":
        facts = facts_of(model.origin or model.pretrained)
        width = facts["n_embd"]
        return (facts["vocab_size"] + facts["n_positions"] + 2) * width + facts["n_layer"] * (12 * width + 13) * width
    attention = 2 * model.width * (model.heads + model.kv_heads) * model.head_size
    if model.qkv_bias:
        attention += (model.heads + 2 * model.kv_heads) * model.head_size
    if model.qk_norm:
        attention += 2 * model.head_size
    experts, routers = (model.experts, model.experts * model.width) if model.kind == "moe" else (1, 0)
    layer = attention + experts * 3 * model.width * model.mlp + routers + 2 * model.width
    return model.layers * layer + (1 if model.tie_embeddings else 2) * model.vocab * model.width + model.width
