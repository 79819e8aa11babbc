"""A model's variables that are no params, as the float32 tensors that fragments and checkpoints hold."""

from collections.abc import Mapping
from typing import Any

import jax
import jax.numpy as jnp
import numpy as np

from workbench.models.freezing import summarise_names
from workbench.models.refusals import ModelProblems, model_refusal

EXACT_INTEGER_MAX = 1 << 24
"""Largest integer up to which float32 holds every one."""
_HALF = 1 << 16


def is_key(variable: Any) -> bool:
    """Return whether an array, or its shape and dtype, is a random key, typed or as `jax.random.PRNGKey` makes it."""
    if jnp.issubdtype(variable.dtype, jax.dtypes.prng_key):
        return True
    return bool(variable.dtype == jnp.uint32 and variable.shape[-1:] == (2,))


def is_short_float(variable: Any) -> bool:
    """Return whether an array, or its shape and dtype, has floats of 16 bits."""
    return variable.dtype in (jnp.bfloat16, jnp.float16)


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


def check_exact(tensors: Mapping[str, np.ndarray], variables: Mapping[str, Any]) -> None:
    """Raise `ConfigError` if tensors may have lost digits of the integer variables with their names."""
    integers = [name for name in tensors if jnp.issubdtype(variables[name].dtype, jnp.integer)]
    if rounded := [name for name in integers if np.abs(tensors[name]).max() >= EXACT_INTEGER_MAX]:
        raise model_refusal(
            f"{summarise_names(rounded)} holds integers of {EXACT_INTEGER_MAX:,} or more, which a run's float32 "
            "tensors would round; keep smaller ones in it, and compute these from them in the forward pass"
        )


def check_stay_integers(before: Mapping[str, Any], after: Mapping[str, Any]) -> None:
    """Raise `ConfigError` if a step makes floats of integer variables, which `from_tensor` would round.

    Both arguments have variables by name; ``after`` has those that the step has written.
    """
    problems = ModelProblems()
    for name, variable in after.items():
        dtype = jnp.result_type(before[name])
        if jnp.issubdtype(dtype, jnp.integer) and jnp.issubdtype(jnp.result_type(variable), jnp.inexact):
            problem = f"{name} begins as {dtype} and becomes a float, which a run cannot keep"
            problems.add(f"{problem}; begin with a float, as 0.0")
    problems.raise_if_any()
