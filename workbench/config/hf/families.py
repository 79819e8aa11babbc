"""Families of transformers whose models are our decoder with some options, and their ``config.json`` for an export."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from workbench.config.groups import ModelConfig
from workbench.errors import ConfigError

LLAMA_KEYS = {
    "layers": "num_hidden_layers",
    "width": "hidden_size",
    "heads": "num_attention_heads",
    "kv_heads": "num_key_value_heads",
    "mlp": "intermediate_size",
    "vocab": "vocab_size",
    "rope_base": "rope_theta",
    "norm_eps": "rms_norm_eps",
    "tie_embeddings": "tie_word_embeddings",
}
"""Key of ``config.json``, in every family, for each field of `ModelConfig`."""
LLAMA3_ROPE_KEYS = {
    "rope_factor": "factor",
    "rope_original_context": "original_max_position_embeddings",
    "rope_low_freq_factor": "low_freq_factor",
    "rope_high_freq_factor": "high_freq_factor",
}
"""The same within ``rope_scaling`` or ``rope_parameters``."""


@dataclass(frozen=True)
class DecoderFamily:
    """A ``model_type`` of transformers."""

    model_class: str
    defaults: Mapping[str, Any]  # what its configuration class takes for a missing key
    qkv_bias: bool = False
    qk_norm: bool = False


_QWEN_DEFAULTS = {
    "vocab_size": 151_936,
    "num_key_value_heads": 32,
    "max_position_embeddings": 32_768,
    "use_sliding_window": False,
    "sliding_window": 4096,
    "max_window_layers": 28,
}
FAMILIES = {
    "llama": DecoderFamily("LlamaForCausalLM", {"vocab_size": 32_000, "max_position_embeddings": 2048}),
    "mistral": DecoderFamily(
        "MistralForCausalLM",
        {"vocab_size": 32_000, "num_key_value_heads": 8, "max_position_embeddings": 131_072, "sliding_window": 4096},
    ),
    "qwen2": DecoderFamily("Qwen2ForCausalLM", _QWEN_DEFAULTS, qkv_bias=True),
    "qwen3": DecoderFamily("Qwen3ForCausalLM", {**_QWEN_DEFAULTS, "head_dim": 128}, qk_norm=True),
}
"""Families by ``model_type``; Qwen2.5 is ``qwen2``."""


def export_type(model: ModelConfig) -> str:
    """Return ``model.hf_type`` if that family can express the decoder, else the first that can.

    >>> export_type(ModelConfig()), export_type(ModelConfig(qk_norm=True))
    ('llama', 'qwen3')
    """
    for model_type in (model.hf_type, *FAMILIES):
        if _can_express(model_type, model):
            return model_type
    options = " and ".join(
        f"model.{name}" for name in ("qkv_bias", "qk_norm", "sliding_window") if getattr(model, name)
    )
    raise ConfigError(f"transformers has no architecture with {options}; allowed: --format safetensors or orbax")


def _can_express(model_type: str, model: ModelConfig) -> bool:
    family = FAMILIES[model_type]
    if model.sliding_window and model_type != "mistral":
        return False
    if model.width % model.heads and model_type == "llama":  # LlamaConfig refuses this even with a head_dim
        return False
    return (family.qkv_bias, family.qk_norm) == (model.qkv_bias, model.qk_norm)


def decoder_config(model: ModelConfig) -> dict[str, Any]:
    """Return the architecture for a ``config.json``, in the spelling of transformers 4, which 5 reads too."""
    model_type = export_type(model)
    config = {
        "architectures": [FAMILIES[model_type].model_class],
        "model_type": model_type,
        "hidden_act": "silu",
        "head_dim": model.head_size,
        **{key: getattr(model, field) for field, key in LLAMA_KEYS.items()},
    }
    if model.rope_scaling == "llama3":
        scaling = {key: getattr(model, field) for field, key in LLAMA3_ROPE_KEYS.items()}
        config["rope_scaling"] = {"rope_type": "llama3", **scaling}
    if model_type != "llama":
        config["sliding_window"] = model.sliding_window or None  # a missing key means 4096
    return config
