"""A model's variables that are no params, as the float32 tensors that fragments and checkpoints hold."""

from __future__ import annotations

from typing import Any

import jax
import jax.numpy as jnp
import numpy as np

from workbench.errors import ConfigError

EXACT_INTEGER_MAX = 1 << 24
"""Largest integer up to which float32 holds every one."""
_HALF = 1 << 16


def is_key(variable: Any) -> bool:
    """Return whether an array, or its shape and dtype, is a random key, typed or as `jax.random.PRNGKey` makes it."""
    if jnp.issubdtype(variable.dtype, jax.dtypes.prng_key):
        return True
    return bool(variable.dtype == jnp.uint32 and variable.shape[-1:] == (2,))


def to_tensor(variable: Any) -> jax.Array:
    """Return a variable as float32. A complex number and a word of a key take two places on a new last axis."""
    variable = jnp.asarray(variable)
    if is_key(variable):
        words = variable if variable.dtype == jnp.uint32 else jax.random.key_data(variable)
        return jnp.stack([words // _HALF, words % _HALF], axis=-1).astype(jnp.float32)
    if jnp.iscomplexobj(variable):
        return jnp.stack([variable.real, variable.imag], axis=-1).astype(jnp.float32)
    return variable.astype(jnp.float32)


def from_tensor(tensor: Any, like: Any) -> jax.Array:
    """Undo `to_tensor` for a variable of some dtype and shape. A merged integer or bool is rounded."""
    tensor = jnp.asarray(tensor)
    if is_key(like):
        halves = tensor.astype(jnp.uint32)
        words = halves[..., 0] * _HALF + halves[..., 1]
        return words if like.dtype == jnp.uint32 else jax.random.wrap_key_data(words)
    if jnp.issubdtype(like.dtype, jnp.complexfloating):
        return jax.lax.complex(tensor[..., 0], tensor[..., 1]).astype(like.dtype)
    if jnp.issubdtype(like.dtype, jnp.floating):
        return tensor.astype(like.dtype)
    return jnp.round(tensor).astype(like.dtype)


def check_exact(name: str, tensor: np.ndarray, like: Any) -> None:
    """Raise `ConfigError` if the tensor of an integer variable may have lost digits."""
    if jnp.issubdtype(like.dtype, jnp.integer) and np.abs(tensor).max() >= EXACT_INTEGER_MAX:
        raise ConfigError(
            f"{name} holds integers of {EXACT_INTEGER_MAX:,} or more, which a run's float32 tensors would round; "
            "keep smaller ones in it, and compute these from them in the forward pass"
        )


def check_stays_integer(name: str, before: Any, after: Any) -> None:
    """Raise `ConfigError` if a step makes a float of an integer variable, which `from_tensor` would round."""
    dtype = jnp.result_type(before)
    if jnp.issubdtype(dtype, jnp.integer) and jnp.issubdtype(jnp.result_type(after), jnp.inexact):
        line = f"{name} begins as {dtype} and becomes a float, which a run cannot keep; begin with a float, as 0.0"
        raise ConfigError(line, code="conflict", key="model")
