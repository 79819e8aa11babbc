"""The settings on which the checks work, unless the caller gives others."""

from collections.abc import Mapping
from typing import Any

from workbench.config import RunConfig
from workbench.config.arguments import ConfigLike, resolve_config
from workbench.config.changes import change_config

TINY = {
    "learners": 4,
    "rounds": 24,
    "sync_interval": 4,
    "fragments": 2,
    "eval_every": 0,  # an evaluation is a second program to compile
    "eval_batches": 1,
    "data.source": "workbench_manual",
    "inner.batch_size": 4,
    "inner.learning_rate": 0.01,
    "inner.warmup_steps": 4,
    "model.layers": 1,
    "model.width": 16,
    "model.heads": 2,
    "model.kv_heads": 1,
    "model.mlp": 32,
    "model.seq_len": 16,
}
"""A transformer that compiles in a moment, and a run of about five virtual seconds."""


def build_tiny_config(config: ConfigLike | None, settings: Mapping[str, Any]) -> RunConfig:
    """Return the configuration for a caller's ``config`` and ``settings``.

    Loose settings, also those in a dict, change `TINY`. A `RunConfig`, a preset or a file takes its place.
    """
    if isinstance(config, Mapping):
        return build_tiny_config(None, {**config, **settings})
    if config is None and "preset" not in settings:
        config = change_config(RunConfig(), derived=TINY)  # as defaults, they give way to a method or a budget
    return resolve_config(config, settings)
