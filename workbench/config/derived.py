"""Defaults that depend on the kind of model and its data."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from workbench.config.aliases import word_of
from workbench.config.data_paths import join_paths
from workbench.config.groups import BUILT_IN_OPTIMIZERS, CUSTOM_NUMERICS, InnerConfig, ModelConfig
from workbench.config.hf.hub import HUB as HUB
from workbench.config.hf.hub import NO_PACKAGES as NO_PACKAGES
from workbench.config.hf.hub import file_of as file_of
from workbench.config.hf.pretrained import checkpoint_settings, parent_settings, with_pretrained
from workbench.config.hf.pretrained import facts_of as facts_of
from workbench.config.hf.tokenizer import NO_EOS, published_bos, with_tokenizer
from workbench.config.length import NO_LIMIT
from workbench.config.splits import count_classes

DIGITS_SIDE = 8
"""Side of the images of ``data.source = digits`` [pixels]."""
SCALED = 32
"""Side to which the images of a folder are scaled [pixels]."""
PATCH = 4
"""Side of a patch [pixels]."""

SCRIPT_CHECKPOINTS = "script.checkpoints"
SCRIPT_DEFAULTS = {"start_limit_s": 600.0, "inner.rate": 1.0, "rounds": NO_LIMIT, SCRIPT_CHECKPOINTS: 4}
"""Defaults of a run with a script: each learner starts an interpreter, and the rate is a factor on the script's own.

The highest ``rounds`` stands for no limit, until the script's trial has shown its length.
"""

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
    return LOSS_UNITS["decoder" if model.custom else model.kind]


def add_implied_settings(given: Mapping[str, Any]) -> dict[str, Any]:
    """Add the settings that a kind of model needs to those that a user gave, by dotted key.

    A vision transformer needs pictures, their classes, and patches that fill them. A checkpoint brings its
    architecture and tokenizer.

    >>> add_implied_settings({"model.kind": "vit"})
    {'data.source': 'digits', 'data.holdout_every': 5, 'eval_batches': 45, 'model.context': 16, 'model.kind': 'vit'}
    """
    if given.get("script.command"):
        if "snapshot_every" in given:  # also in a stored configuration, which leaves a 0 out
            given = {SCRIPT_CHECKPOINTS: 0, **given}
        return {**SCRIPT_DEFAULTS, **given}
    if given.get("data.path") and "data.source" not in given:
        given = {**given, "data.source": "path", "data.path": join_paths(given["data.path"])}
    if given.get("model.pretrained"):
        given = _with_bos(with_tokenizer(with_pretrained(given)), given)
        if given.get("model.kind") == "gpt2" and not given.get("data.eos_token"):
            given = {**given, "data.eos_token": NO_EOS}  # earlier releases accepted a tokenizer without one
    if _has_custom_step(given):
        # It comes last, so that a refusal names the key that the user gave.
        given = {**given, "model.numerics": given.get("model.numerics", CUSTOM_NUMERICS)}
    if given.get("model.kind") != "vit" or given.get("data.own"):
        return with_tokenizer(given)
    more: dict[str, Any] = {"data.source": "digits", "data.holdout_every": 5, "eval_batches": 45}
    if path := given.get("data.path"):
        more = {
            "data.files": "pictures",
            "data.pixels": SCALED,
            "model.patch": PATCH,
            "model.classes": count_classes(path),
        }
    values = {**more, **given}
    patches = values.get("data.pixels", DIGITS_SIDE) // max(1, values.get("model.patch", 2))
    return {**more, "model.context": patches**2, **given}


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


def implied_changes(
    changes: Mapping[str, Any], current: Mapping[str, Any], defaults: Mapping[str, Any]
) -> dict[str, Any]:
    """Complete changes to the ``current`` settings, as if all were given in one command.

    Values that differ from the preset's ``defaults`` count as given, unless they follow from what is being replaced.
    """
    chosen = {key: value for key, value in current.items() if value != defaults[key]}
    stale: set[str] = set()
    if current["data.tokenizer"] and changes.get("data.tokenizer") not in (None, current["data.tokenizer"]):
        stale |= {"data.bos_token", "data.eos_token", "model.vocab"}
    if current["model.pretrained"]:
        inherited = checkpoint_settings(current["model.pretrained"])
        stale |= {key for key, value in inherited.items() if current.get(key) == value}
        if changes.get("model.pretrained") not in (None, current["model.pretrained"]):
            stale |= {"data.bos_token", "data.eos_token"}
    given = {key: value for key, value in chosen.items() if key not in stale} | dict(changes)
    settings = {key: defaults[key] for key in stale} | add_implied_settings(given)
    return {key: value for key, value in settings.items() if key in changes or value != current.get(key)}


def implied_numerics(changes: Mapping[str, Any], current: Mapping[str, Any]) -> dict[str, int]:
    """Return the ``model.numerics`` that another model or inner optimiser brings."""
    values = {**current, **changes}
    has_new_model = values["model.own"] != current["model.own"] and not values["model.pretrained"]
    has_new_optimizer = values["inner.optimizer"] != current["inner.optimizer"]
    if current["model.numerics"] == 1 or not (has_new_model or has_new_optimizer):
        return {}
    return {"model.numerics": CUSTOM_NUMERICS if _has_custom_step(values) else ModelConfig.numerics}


def _has_custom_step(values: Mapping[str, Any]) -> bool:
    """Return whether some settings name a custom model, or an inner optimiser that is not built in."""
    optimizer = values.get("inner.optimizer", InnerConfig.optimizer)
    is_built_in = isinstance(optimizer, str) and word_of(optimizer.strip(), BUILT_IN_OPTIMIZERS) in BUILT_IN_OPTIMIZERS
    return bool(values.get("model.own")) or not is_built_in


def needs_completing(changes: Mapping[str, Any], current: Mapping[str, Any]) -> bool:
    """Return whether other settings may follow from these changes; a corpus that only moves implies none."""
    first_corpus = bool(changes.get("data.path")) and current["data.source"] != "path" and "data.source" not in changes
    # A caller who counts the patches has spelled the model out, as earlier releases required, and keeps that result.
    vision = changes.get("model.kind") == "vit" != current["model.kind"] and "model.context" not in changes
    first_script = bool(changes.get("script.command")) and not current["script.command"]
    return (
        first_corpus or vision or first_script or any(changes.get(key, current[key]) != current[key] for key in SOURCES)
    )
