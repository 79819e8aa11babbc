"""Configuration tree, its validation, its sources and the presets."""

from workbench.config.differences import diff
from workbench.config.groups import (
    DataConfig,
    InnerConfig,
    MachineConfig,
    ModelConfig,
    ScriptConfig,
    UntilConfig,
    VirtualConfig,
)
from workbench.config.keys import flatten
from workbench.config.load import load, preset, presets
from workbench.config.presets import PRESETS
from workbench.config.schema import RunConfig
from workbench.config.toml_text import from_toml, to_toml
from workbench.errors import ConfigError

__all__ = [
    "PRESETS",
    "ConfigError",
    "DataConfig",
    "InnerConfig",
    "MachineConfig",
    "ModelConfig",
    "RunConfig",
    "ScriptConfig",
    "UntilConfig",
    "VirtualConfig",
    "diff",
    "flatten",
    "from_toml",
    "load",
    "preset",
    "presets",
    "to_toml",
]
