"""Settings that follow from ``model.pretrained``: a published model, a run, or a run's safetensors export."""

from collections.abc import Mapping
from functools import lru_cache
from pathlib import Path
from typing import Any

from workbench.config import registry
from workbench.config.groups import CUSTOM_NUMERICS
from workbench.config.hf.architectures import architecture_settings, gpt2_sizes
from workbench.config.hf.hub import CONFIG, HUB, TOKENIZER, file_of, open_safetensors, pinned
from workbench.config.presets import LARGE_MODEL_TIMEOUTS
from workbench.config.stored_keys import with_documented_keys
from workbench.errors import ConfigError
from workbench.utils.files import read_text, read_toml
from workbench.utils.keys.variables import HIDDEN
from workbench.utils.stored_versions import check_known

FINE_TUNING: Mapping[str, Any] = {"inner.learning_rate": 5e-5, "eval_batches": 8}
"""Defaults with published weights: a low learning rate, and short evaluations because these models are large."""
INHERITED = ("data.tokenizer", "data.eos_token", "data.image_size", *FINE_TUNING)
"""Settings that a run takes from the run whose weights it starts from, beside ``model.*``."""
NOT_INHERITED = (
    "model.pretrained",
    "model.from_scratch",
    "model.numerics",
    "model.attention",
    "model.frozen",
    "model.origin",
)
LARGE_PARAMS = 50_000_000
"""Parameters in embedding and MLPs from which a checkpoint counts as large."""
EXPORT_FORMAT = "1"
"""Version of the metadata in a safetensors export (docs/design/files.md)."""


def is_run(name: str) -> bool:
    return bool(name) and Path(name, "config.toml").is_file() and not Path(name, CONFIG).exists()


def is_export(name: str) -> bool:
    """Return whether ``model.pretrained`` names one file, as ``--format safetensors`` writes it."""
    path = Path(name)
    return not name.startswith(HUB) and not path.is_dir() and (path.suffix == ".safetensors" or path.exists())


def parent_settings(name: str) -> dict[str, Any] | None:
    """Return the settings of the run that trained a checkpoint, by dotted key; None for a published model."""
    if is_run(name):
        settings = read_toml(read_text(Path(name, "config.toml"), "the configuration"), name)
    elif is_export(name):
        settings = _read_export_settings(name)
    else:
        return None
    check_known(name, "model.numerics", settings.get("model.numerics"), CUSTOM_NUMERICS)
    if settings.get("script.command"):
        raise ConfigError(
            f"{name} was trained by a script, whose model is none of the built-in ones; load it in that script",
            code="conflict",
            key="model.pretrained",
        )
    return with_documented_keys(settings)


def _read_export_settings(name: str) -> dict[str, Any]:
    if name.endswith(".json"):
        raise ConfigError(f"{name} is a file; give a folder that holds it as {CONFIG}")
    with open_safetensors(Path(name)) as file:
        metadata = file.metadata() or {}
    if not {"workbench_format", "config"} <= metadata.keys():
        raise ConfigError(
            f"{name} is not from workbench export --format safetensors; give the folder with its {CONFIG}"
        )
    check_known(name, "format", metadata["workbench_format"], int(EXPORT_FORMAT))
    if metadata["workbench_format"] != EXPORT_FORMAT:
        raise ConfigError(f"{name} is damaged: its format is {metadata['workbench_format']!r:.20}; export it again")
    return read_toml(metadata["config"], name)


def published_origin(name: str, of_weights: bool = False) -> str:
    """Return the published model that gave a checkpoint its architecture, or its weights; "" if there is none."""
    visited = set()
    while name and (settings := parent_settings(name)) is not None:
        if name in visited:
            raise ConfigError(f"{name} was overwritten by a run that started from it; put the original file back")
        visited.add(name)
        if of_weights and settings.get("model.from_scratch"):
            return ""
        if not of_weights and settings.get("model.origin"):
            return str(settings["model.origin"])
        name = settings.get("model.pretrained", "")
    return name


@lru_cache(maxsize=16)
def facts_of(name: str) -> dict[str, Any]:
    """Return the sizes of a GPT-2 checkpoint, by their keys in ``config.json``."""
    return gpt2_sizes(file_of(published_origin(name), CONFIG))


def checkpoint_settings(name: str) -> dict[str, Any]:
    """Return the architecture and tokenizer of a checkpoint, and the defaults for training it further."""
    parent = parent_settings(name)
    if parent is None:
        settings = {**architecture_settings(file_of(name, CONFIG)), **FINE_TUNING}
        settings |= _choose_timeouts(settings)
        if name.startswith(HUB):
            settings["data.tokenizer"] = name
        elif Path(name, TOKENIZER).is_file():
            settings["data.tokenizer"] = str(Path(name, TOKENIZER))
        return settings
    settings = {key: value for key, value in parent.items() if key.startswith("model.") or key in INHERITED}
    if not parent.get("data.custom"):  # whose seed may also decide its task and its validation set
        settings["seed"] = parent.get("seed", 0) + 1  # the parent's own would repeat its batches
    if parent.get("model.kind") == "gpt2" and not parent.get("data.tokenizer"):
        # Earlier releases did not record GPT-2's vocabulary and tokenizer.
        published = checkpoint_settings(published_origin(name))
        settings |= {key: value for key, value in published.items() if key not in FINE_TUNING}
    return {key: value for key, value in settings.items() if key not in NOT_INHERITED} | _choose_timeouts(settings)


def _choose_timeouts(settings: Mapping[str, Any]) -> dict[str, Any]:
    """Return the timeouts of the large presets, if the model is of their size."""
    vocab, layers, width, mlp = (settings.get(f"model.{name}", 0) for name in ("vocab", "layers", "width", "mlp"))
    if width * (vocab + 3 * layers * mlp) < LARGE_PARAMS:
        return {}
    return LARGE_MODEL_TIMEOUTS


def with_pretrained(given: Mapping[str, Any]) -> dict[str, Any]:
    """Pin ``model.pretrained``, so that a replay loads the same files, and add its settings to the given ones."""
    name = pinned(given["model.pretrained"])
    defaults = checkpoint_settings(name)
    is_gpt2 = defaults.get("model.kind") == "gpt2"
    if given.get("model.from_scratch"):
        dropped = {*FINE_TUNING, "seed"}
        if given.get("data.tokenizer") and not is_gpt2:
            dropped |= {"model.vocab", "data.eos_token"}  # they follow from that tokenizer
        defaults = {key: value for key, value in defaults.items() if key not in dropped}

    settings = {**defaults, **given, "model.pretrained": name}
    # A stored config.toml spells out every key: its bytes and their 256 ids are not a choice against the checkpoint.
    if not settings.get("data.tokenizer") and defaults.get("data.tokenizer"):
        settings["data.tokenizer"] = defaults["data.tokenizer"]
    if is_gpt2:
        settings["model.vocab"] = defaults["model.vocab"]
    if "model.custom" in given:
        return settings

    custom_model = settings.get("model.custom", "")
    if is_export(name) and HIDDEN in custom_model:
        raise ConfigError(f"{name} lacks a key among the options of its model; add --set model.custom=FILE.py:NAME")
    if not registry.has_sources(custom_model):
        raise ConfigError(
            f"{name} is a custom model, and stored code is not executed; add --set model.custom=FILE.py:NAME"
        )
    return settings
