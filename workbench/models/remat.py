"""Policies of rematerialisation (``model.remat_policy``): what a layer keeps for the backward pass beside its input."""

from collections.abc import Callable
from typing import Any

import jax

# Names (`jax.ad_checkpoint.checkpoint_name`) of the results of a layer's products, and of its attention kernel.
ATTENTION = "attention"
MLP = "mlp"

KEPT = {"keep_attention": (ATTENTION,), "keep_matmuls": (ATTENTION, MLP)}


def checkpoint_policy(name: str) -> Callable[..., bool] | None:
    """Return the policy for `jax.checkpoint`; None keeps nothing. No policy keeps attention scores."""
    if name not in KEPT:
        return None
    policies = jax.checkpoint_policies
    return policies.save_from_both_policies(policies.save_only_these_names(*KEPT[name]), _is_cudnn_attention)


def _is_cudnn_attention(primitive: Any, *operands: Any, **params: Any) -> bool:
    """Recognise cuDNN's forward kernel, whose softmax statistics JAX gives no name."""
    return primitive.name.startswith("dot_product_attention_fwd")
