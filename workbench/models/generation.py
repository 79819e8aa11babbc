"""Logits and autoregressive sampling of the built-in language models."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from copy import replace
from functools import lru_cache
from typing import Any

import jax
import numpy as np
from flax import nnx

from workbench.config import ModelConfig
from workbench.errors import ConfigError
from workbench.models.building import KINDS, named

PADDED_MIN = 32


def bind_fn(config: ModelConfig) -> Callable[[Mapping[str, Any]], Any]:
    """Return a function from params to the model that has them, in float32 and for inference."""
    # With room for every token, an expert's output does not depend on the padding.
    config = replace(config, capacity=float(config.experts))
    config = replace(config, dtype="float32", attention="xla")  # a model from a GPU also runs on a CPU
    graph, abstract_state = nnx.split(nnx.eval_shape(lambda: KINDS[config.kind].module(config)))

    def bind(params: Mapping[str, Any]) -> Any:
        state = jax.tree.map(lambda leaf: leaf, abstract_state)
        for name, param in named(state).items():
            param.set_value(params[name])
        return nnx.merge(graph, state)

    return bind


@lru_cache(maxsize=4)
def logits_fn(config: ModelConfig) -> Callable[[Mapping[str, Any], Any], jax.Array]:
    """Return a jitted function from params and tokens (batch, position) to logits (batch, position, vocab)."""
    bind = bind_fn(config)

    def logits(params: Mapping[str, Any], tokens: jax.Array) -> jax.Array:
        return bind(params)(tokens)

    return jax.jit(logits)


def generate(
    config: ModelConfig,
    params: Mapping[str, Any],
    prompt: Sequence[int],
    window: int,
    choose: Callable[[np.ndarray], int],
) -> Iterator[int]:
    """Yield tokens without end, each chosen from the logits (vocab,) after the last ``window`` tokens.

    There is no KV cache. Inputs are padded to a power of two, so that few shapes are compiled.
    """
    params = jax.device_put(params)
    tokens = list(prompt)
    while True:
        visible = tokens[-window:]
        length = min(window, max(PADDED_MIN, 1 << (len(visible) - 1).bit_length()))
        padded = np.zeros((1, length), np.int32)
        padded[0, : len(visible)] = visible
        logits = np.asarray(logits_fn(config)(params, padded)[0, len(visible) - 1], np.float64)
        if not np.isfinite(logits).all():
            raise ConfigError("the model's logits are not finite: its training has diverged")
        tokens.append(choose(logits))
        yield tokens[-1]


def sample_token(logits: np.ndarray, temperature: float, top_k: int, rng: np.random.Generator) -> int:
    """Draw from ``softmax(logits / temperature)`` over the ``top_k`` largest logits (0: all), by Gumbel-max."""
    if 0 < top_k < len(logits):
        logits = np.where(logits >= np.partition(logits, -top_k)[-top_k], logits, -np.inf)
    return int(np.argmax(logits + temperature * rng.gumbel(size=len(logits))))
