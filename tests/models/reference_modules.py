"""Models as modules, whose loss is an oracle for the compiled step."""

from typing import Any

import jax
import jax.numpy as jnp
from flax import nnx

from workbench.config import ModelConfig
from workbench.models.building import KINDS, initial_values, named
from workbench.models.transformer import Decoder, decoder_loss


def build(config: ModelConfig, seed: int) -> Any:
    """Return a model with the weights of `initial_values`.

    Returns
    -------
    nnx.Module
        A model of its kind (`KINDS`), with float32 parameters.
    """
    model = KINDS[config.kind].module(config)
    values = initial_values(config, seed)
    parameters = nnx.state(model, nnx.Param)
    for name, parameter in named(parameters).items():
        parameter[...] = jnp.asarray(values[name])
    nnx.update(model, parameters)
    return model


def cross_entropy(model: Decoder, batch: jax.Array) -> jax.Array:
    return decoder_loss(model, batch)[0]
