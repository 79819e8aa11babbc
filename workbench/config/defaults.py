"""The values that settings have unless the user gives them. Those of a kind of model are in `derived`."""

from collections.abc import Mapping
from typing import Any

from workbench.config.clipping import default_max_grad_norm
from workbench.config.examples import SPLIT_KEY, count_split_batches
from workbench.config.keys import SETTINGS
from workbench.config.presets import PRESETS
from workbench.utils.files import dotted

EVAL_BATCHES = "eval_batches"


def preset_defaults(name: str) -> dict[str, Any]:
    """Return all settings of a preset by dotted key; the defaults of `RunConfig` for any other name."""
    defaults = {key: setting.default for key, setting in SETTINGS.items()}
    if name not in PRESETS:
        return defaults
    return defaults | dotted(PRESETS[name]) | {"preset": name}


def following_defaults(values: Mapping[str, Any]) -> dict[str, Any]:
    """Return the defaults that follow other settings at every change, by dotted key.

    Clipping follows the inner optimiser, and an evaluation covers all of a validation split in memory.
    """
    defaults: dict[str, Any] = {"inner.max_grad_norm": default_max_grad_norm(values["inner.optimizer"])}
    if split_batches := count_split_batches(values[SPLIT_KEY], values["eval_batch"]):
        defaults[EVAL_BATCHES] = split_batches
    return defaults
