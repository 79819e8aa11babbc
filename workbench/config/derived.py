"""Defaults that depend on the kind of model and its data."""

from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from typing import Any

from workbench.config.data_paths import join_paths
from workbench.config.defaults import preset_defaults
from workbench.config.groups import BUILT_IN_OPTIMIZERS, CUSTOM_NUMERICS, InnerConfig, ModelConfig, revision_for
from workbench.config.hf.hub import HUB as HUB
from workbench.config.hf.hub import file_of as file_of
from workbench.config.hf.hub import pinned
from workbench.config.hf.pretrained import FINE_TUNING, checkpoint_settings, parent_settings, with_pretrained
from workbench.config.hf.pretrained import facts_of as facts_of
from workbench.config.hf.tokenizer import NO_EOS, pinned_tokenizer, published_bos, with_tokenizer
from workbench.config.keys import COMMAND
from workbench.config.length import NO_LIMIT
from workbench.config.splits import count_classes
from workbench.errors import ConfigError

DIGITS_SIDE = 8
"""Side of the images of ``data.source = digits`` [pixels]."""
SCALED = 32
"""Side to which the images of a folder are scaled [pixels]."""
PATCH = 4
"""Side of a patch [pixels]."""
DIGITS_DEFAULTS: dict[str, Any] = {
    "data.source": "digits",
    "data.holdout_every": 5,
    "eval_batches": 45,
    "model.seq_len": 16,
}

SCRIPT_CHECKPOINTS = "script.checkpoints"
SCRIPT_DEFAULTS = {
    "start_limit_s": 600.0,
    "inner.learning_rate": 1.0,
    "rounds": NO_LIMIT,
    SCRIPT_CHECKPOINTS: 4,
    "model.numerics": CUSTOM_NUMERICS,
}
"""Defaults of a run with a script: each learner starts an interpreter, and the rate is a factor on the script's own.

The highest ``rounds`` stands for no limit, until the script's trial has shown its length.
"""

DATA_REVISION = "data.revision"
SOURCES = ("model.pretrained", "model.from_scratch", "data.tokenizer")
"""Settings from which others follow."""
LOSS_UNITS = {"decoder": "nats per byte", "moe": "nats per byte", "vit": "nats per image", "gpt2": "nats per token"}
"""Unit of the losses of each kind of model."""


def loss_unit(model: Any, data: Any, script: Any = None) -> str:
    """Return the unit of a run's losses, from its groups of settings; "nats" for custom batches and for a script."""
    if data.custom or (script is not None and script.command):
        return "nats"
    if data.tokenized:
        return "nats per token"
    if model.custom:
        return LOSS_UNITS["decoder"]
    return LOSS_UNITS[model.kind]


def pin_source(key: str, value: Any) -> Any:
    """Return a value as a configuration holds it: a corpus, a checkpoint or a tokenizer by its full path or commit."""
    pins: dict[str, Callable[[str], str]] = {
        "data.path": join_paths,
        "model.pretrained": pinned,
        "data.tokenizer": pinned_tokenizer,
    }
    if value and key in pins:
        return pins[key](value)
    return value


def trainer_defaults(values: Mapping[str, Any]) -> dict[str, Any]:
    """Return the defaults that a script or a kind of model brings, as far as they are known without reading a file."""
    if values[COMMAND]:
        return dict(SCRIPT_DEFAULTS)
    if values["data.source"] == "digits":
        return dict(DIGITS_DEFAULTS)
    if values["model.pretrained"].startswith(HUB) and not values["model.from_scratch"]:
        return dict(FINE_TUNING)
    return {}


def default_revision(values: Mapping[str, Any]) -> dict[str, int]:
    """Return the ``data.revision`` of a new run with the data of these settings, by its key."""
    return {DATA_REVISION: revision_for(values["data.source"], values["data.files"])}


def imply_revision(changes: Mapping[str, Any], current: Mapping[str, Any]) -> dict[str, int]:
    """Return the ``data.revision`` that another kind of data brings. A corpus that only moves keeps its own."""
    revision = default_revision({**current, **changes})
    return {} if revision == default_revision(current) else revision


def complete_changes(
    changes: Mapping[str, Any], current: Mapping[str, Any], given_keys: Collection[str]
) -> dict[str, Any]:
    """Return some changes with the settings that follow from them, as if all settings were given in one command.

    Parameters
    ----------
    changes : mapping
        New values, by dotted key.
    current : mapping
        All settings before the changes.
    given_keys : collection of str
        Those of them that the user gave. They stay, unless they belong to a model or tokenizer that is being replaced.
    """
    completed = dict(changes)
    if changes.get("data.path") and "data.source" not in changes:
        completed |= {"data.source": "path", "data.path": join_paths(changes["data.path"])}
    if not _implies_settings(completed, current):
        return completed | _imply_numerics(completed, current)

    defaults = preset_defaults(current["preset"])
    inherited = _read_inherited(current)
    stale_keys = _list_stale_keys(completed, current) | {key for key in inherited if current[key] == inherited[key]}
    # Where a checkpoint brings another value, even the preset's was a choice. A stored run does not record that.
    kept_keys = {*given_keys, *(key for key in inherited if current[key] == defaults[key])}
    kept = {key: current[key] for key in kept_keys - stale_keys}
    settings = {key: defaults[key] for key in stale_keys} | add_implied_settings(kept | completed)
    completed = {key: value for key, value in settings.items() if key in completed or value != current.get(key)}
    return completed | _imply_numerics(completed, current)


def _implies_settings(changes: Mapping[str, Any], current: Mapping[str, Any]) -> bool:
    """Return whether some changes bring a first script or corpus, a vision model, or other `SOURCES`."""
    values = {**current, **changes}
    has_first_script = values[COMMAND] and not current[COMMAND]
    has_first_corpus = values["data.source"] == "path" != current["data.source"]
    names_vision_model = changes.get("model.kind") == "vit"
    has_other_source = any(values[key] != current[key] for key in SOURCES)
    return has_first_script or has_first_corpus or names_vision_model or has_other_source


def _list_stale_keys(changes: Mapping[str, Any], current: Mapping[str, Any]) -> set[str]:
    """Return the special tokens and the vocabulary of a tokenizer or checkpoint that is being replaced."""
    values = {**current, **changes}
    keys: set[str] = set()
    if current["data.tokenizer"] not in ("", values["data.tokenizer"]):
        keys |= {"data.bos_token", "data.eos_token", "model.vocab"}
    if current["model.pretrained"] not in ("", values["model.pretrained"]):
        keys |= {"data.bos_token", "data.eos_token"}
    return keys


def _read_inherited(current: Mapping[str, Any]) -> dict[str, Any]:
    """Return the settings that the current checkpoint brought; none without one."""
    inherited = {}
    if current["model.pretrained"]:
        with suppress(ConfigError):  # a checkpoint that has moved must remain replaceable
            inherited = checkpoint_settings(current["model.pretrained"])
    inherited_keys = inherited.keys() & current.keys()
    if current["model.from_scratch"]:
        inherited_keys -= {*FINE_TUNING, "seed"}
    return {key: inherited[key] for key in inherited_keys}


def add_implied_settings(given: Mapping[str, Any]) -> dict[str, Any]:
    """Add the settings that a kind of model needs to those that a user gave, by dotted key.

    A vision transformer needs pictures, their classes, and patches that fill them. A checkpoint brings its
    architecture and tokenizer.

    >>> add_implied_settings({"model.kind": "vit"})
    {'data.source': 'digits', 'data.holdout_every': 5, 'eval_batches': 45, 'model.seq_len': 16, 'model.kind': 'vit'}
    """
    settings = dict(given)
    if given.get(COMMAND):
        if "checkpoint_every" in given:  # also in a stored configuration, which leaves a 0 out
            settings.setdefault(SCRIPT_CHECKPOINTS, 0)
        return SCRIPT_DEFAULTS | settings

    if given.get("model.pretrained"):
        settings = _with_bos(with_tokenizer(with_pretrained(given)), given)
        if settings.get("model.kind") == "gpt2" and not settings.get("data.eos_token"):
            settings["data.eos_token"] = NO_EOS  # earlier releases accepted a tokenizer without one
    if _has_custom_step(settings):
        settings.setdefault("model.numerics", CUSTOM_NUMERICS)
    if settings.get("model.kind") == "vit" and not settings.get("data.custom"):
        return _with_pictures(settings)
    return with_tokenizer(settings)


def _with_pictures(given: dict[str, Any]) -> dict[str, Any]:
    """Add the data of a vision transformer, and as many patches as fill a picture."""
    defaults = DIGITS_DEFAULTS
    if path := given.get("data.path"):
        classes = count_classes(path)
        defaults = {"data.files": "pictures", "data.image_size": SCALED, "model.patch": PATCH, "model.classes": classes}
    settings = defaults | given
    patches = settings.get("data.image_size", DIGITS_SIDE) // max(1, settings.get("model.patch", ModelConfig.patch))
    return defaults | {"model.seq_len": patches**2} | given


def _with_bos(settings: dict[str, Any], given: Mapping[str, Any]) -> dict[str, Any]:
    """Add the BOS token of a checkpoint: the one that its run trained with, or that a published tokenizer adds."""
    if settings.get("data.bos_token") or not settings.get("data.tokenizer"):
        return settings
    parent = parent_settings(settings["model.pretrained"])
    if parent is None:
        return settings | {"data.bos_token": published_bos(settings["data.tokenizer"])}
    if given.get("model.from_scratch") and given.get("data.tokenizer"):  # the parent's token may not be in it
        return settings
    return settings | {"data.bos_token": parent.get("data.bos_token", "")}


def _imply_numerics(changes: Mapping[str, Any], current: Mapping[str, Any]) -> dict[str, Any]:
    """Return the ``model.numerics`` that another model or inner optimiser brings."""
    values = {**current, **changes}
    has_new_model = values["model.custom"] != current["model.custom"] and not values["model.pretrained"]
    has_new_optimizer = values["inner.optimizer"] != current["inner.optimizer"]
    if "model.numerics" in changes or current["model.numerics"] == 1 or not (has_new_model or has_new_optimizer):
        return {}
    if _has_custom_step(values):
        return {"model.numerics": CUSTOM_NUMERICS}
    return {"model.numerics": ModelConfig.numerics}


def _has_custom_step(values: Mapping[str, Any]) -> bool:
    """Return whether some settings name a custom model, or an inner optimiser that is not built in."""
    optimizer = values.get("inner.optimizer", InnerConfig.optimizer)
    return bool(values.get("model.custom")) or optimizer not in BUILT_IN_OPTIMIZERS
