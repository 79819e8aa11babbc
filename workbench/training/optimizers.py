"""Inner optimisers: the built-in ones, those of optax, and custom ones."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, NamedTuple

import jax
import jax.numpy as jnp
import optax
import optax.contrib

from workbench.algorithms.logged.collector import LogCollector, setting_up
from workbench.config import InnerConfig
from workbench.config.inner_optimizers import has_own_learning_rate, optax_optimizers
from workbench.config.registry import function_of, read_part
from workbench.errors import ConfigError
from workbench.models.building import Parameters

TABLES = ("embedding", "head", "positions", "wte", "wpe")
"""Embeddings and heads of the built-in models, by the first part of their names."""
TensorKinds = Mapping[str, str] | None
"""Kind of each tensor by name; with None they follow from `TABLES` and the shapes."""

_ATTENTION_IN = re.compile(r"(query|key|value|[qkv]_proj)\.kernel$")
_ATTENTION_OUT = re.compile(r"(out|out_proj|o_proj)\.kernel$")


class Optimizer(NamedTuple):
    """``init(params)`` gives opt_state; ``apply(params, opt_state, grads, learning_rate)`` gives both anew."""

    init: Callable[[Parameters], Any]
    apply: Callable[[Parameters, Any, Parameters, jax.Array], tuple[Parameters, Any]]


def adamw(inner: InnerConfig, kinds: TensorKinds) -> optax.GradientTransformation:
    """Adam's direction with weight decay on matrices; the step is ``p -= lr (m^ / (sqrt(v^) + eps) + decay p)``.

    Loshchilov and Hutter, "Decoupled Weight Decay Regularization", arXiv 1711.05101.
    """
    return optax.chain(
        _clip(inner),
        optax.scale_by_adam(b1=inner.beta1, b2=inner.beta2, eps=inner.eps),
        _weight_decay(inner, kinds),
    )


def sgd(inner: InnerConfig, kinds: TensorKinds) -> optax.GradientTransformation:
    """Plain gradient descent, ``p -= lr * gradient``: no momentum, no weight decay."""
    return _clip(inner)


def muon(inner: InnerConfig, kinds: TensorKinds) -> optax.GradientTransformation:
    """Orthogonal directions for matrices; AdamW with Nesterov momentum for embeddings, heads and vectors.

    Directions of matrices have the root mean square of AdamW's, so the same learning rates fit (arXiv 2502.16982).
    Matrices decay, embedding and head too.
    """

    def dimension_numbers(params: Parameters) -> dict[str, Any]:
        return {name: _muon_axes(name, getattr(value, "shape", ()), kinds) for name, value in params.items()}

    updates = optax.contrib.muon(
        1.0,
        eps=inner.eps,
        adam_b1=inner.beta1,
        adam_b2=inner.beta2,
        muon_weight_dimension_numbers=dimension_numbers,
        consistent_rms=0.2,
    )
    negated = optax.scale(-1.0)  # its updates are added, directions are subtracted
    return optax.chain(_clip(inner), updates, negated, _weight_decay(inner, kinds))


def _muon_axes(name: str, shape: tuple[int, ...], kinds: TensorKinds) -> Any:
    """Return the input and output axes of a tensor that Muon orthogonalises, else None."""
    axes, ndim = optax.contrib.MuonDimensionNumbers, len(shape)
    if name.partition(".")[0] in TABLES if kinds is None else kinds[name] != "matrix":
        return None
    if ndim >= 3 and kinds is not None:
        # Flax's attention has (width, heads, head size) and (heads, head size, width); a scan (layers, width, width).
        if _ATTENTION_IN.search(name) and shape[-3] > shape[-2]:
            return axes(ndim - 3, (ndim - 2, ndim - 1))
        if _ATTENTION_OUT.search(name) and shape[-2] < shape[-1]:
            return axes((ndim - 3, ndim - 2), ndim - 1)
    return {2: axes(), 3: axes(1, 2)}.get(ndim)  # experts lie in a stack


INNER_OPTIMIZERS = {"adamw": adamw, "sgd": sgd, "muon": muon}
"""Built-in transformations from gradients to directions, before the learning rate."""


def inner_optimizer(inner: InnerConfig, kinds: TensorKinds = None) -> optax.GradientTransformation:
    """Return a built-in optimiser."""
    return INNER_OPTIMIZERS[inner.optimizer](inner, kinds)


def optimizer_of(inner: InnerConfig, kinds: TensorKinds) -> Optimizer:
    """Return the optimiser of ``inner.optimizer``, behind the clipping of ``inner.clip``."""
    if inner.optimizer not in INNER_OPTIMIZERS:
        return _from_optax(inner)
    transformation = inner_optimizer(inner, kinds)

    def apply(params: Parameters, opt_state: Any, grads: Parameters, learning_rate: jax.Array) -> Any:
        directions, opt_state = transformation.update(grads, opt_state, params)
        return jax.tree.map(lambda value, direction: value - learning_rate * direction, params, directions), opt_state

    return Optimizer(transformation.init, apply)


def delayed(optimizer: Optimizer, steps: int) -> Optimizer:
    """Return an optimiser that applies each gradient so many steps later, as a pipeline with weight stashing does.

    Its opt_state also holds the gradients in flight, and their count. Nothing changes until the first arrives.
    """
    if not steps:
        return optimizer

    def init(params: Parameters) -> Any:
        return optimizer.init(params), (optax.tree.zeros_like(params),) * steps, jnp.zeros((), jnp.int32)

    def apply(params: Parameters, opt_state: Any, grads: Parameters, learning_rate: jax.Array) -> Any:
        inner_state, (oldest, *in_flight), count = opt_state
        stepped = optimizer.apply(params, inner_state, oldest, learning_rate)
        params, inner_state = optax.tree.where(count >= steps, stepped, (params, inner_state))
        return params, (inner_state, (*in_flight, grads), jnp.minimum(count + 1, steps))

    return Optimizer(init, apply)


def _from_optax(inner: InnerConfig) -> Optimizer:
    """Build the transformation inside the step, around a traced learning rate, as `optax.inject_hyperparams` does."""
    part = read_part(inner.optimizer)
    factory = partial(function_of("optimizers", part) if part.digest else optax_optimizers()[part.name], **part.options)

    def transformation(learning_rate: jax.Array) -> optax.GradientTransformation:
        if has_own_learning_rate(inner.optimizer):  # ours is 1 then, until a live change scales it
            return optax.chain(_clip(inner), factory(), optax.scale(learning_rate))
        return optax.chain(_clip(inner), factory(learning_rate))

    def apply(params: Parameters, opt_state: Any, grads: Parameters, learning_rate: jax.Array) -> Any:
        updates, opt_state = transformation(learning_rate).update(grads, opt_state, params)
        return optax.apply_updates(params, updates), opt_state

    def fresh_state(learning_rate: jax.Array, params: Parameters) -> Any:
        with LogCollector():  # each step calls the factory again, and records its values
            optimizer = transformation(learning_rate)
        with setting_up():
            return optimizer.init(params)

    def init(params: Parameters) -> Any:
        if _depends_on_scalar(lambda learning_rate: fresh_state(learning_rate, params)):
            raise ConfigError(
                f"{part.name} keeps the learning rate in opt_state, where no schedule reaches it; leave out "
                "inject_hyperparams, or pass a finished optimiser in Python, as optax.rprop(1e-3)",
                code="conflict",
                key="inner.optimizer",
            )
        return fresh_state(jnp.float32(1), params)

    return Optimizer(init, apply)


def _depends_on_scalar(function: Callable[[jax.Array], Any]) -> bool:
    """Return whether the argument of a function reaches its result; nothing is computed."""
    jaxpr = jax.make_jaxpr(function)(jax.ShapeDtypeStruct((), jnp.float32)).jaxpr
    reached = set(map(id, jaxpr.invars))
    for equation in jaxpr.eqns:
        if reached.intersection(map(id, equation.invars)):
            reached.update(map(id, equation.outvars))
    return bool(reached.intersection(map(id, jaxpr.outvars)))


def _weight_decay(inner: InnerConfig, kinds: TensorKinds) -> optax.GradientTransformation:
    def mask(params: Parameters) -> dict[str, bool]:
        return {name: value.ndim >= 2 and (kinds or {}).get(name) != "vector" for name, value in params.items()}

    return optax.add_decayed_weights(inner.decay, mask=mask)


def _clip(inner: InnerConfig) -> optax.GradientTransformation:
    return optax.clip_by_global_norm(inner.clip) if inner.clip > 0 else optax.identity()
