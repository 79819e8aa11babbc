"""A run's fragmentation, its initial weights, and its frozen tensors, which are in no fragment."""

from __future__ import annotations

from functools import lru_cache

import jax
import numpy as np

from workbench.algorithms.flat_tensors import flatten, tensors_by_name
from workbench.algorithms.fragments import Fragmentation, TensorSpec, fragment, split_tables
from workbench.algorithms.rng import sub_seed
from workbench.algorithms.row_blocks import cut_blocks
from workbench.config import ModelConfig, RunConfig
from workbench.models.building import Parameters, initial_values, manifest
from workbench.models.custom import custom_model
from workbench.models.freezing import select_frozen, split_patterns
from workbench.models.numerics import numerics_of


def frozen_tensors(model: ModelConfig) -> tuple[TensorSpec, ...]:
    """Return the tensors that a custom model or ``model.frozen`` freezes; `ConfigError` for a wrong pattern."""
    declared = custom_model(model).frozen if model.own else ()
    patterns = (*declared, *split_patterns(model.frozen))
    return select_frozen(manifest(model), patterns) if patterns else ()


def trained_tensors(model: ModelConfig) -> tuple[TensorSpec, ...]:
    """Return the tensors that are not frozen, in the order of their names."""
    frozen = set(frozen_tensors(model))
    return tuple(tensor for tensor in manifest(model) if tensor not in frozen)


def fragmentation_of(config: RunConfig) -> Fragmentation:
    return _fragmentation(config.model, config.fragments, config.fragmentation)


@lru_cache(maxsize=16)
def _fragmentation(model: ModelConfig, fragments: int, rule: str) -> Fragmentation:
    tensors = trained_tensors(model)
    splits = rule == "balanced" and numerics_of(model).splits_large_tables
    return fragment(split_tables(tensors, fragments) if splits else tensors, fragments, rule)


def initial_weights(config: RunConfig) -> list[np.ndarray]:
    """Return the initial weights of a run, flat float32 (size,) for each fragment: a pure function of model, seed and
    fragmentation.
    """
    values = initial_values(config.model, sub_seed(config.seed, "weights"))
    fragmentation = fragmentation_of(config)
    values = cut_blocks(values, [spec.name for spec in fragmentation.tensors])
    return [flatten(values, fragmentation.layout(p)) for p in range(config.fragments)]


def frozen_values(config: RunConfig) -> dict[str, np.ndarray]:
    """Return the frozen tensors of a run, float32 by name: a pure function of model and seed, as `initial_weights`."""
    tensors = frozen_tensors(config.model)
    values = initial_values(config.model, sub_seed(config.seed, "weights")) if tensors else {}
    return {tensor.name: values[tensor.name] for tensor in tensors}


def all_tensors(flats: list[np.ndarray], fragmentation: Fragmentation) -> Parameters:
    """Return flat fragments as whole tensors on the device, copied, so that the flat arrays may be overwritten."""
    return jax.device_put({name: value.copy() for name, value in tensors_by_name(fragmentation, flats).items()})
