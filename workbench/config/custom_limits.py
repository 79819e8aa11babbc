"""Settings that a custom model or custom data cannot follow. Those of a script are in `script_limits`."""

import re
from collections.abc import Collection, Mapping
from typing import Any

from workbench.config.capabilities import makes_batches
from workbench.config.combinations import FIXED
from workbench.config.examples import names_examples
from workbench.config.schema import RunConfig
from workbench.errors import ConfigError

CUSTOM_MODEL = "a custom model"
DATA_FUNCTION = "a data function"
EXAMPLES = "examples in memory"

_ARCHITECTURE = re.compile(r"model\.(layers|width|(kv_)?heads|head_dim|mlp|norm_eps|rope_|qk|tie_embeddings)")
"""Beginnings of the keys that only a built-in model reads."""
_CORPUS = ("model.seq_len", "data.source", "data.path", "data.shards", "data.sampling")
_BATCHING = ("inner.batch_size", "eval_batch", "data.holdout_every")
"""Keys by which the run deals out a corpus or examples."""


def find_ignoring_part(key: str, values: Mapping[str, Any]) -> str | None:
    """Return the kind of custom part for which a setting has no effect among all ``values``; None if it has one."""
    if key in ("inner.batch_size", "model.layers") and values.get("work", FIXED) != FIXED:  # a work policy reads them
        return None
    if key == "inner.batch_size" and values.get("global_batch"):  # it converts that into calls of the function
        return None
    if values.get("model.custom") and _ARCHITECTURE.match(key):
        return CUSTOM_MODEL

    data = values.get("data.custom")
    if not data or (key == "model.seq_len" and values["model.kind"] == "vit"):  # which embeds so many positions
        return None
    if names_examples(data):
        return EXAMPLES if key in _CORPUS else None
    return DATA_FUNCTION if key in _CORPUS + _BATCHING else None


def check_batch_change(config: RunConfig, keys: Collection[str]) -> None:
    """Refuse a change of the batch size during a run whose batches keep their size."""
    if "inner.batch_size" in keys and not makes_batches(config):
        raise ConfigError(
            "inner.batch_size cannot change, because custom batches keep their size; "
            "change inner.gradient_accumulation_steps instead",
            code="conflict",
            key="inner.batch_size",
        )
