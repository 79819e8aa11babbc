"""The tensors that a custom model's forward pass writes. A trace on one batch of the run tells them."""

from functools import lru_cache, partial
from typing import Any

import jax
import numpy as np

from workbench.algorithms.logged.collector import LogCollector
from workbench.config import RunConfig
from workbench.errors import ConfigError
from workbench.models.adapters import Tensors
from workbench.models.custom import CustomModel, custom_model
from workbench.models.dataflow import fingerprints, trace
from workbench.models.refusals import model_name
from workbench.models.transformer import COLOURS, LABEL_BYTES
from workbench.models.variables import from_tensor, is_key, to_tensor
from workbench.training.batches.custom_data import CustomLoader


@lru_cache(maxsize=16)
def written_names(config: RunConfig) -> frozenset[str]:
    """Return the params and variables that a training step changes.

    `nnx.remat`, `nnx.scan` and `nnx.jit` assign to every variable, also to a constant RoPE table. That is no change.
    """
    model = custom_model(config.model)
    adapter = model.adapter

    def before_and_after(tensors: Tensors, batch: Any, key: jax.Array) -> tuple[Tensors, Tensors]:
        _, after = adapter.apply(tensors, batch, key, True)
        before = adapter.init(jax.random.key(0)) if after.keys() - tensors.keys() else {}
        for name, tensor in tensors.items():
            before[name] = to_tensor(from_tensor(tensor, adapter.variables.get(name, tensor)))
        return {name: before[name] for name in after}, after

    _, nodes = trace(partial(model.axes.call, before_and_after), *step_arguments(config, model))
    before, after = fingerprints(nodes)
    written = frozenset(name for name in after if after[name] != before[name])
    if keys := sorted(name for name in written & adapter.variables.keys() if is_key(adapter.variables[name])):
        advice = "draw from the module's rngs, or from an argument key of the loss"
        raise _refusal(
            config, f"{keys[0]} is a random key that changes in a step, and no merge can average it; {advice}"
        )
    return written


def _refusal(config: RunConfig, line: str) -> ConfigError:
    return ConfigError(f"{model_name(config.model)}: {line}", code="conflict", key="model")


def step_arguments(config: RunConfig, model: CustomModel) -> tuple[Tensors, Any, Any]:
    """Return tensors, one micro-batch and a key, or their shapes."""
    tensors = {spec.name: jax.ShapeDtypeStruct(spec.shape, spec.dtype) for spec in model.tensors}
    if config.data.custom:
        with LogCollector():
            batch = CustomLoader(config).batch(0, 1, accumulation=1)
    elif config.model.kind == "vit":
        batch = np.zeros((config.inner.batch_size, config.data.image_size**2 * COLOURS + LABEL_BYTES), np.uint8)
    else:
        batch = np.zeros((config.inner.batch_size, config.model.seq_len + 1), np.int32)
    return tensors, batch, jax.eval_shape(jax.random.key, 0)
