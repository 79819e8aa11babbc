"""Sizes of a model and of its training, from the settings or from the header of a run; nothing here loads JAX."""

import math
from collections.abc import Mapping
from typing import Any, NamedTuple

from workbench.config.capabilities import is_built_in_model
from workbench.config.groups import InnerConfig, ModelConfig
from workbench.config.hf.pretrained import facts_of
from workbench.config.schema import RunConfig

PARAM_BYTES = 4
"""Size of a parameter, and of each number in an opt_state: float32."""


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
    return ModelSizes(params=parameters_of(config.model) if is_built_in_model(config) else 0)


def recorded_sizes(header: Mapping[Any, Any]) -> ModelSizes:
    """Return the sizes of any recorded model, from the header of its run."""
    params = sum(math.prod(tensor["shape"]) for tensor in header.get("manifest", {}).values())
    frozen_shapes = (header.get("frozen") or {}).get("shapes", {})
    return ModelSizes(params, frozen=sum(map(math.prod, frozen_shapes.values())))


def opt_state_bytes(inner: InnerConfig, params: int) -> int:
    """Estimate the size of a learner's opt_state; an optimiser that is not built in counts as Adam."""
    if inner.payload == "gradient":
        return 0
    moments = 0 if inner.optimizer == "sgd" else 2
    return PARAM_BYTES * params * (moments + inner.gradient_delay)


def activation_bytes(config: RunConfig) -> int:
    """Estimate the activations of a built-in model's micro-batch, with XLA's attention; 0 for any other model."""
    if not is_built_in_model(config):
        return 0
    model = config.model
    float_bytes = 2 if model.dtype == "bf16" else 4
    return round(float_bytes * config.inner.batch_size * model.seq_len * _count_token_activations(model))


def _count_token_activations(model: ModelConfig) -> float:
    """Return the floats for each token that the backward pass holds at its peak."""
    attention = 4 * (model.width + model.heads * model.head_size)
    mlp = 3.0 * model.mlp
    if model.kind == "moe":
        mlp *= model.moe_top_k * model.capacity
    layer = attention + mlp + 2 * model.heads * model.seq_len  # with the attention scores and their softmax

    kept = layer
    if model.remat:
        kept = {"full": model.width, "keep_attention": attention, "keep_matmuls": attention + mlp}[model.remat_policy]
    return model.layers * kept + layer + model.vocab / 2


def slots_needed(anchor: str, anchors_kept: int) -> int:
    """Return the slots of a fragment at the syncer: 2, or ``anchors_kept`` + 2 with anchor ``base``."""
    return anchors_kept + 2 if anchor == "base" else 2


def parameters_of(model: ModelConfig) -> int:
    """Return the parameter count of a built-in model, without loading JAX."""
    if model.kind == "gpt2":
        return _count_gpt2_params(facts_of(model.origin or model.pretrained))

    width = model.width
    attention = 2 * width * (model.heads + model.kv_heads) * model.head_size
    if model.qkv_bias:
        attention += (model.heads + 2 * model.kv_heads) * model.head_size
    if model.qk_norm:
        attention += 2 * model.head_size

    mlp = 3 * width * model.mlp
    if model.kind == "moe":
        mlp = model.experts * (mlp + width)  # each expert has a column of the router

    embeddings = model.vocab * width
    if not model.tie_embeddings:
        embeddings *= 2
    # Each layer has two norms, and one follows the last layer.
    return model.layers * (attention + mlp + 2 * width) + embeddings + width


def _count_gpt2_params(hf_config: Mapping[str, int]) -> int:
    width = hf_config["n_embd"]
    embeddings_and_last_norm = (hf_config["vocab_size"] + hf_config["n_positions"] + 2) * width
    return embeddings_and_last_norm + hf_config["n_layer"] * (12 * width + 13) * width
