"""A run's fragmentation, its initial weights, and its frozen tensors, which are in no fragment."""

from pathlib import Path

import jax
import numpy as np

from workbench.algorithms.companions import is_companion
from workbench.algorithms.flat_tensors import flatten, tensors_by_name
from workbench.algorithms.fragments import Fragmentation
from workbench.algorithms.rng import sub_seed
from workbench.algorithms.row_blocks import cut_blocks
from workbench.config import ModelConfig, RunConfig, from_toml
from workbench.config.capabilities import builds_model
from workbench.config.hf.pretrained import is_export
from workbench.models.building import Parameters, initial_values
from workbench.training.checkpoints.checkpoint_files import initial_path, load_initial
from workbench.training.checkpoints.frozen_file import load_frozen
from workbench.training.script.start import load_description, stored_frozen, stored_params
from workbench.training.tensors.run_tensors import fragments_of, frozen_tensors_of
from workbench.utils.files import read_text


def fragmentation_of(config: RunConfig, source: Path | None = None) -> Fragmentation:
    """Return the fragments of a run; a script's tensors are read from ``source``, as for `initial_weights`."""
    if not builds_model(config):
        return load_description(source).cut(config.fragments, config.fragmentation)
    return fragments_of(config)


def initial_weights(config: RunConfig, source: Path | None = None) -> list[np.ndarray]:
    """Return the initial weights, flat float32 (size,) for each fragment: a function of model, seed and fragmentation.

    ``source`` is the folder of a run with the same start. Weights that came from another run are read from there, so
    that the other run is not needed. So are a script's.
    """
    fragmentation = fragmentation_of(config, source)
    names = [spec.name for spec in fragmentation.tensors if not is_companion(spec.name)]
    values = cut_blocks(_initial_values(config, source), names)
    values |= {spec.name: np.zeros(spec.shape, np.float32) for spec in fragmentation.tensors if is_companion(spec.name)}
    return [flatten(values, fragmentation.layout(p)) for p in range(config.fragments)]


def frozen_values(config: RunConfig, source: Path | None = None) -> dict[str, np.ndarray]:
    """Return the frozen tensors of a run by name, each in its own dtype; see `initial_weights`."""
    if not builds_model(config):
        return stored_frozen(source)
    tensors = frozen_tensors_of(config)
    values = _initial_values(config, source) if tensors else {}
    return {tensor.name: values[tensor.name] for tensor in tensors}


def starts_from_run(model: ModelConfig) -> bool:
    """Return whether the initial weights are another run's, which only a copy in the new run's folder preserves."""
    return bool(model.pretrained) and not model.from_scratch and is_export(model.pretrained)


def _initial_values(config: RunConfig, source: Path | None) -> dict[str, np.ndarray]:
    if not builds_model(config):
        return stored_params(source)
    if source is not None and starts_from_run(config.model) and initial_path(source).exists():
        recorded = from_toml(read_text(source / "config.toml", "the configuration"))
        if recorded.model.pretrained == config.model.pretrained:
            fragmentation = fragmentation_of(recorded)  # a what-if may have another
            frozen = load_frozen(source) if frozen_tensors_of(recorded) else {}
            return tensors_by_name(fragmentation, load_initial(source, fragmentation.sizes)) | frozen
    return initial_values(config.model, sub_seed(config.seed, "weights"))


def all_tensors(flats: list[np.ndarray], fragmentation: Fragmentation) -> Parameters:
    """Return flat fragments as whole tensors on the device, copied, so that the flat arrays may be overwritten."""
    return jax.device_put({name: value.copy() for name, value in tensors_by_name(fragmentation, flats).items()})
