"""Differences of a configuration from another one, and from the preset that it began from."""

from typing import Any

from workbench.config.attention import XLA, depends_on_device
from workbench.config.changes import ConfigDraft, build_config
from workbench.config.chosen_method import ChosenMethod
from workbench.config.clipping import default_max_grad_norm
from workbench.config.defaults import preset_defaults
from workbench.config.derived import SCRIPT_CHECKPOINTS, SCRIPT_DEFAULTS, default_revision
from workbench.config.keys import flatten
from workbench.config.schema import RunConfig
from workbench.utils.keys.redactor import KeyRedactor


def diff(a: RunConfig, b: RunConfig) -> dict[str, tuple[Any, Any]]:
    """Return the keys whose values differ, with the value in ``a`` and the value in ``b``."""
    values = flatten(b)
    return {key: (value, values[key]) for key, value in flatten(a).items() if value != values[key]}


def show_settings(config: RunConfig) -> dict[str, Any]:
    """Return all settings for anything that a person sees or passes on: without the keys in a command or an option."""
    shown: dict[str, Any] = KeyRedactor(command=config.script.command).data(flatten(config))
    return shown


def show_changes(base: RunConfig, config: RunConfig) -> dict[str, tuple[Any, Any]]:
    """Return `diff` with the values of `show_settings`."""
    base_values = show_settings(base)
    values = show_settings(config)
    return {key: (base_values[key], values[key]) for key in diff(base, config)}


def find_preset(config: RunConfig) -> RunConfig:
    """Return the preset that a configuration began from; the defaults if it names none that exists."""
    return ConfigDraft.of_preset(config.preset).build()


def starting_point(config: RunConfig) -> RunConfig:
    """Return the configuration against which a run's choices show: its preset, or the defaults for its trainer."""
    values = preset_defaults(config.preset) | default_revision(flatten(config))
    values["inner.max_grad_norm"] = default_max_grad_norm(config.inner.optimizer)
    if config.script.command:
        values |= SCRIPT_DEFAULTS

    # Earlier releases had these defaults, and sweeps save no checkpoints either.
    if config.model.attention == XLA and not depends_on_device(config.model):
        values["model.attention"] = XLA
    if not config.checkpoint_every:
        values["checkpoint_every"] = 0
    if config.script.command:
        values["model.numerics"] = config.model.numerics
    if not config.script.checkpoints:
        values[SCRIPT_CHECKPOINTS] = 0
    return build_config(values, ChosenMethod())
