"""Inner optimisers: the built-in ones, those of optax, and custom ones."""

import re
from collections.abc import Callable, Mapping, Sequence
from copy import replace
from typing import Any, NamedTuple

import jax
import jax.numpy as jnp
import optax
import optax.contrib

from workbench.algorithms.fragments import STATISTIC, TensorSpec
from workbench.algorithms.row_blocks import whole_name
from workbench.config import InnerConfig, ModelConfig
from workbench.config.inner_optimizers import has_own_learning_rate
from workbench.models.building import Parameters, manifest
from workbench.models.numerics import numerics_of
from workbench.training.optim.optax_optimizer import OptaxOptimizer, clipping
from workbench.training.optim.optimizer_context import NO_POSITION, OptimizerInputs
from workbench.training.optim.optimizer_traits import DEFAULT_TRAITS, OptimizerTraits, optimizer_traits

TABLES = ("embedding", "head", "positions", "wte", "wpe")
"""Embeddings and heads of the built-in models, by the first part of their names."""
type TensorKinds = Mapping[str, str] | None
"""Kind of each tensor by name; with None they follow from `TABLES` and the shapes."""

_ATTENTION_IN = re.compile(r"(query|key|value|[qkv]_proj)\.kernel$")
_ATTENTION_OUT = re.compile(r"(out|out_proj|o_proj)\.kernel$")


class Optimizer(NamedTuple):
    """An inner optimiser on whole tensors by name.

    Attributes
    ----------
    init
        From params, and perhaps a `workbench.training.optim.optimizer_context.position_of`, to the first opt_state.
    apply
        From (params, opt_state, grads, inputs) to the next params and opt_state.
    eval_params
        From params and opt_state to the params at which it is judged; None if it does not average.
    """

    init: Callable[..., Any]
    apply: Callable[[Parameters, Any, Parameters, OptimizerInputs], tuple[Parameters, Any]]
    eval_params: Callable[[Parameters, Any], Any] = lambda params, opt_state: None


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
    axes = optax.contrib.MuonDimensionNumbers
    ndim = len(shape)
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


def traits_of(model: ModelConfig, inner: InnerConfig, tensors: Sequence[TensorSpec]) -> OptimizerTraits:
    """Return the traits by which a run's step calls its optimiser, for the ``tensors`` of its fragments."""
    if inner.optimizer in INNER_OPTIMIZERS or not numerics_of(model).passes_model_tree:
        return DEFAULT_TRAITS
    return read_traits(model, inner, tensors)


def read_traits(model: ModelConfig, inner: InnerConfig, tensors: Sequence[TensorSpec]) -> OptimizerTraits:
    """Return the traits of an optimiser that is not built in, for the ``tensors`` of a run's fragments."""
    trained = {whole_name(spec.name) for spec in tensors if spec.kind != STATISTIC}
    shapes = tuple((spec.name, spec.shape) for spec in manifest(model) if spec.name in trained)
    return optimizer_traits(model, inner.optimizer, inner.optimizer_tree, shapes)


def optimizer_of(inner: InnerConfig, kinds: TensorKinds, traits: OptimizerTraits = DEFAULT_TRAITS) -> Optimizer:
    """Return the optimiser of ``inner.optimizer``, behind the clipping of ``inner.max_grad_norm``."""
    if inner.optimizer not in INNER_OPTIMIZERS:
        on_flat_dict = OptaxOptimizer(inner.optimizer, scales_updates=has_own_learning_rate(inner.optimizer))
        custom = replace(traits.optimizer or on_flat_dict, max_norm=inner.max_grad_norm)
        return Optimizer(custom.init, custom.apply, custom.eval_params)
    transformation = inner_optimizer(inner, kinds)

    def apply(params: Parameters, opt_state: Any, grads: Parameters, inputs: OptimizerInputs) -> Any:
        learning_rate = inputs.learning_rate
        directions, opt_state = transformation.update(grads, opt_state, params)
        return jax.tree.map(lambda value, direction: value - learning_rate * direction, params, directions), opt_state

    return Optimizer(lambda params, position=NO_POSITION: transformation.init(params), apply)


def delayed(optimizer: Optimizer, steps: int) -> Optimizer:
    """Return an optimiser that applies each gradient so many steps later, as a pipeline with weight stashing does.

    Its opt_state also holds the gradients in flight, and their count. Nothing changes until the first arrives.
    """
    if not steps:
        return optimizer

    def init(params: Parameters, position: Any = NO_POSITION) -> Any:
        return optimizer.init(params, position), (optax.tree.zeros_like(params),) * steps, jnp.zeros((), jnp.int32)

    def apply(params: Parameters, opt_state: Any, grads: Parameters, inputs: OptimizerInputs) -> Any:
        inner_state, (oldest, *in_flight), count = opt_state
        stepped = optimizer.apply(params, inner_state, oldest, inputs)
        params, inner_state = optax.tree.where(count >= steps, stepped, (params, inner_state))
        return params, (inner_state, (*in_flight, grads), jnp.minimum(count + 1, steps))

    return Optimizer(init, apply, lambda params, opt_state: optimizer.eval_params(params, opt_state[0]))


def _weight_decay(inner: InnerConfig, kinds: TensorKinds) -> optax.GradientTransformation:
    def mask(params: Parameters) -> dict[str, bool]:
        return {name: value.ndim >= 2 and (kinds or {}).get(name) != "vector" for name, value in params.items()}

    return optax.add_decayed_weights(inner.weight_decay, mask=mask)


def _clip(inner: InnerConfig) -> optax.GradientTransformation:
    return clipping(inner.max_grad_norm)
