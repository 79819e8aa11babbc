"""A configuration and its changes, in the forms in which a caller passes them to a public function."""

import os
from collections.abc import Mapping
from pathlib import Path
from typing import Any, TypeGuard

from workbench.config.changes import NO_CHANGES, change_config
from workbench.config.keys import quote_value
from workbench.config.keywords import PresetName
from workbench.config.load import load
from workbench.config.schema import RunConfig
from workbench.config.sources import ConfigSources
from workbench.config.typed_settings import read_settings
from workbench.errors import ConfigError

type ConfigLike = RunConfig | PresetName | str | os.PathLike[str] | Mapping[str, Any]
"""A configuration, the name of a preset, a TOML file of settings, or settings by key."""


def resolve_config(
    config: ConfigLike | None, settings: Mapping[str, Any] = NO_CHANGES, trust: bool = False
) -> RunConfig:
    """Return the configuration that an argument ``config`` stands for, with the ``settings`` typed beside it.

    A file and its settings combine as ``--config`` and ``--set`` do. The code that it names needs ``trust``.

    >>> resolve_config("lab-4").rounds, resolve_config({"preset": "lab-4"}, {"rounds": 8}).rounds
    (160, 8)
    """
    if config is None:
        return load(**settings)
    if isinstance(config, str | os.PathLike) and Path(config).suffix.lower() == ".toml":
        return ConfigSources(toml=Path(config), overrides=settings, trust=trust).build()
    return change_config(_resolve_base(config), read_settings(settings))


def _resolve_base(config: ConfigLike) -> RunConfig:
    if isinstance(config, RunConfig):
        return config
    if _is_settings(config):
        return load(**config)
    if isinstance(config, str) and len(Path(config).parts) == 1:
        return load(config)
    if isinstance(config, os.PathLike):
        config = os.fspath(config)
    if hasattr(config, "config") and hasattr(config, "advice"):  # a Situation, which lies in a higher layer
        message = "a situation is more than a configuration; give config=situation.config, faults=situation.faults"
        raise ConfigError(message, code="wrong_type", key="config")
    raise ConfigError(
        f"config = {quote_value(config)} is no configuration; allowed: a RunConfig, the name of a preset, a dict of "
        "settings, or a TOML file such as a run's config.toml",
        code="wrong_type",
        key="config",
    )


def join_changes(changes: object, keywords: Mapping[str, Any]) -> dict[str, Any]:
    """Return the settings of a call ``f(changes, **keywords)``; a keyword overrides the same key of ``changes``."""
    if _is_settings(changes):
        return {**changes, **keywords}
    if changes is None or (isinstance(changes, str | list | tuple) and not changes):
        return dict(keywords)
    raise ConfigError(
        f'changes = {quote_value(changes)} is no dict of settings; allowed: keywords, as in merge="mean", '
        'or a dict, as in {"inner.learning_rate": 0.01}',
        code="wrong_type",
        key="changes",
    )


def _is_settings(value: Any) -> TypeGuard[Mapping[str, Any]]:
    """Return whether ``**value`` gives settings, as a dict does, and also a row of a DataFrame."""
    return hasattr(value, "keys") and all(isinstance(key, str) for key in value.keys())  # noqa: SIM118
