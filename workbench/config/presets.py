"""Presets: named starting points for a configuration."""

from typing import Any

from workbench.errors import ConfigError

_LLAMA: dict[str, Any] = {"model.vocab": 49152, "model.tie_embeddings": True, "model.norm_eps": 1e-5}
LARGE_MODEL_TIMEOUTS = {
    "heartbeat_limit_s": 10.0,
    "pull_limit_min_s": 2.0,
    "start_limit_s": 600.0,
    "state_limit_s": 600.0,
}
"""Limits for a model whose fragments and states take seconds to copy, and whose step takes minutes to compile."""
_ACCELERATED: dict[str, Any] = {
    "model.dtype": "bf16",
    "model.remat": True,
    "sync_interval": 24,
    "fragments": 24,
    "eval_every": 1000,
    "eval_batches": 32,
    "checkpoint_every_s": 1800.0,
    **LARGE_MODEL_TIMEOUTS,
}

PRESETS: dict[str, dict[str, Any]] = {
    "tiny-4": {"learners": 4, "rounds": 900, "checkpoint_every": 120},
    "small-8": {"learners": 8, "rounds": 600, "checkpoint_every": 120},
    "lab-4": {
        "learners": 4,
        "rounds": 160,
        "fragments": 4,
        "checkpoint_every": 40,
        "eval_every": 8,
        "eval_batches": 2,
        "eval_batch": 64,
        "data.source": "workbench_manual",
        "machine.min_step_s": 0.1,  # as long as a step in virtual time
        "inner": {"batch_size": 4, "learning_rate": 0.01, "warmup_steps": 10},
        "model": {"layers": 1, "width": 32, "mlp": 64, "seq_len": 32},
    },
    "storm": {
        "learners": 8,
        "rounds": 5000,
        "grace_cap_steps": 1.5,
        "eligibility": "paced",
        "checkpoint_every_s": 60.0,
        "eval_every": 100,
        "inner": {"batch_size": 8, "lr_schedule": "constant"},
        "model": {"layers": 2, "width": 64, "heads": 2, "kv_heads": 1, "mlp": 128, "seq_len": 64},
    },
    "llama-20m": {
        **_LLAMA,
        "learners": 2,
        "rounds": 2000,
        "checkpoint_every": 600,
        "eval_every": 100,
        "eval_batches": 8,
        "inner": {"batch_size": 4, "learning_rate": 2e-3},
        "model": {"layers": 8, "width": 256, "heads": 4, "kv_heads": 2, "mlp": 1024, "seq_len": 256},
    },
    "llama-150m": {
        **_LLAMA,
        **_ACCELERATED,
        "rounds": 24_000,
        "inner": {"batch_size": 8, "gradient_accumulation_steps": 4, "learning_rate": 6e-4, "warmup_steps": 1000},
        "model": {"layers": 12, "width": 896, "heads": 14, "kv_heads": 14, "mlp": 2176, "seq_len": 1024},
    },
    "llama-1b": {
        **_LLAMA,
        **_ACCELERATED,
        "rounds": 40_000,
        "model.remat_policy": "keep_matmuls",
        "inner": {"batch_size": 4, "gradient_accumulation_steps": 16, "learning_rate": 3e-4, "warmup_steps": 2000},
        "model": {"layers": 16, "width": 2048, "heads": 32, "kv_heads": 8, "mlp": 8192, "seq_len": 2048},
    },
}
"""Keys that differ from `RunConfig`'s defaults, by preset."""


def refuse_unused_preset(name: object) -> None:
    """Refuse a call that would record the name of a preset without its values. Any other name is a mere label."""
    if isinstance(name, str) and name in PRESETS:
        line = f"preset = {name!r} would only rename this configuration; start from wb.preset({name!r})"
        raise ConfigError(line, code="conflict", key="preset")
