"""Kinds of model; weights by name, with their shapes and initial values; and losses as functions of these weights."""

from collections.abc import Callable, Mapping
from functools import lru_cache
from typing import Any, NamedTuple

import jax
import numpy as np
from flax import nnx

from workbench.algorithms.fragments import TensorSpec
from workbench.config import ModelConfig
from workbench.models.custom import custom_model, custom_values
from workbench.models.custom_loss import custom_loss
from workbench.models.gpt2 import GPT2, token_loss
from workbench.models.layers import Metrics, declared_values
from workbench.models.pretrained import pretrained_values
from workbench.models.recognition import layer_of
from workbench.models.transformer import Decoder, VisionTransformer, decoder_loss, image_loss


class CustomBatch(NamedTuple):
    """A batch of any structure, for a custom model or from custom data.

    ``key_data``, uint32, is that of the dropout key (2,), or of one for each micro-batch (accumulation, 2); then all
    leaves of ``data`` have that leading axis too.
    """

    data: Any
    key_data: Any = None

    @property
    def accumulated(self) -> bool:
        return self.key_data is not None and self.key_data.ndim > 1

    @property
    def first(self) -> CustomBatch:
        """The first of several micro-batches."""
        return jax.tree.map(lambda leaf: leaf[0], self)

    @property
    def key(self) -> jax.Array | None:
        """The dropout key of one micro-batch."""
        return None if self.key_data is None else jax.random.wrap_key_data(self.key_data, impl="threefry2x32")


class ModelKind(NamedTuple):
    """A kind of model: its module, and a function for the loss [nat] and the metrics of one batch."""

    module: Callable[[ModelConfig], Any]
    loss: Callable[[Any, Any], tuple[jax.Array, Metrics]]


KINDS: dict[str, ModelKind] = {
    "decoder": ModelKind(Decoder, decoder_loss),
    "moe": ModelKind(Decoder, decoder_loss),
    "vit": ModelKind(VisionTransformer, image_loss),
    "gpt2": ModelKind(GPT2, token_loss),
}
"""Kinds by name."""


def named(parameters: nnx.State) -> dict[str, nnx.Param]:
    """Return parameters, values or abstract, by name (``layers.0.attention.query``), sorted by name."""
    return dict(sorted((".".join(map(str, path)), value) for path, value in nnx.to_flat_state(parameters)))


@lru_cache(maxsize=16)
def abstract(config: ModelConfig) -> nnx.State:
    """Return the parameters as shapes and metadata, without allocating them."""
    return nnx.state(nnx.eval_shape(lambda: KINDS[config.kind].module(config)), nnx.Param)


def initial_values(config: ModelConfig, seed: int) -> dict[str, np.ndarray]:
    """Return the initial weights, by name, sorted: a pure function of the model's sizes and the seed.

    They are float32, apart from a custom model's frozen tensors of another dtype.
    """
    if config.pretrained and not config.from_scratch:
        tensors = manifest(config)
        shapes = {tensor.name: tensor.shape for tensor in tensors}
        values = pretrained_values(config, shapes, _variables_of(config, seed))
        return values | {tensor.name: values[tensor.name].astype(tensor.dtype, copy=False) for tensor in tensors}
    if config.custom:
        return custom_values(config, seed)
    params = named(abstract(config))
    return {name: declared_values(name, param.shape, param.get_metadata(), seed) for name, param in params.items()}


def _variables_of(config: ModelConfig, seed: int) -> dict[str, np.ndarray]:
    """Return a custom model's arrays that are neither params nor batch statistics, as its code makes them."""
    if not config.custom or not custom_model(config).variables:
        return {}
    values = custom_values(config, seed)
    return {name: values[name] for name in custom_model(config).variables}


def manifest(config: ModelConfig) -> tuple[TensorSpec, ...]:
    """Return the model's tensors in the order of their names.

    Kinds are ``embedding``, ``matrix``, ``vector``, ``head`` and ``statistic``; layer is -1 outside the layers.
    """
    if config.custom:
        return custom_model(config).tensors
    return tuple(
        TensorSpec(
            name=name,
            shape=tuple(parameter.shape),
            dtype=str(parameter.dtype),
            kind=parameter.get_metadata()["kind"],
            layer=layer_of(name),
        )
        for name, parameter in named(abstract(config)).items()
    )


Parameters = dict[str, jax.Array]
"""Tensors by name, sorted by name: input and output of the compiled step."""


def measured_loss(
    config: ModelConfig, mesh_sizes: Mapping[str, int] | None = None
) -> Callable[..., tuple[jax.Array, Metrics]]:
    """Return a pure function of params, one batch and, in training, a dropout key for the loss [nat] and metrics.

    ``mesh_sizes`` are those of the learner's mesh by axis, for a custom model's sharding constraints.
    """
    if config.custom:
        return custom_loss(config, mesh_sizes)
    kind = KINDS[config.kind]
    graph, state = nnx.split(nnx.eval_shape(lambda: kind.module(config)))

    def loss(parameters: Parameters, batch: Any, key: jax.Array | None = None) -> tuple[jax.Array, Metrics]:
        filled = jax.tree.map(lambda leaf: leaf, state)
        for name, parameter in named(filled).items():
            parameter.set_value(parameters[name])
        return kind.loss(nnx.merge(graph, filled), batch)

    return loss
