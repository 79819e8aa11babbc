"""Checkpoint that a new run starts from: frozen and checked before its corpus is tokenized."""

from copy import replace
from pathlib import Path

from workbench.config import RunConfig
from workbench.config.hf.pretrained import is_run, parent_settings, published_origin
from workbench.config.toml_text import restore_config
from workbench.datasets import open_text
from workbench.errors import ConfigError
from workbench.tape.checkpoints.weights import stored_weights, write_safetensors
from workbench.utils.files import replacing


def resolve_pretrained(config: RunConfig) -> RunConfig:
    """Return the configuration that a new run records; `ConfigError` if it does not fit ``model.pretrained``."""
    if not config.model.pretrained:
        return config
    from workbench.models.building import manifest  # loads JAX, but no device
    from workbench.models.pretrained import check_pretrained
    from workbench.training.tensors.run_tensors import frozen_tensors

    config = _with_origin(_with_frozen_parent(config))
    # The code of a custom model may take a device from the learners; its tensors are checked when they are loaded.
    check_pretrained(config, [] if config.model.custom else [tensor.name for tensor in manifest(config.model)])
    if not config.model.custom:
        frozen_tensors(config.model)  # refuses a wrong pattern
    if _needs_token_shards(config) and not open_text(config.data).tokenized:
        raise ConfigError(
            f"{config.model.pretrained} reads token ids and has no tokenizer; add --tokenizer, or give token shards",
            code="conflict",
            key="data.tokenizer",
        )
    return config


def _with_origin(config: RunConfig) -> RunConfig:
    """Record where a GPT-2 has its sizes from, so that they are known without the runs that it descends from."""
    model = config.model
    is_needed = model.kind == "gpt2" and parent_settings(model.pretrained) is not None
    return replace(config, model=replace(model, origin=published_origin(model.pretrained) if is_needed else ""))


def _needs_token_shards(config: RunConfig) -> bool:
    if config.data.tokenizer or config.data.custom or config.model.kind == "gpt2":
        return False
    parent = parent_settings(config.model.pretrained)
    return parent is None or restore_config(parent).data.tokenized


def _with_frozen_parent(config: RunConfig) -> RunConfig:
    """If ``model.pretrained`` is a run, export its weights to its ``checkpoints/`` and name that file instead.

    The parent may train on, while a replay of the new run needs the weights of this moment.
    """
    if not is_run(config.model.pretrained) or config.model.from_scratch:
        return config
    weights = stored_weights(config.model.pretrained)
    path = Path(config.model.pretrained, "checkpoints", f"{weights.digest}.safetensors").resolve()
    if not path.exists():
        try:
            path.parent.mkdir(mode=0o700, exist_ok=True)
            with replacing(path) as draft:
                write_safetensors(weights, draft)
        except OSError as error:
            raise ConfigError(f"{error}; export the run elsewhere (--format safetensors) and give that file") from error
    return replace(config, model=replace(config.model, pretrained=str(path)))
