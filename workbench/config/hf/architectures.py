"""Translation of a transformers ``config.json``, of a decoder family or GPT-2, into settings.

Every key is either read, known not to change the logits, or required to have the one value that we implement. Any other
is refused: ignoring it could train another model than the published one.
"""

import json
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any

from workbench.config.groups import ModelConfig
from workbench.config.hf.families import FAMILIES, LLAMA3_ROPE_KEYS, LLAMA_KEYS
from workbench.config.hf.hub import read_json
from workbench.errors import ConfigError

GPT2_SIZES = ("n_layer", "n_embd", "n_head", "n_positions", "vocab_size")

INERT = frozenset(
    {
        # provenance and loading
        "model_type",
        "architectures",
        "transformers_version",
        "transformers.js_config",
        "_name_or_path",
        "torch_dtype",
        "dtype",
        "_attn_implementation_autoset",
        "_flash_attn_2_enabled",
        "is_llama_config",
        "unsloth_version",
        "unsloth_fixed",
        # how the published model was initialised, and ways to compute the same result
        "initializer_range",
        "pretraining_tp",
        "gradient_checkpointing",
        "use_cache",
        "reorder_and_upcast_attn",
        "output_past",
        "output_attentions",
        "output_hidden_states",
        "return_dict",
        "chunk_size_feed_forward",
        # generation
        "bos_token_id",
        "eos_token_id",
        "pad_token_id",
        "task_specific_params",
        "do_sample",
        "max_length",
        "temperature",
        "top_k",
        "top_p",
        "max_sequence_length",
        "n_ctx",
        # classification heads, whose tensors are refused if a checkpoint has them
        "_num_labels",
        "num_labels",
        "id2label",
        "label2id",
        "problem_type",
        "summary_activation",
        "summary_first_dropout",
        "summary_proj_to_labels",
        "summary_type",
        "summary_use_proj",
        "predict_special_tokens",
    }
)
GPT2_DROPOUT = ("attn_pdrop", "embd_pdrop", "resid_pdrop")
"""Dropout rates, which every GPT-2 has. We train without dropout (docs/train/pretraining.md)."""
ROPE_KEYS = ("rope_parameters", "rope_scaling")
"""Keys of the table of RoPE's parameters in transformers 5 and 4."""


def architecture_settings(path: Path) -> dict[str, Any]:
    """Return the ``model.*`` settings for a ``config.json``; refuse a model that we would compute differently."""
    config = read_json(path)
    model_type = config.get("model_type")
    if isinstance(model_type, str) and model_type in FAMILIES:
        return _decoder_settings(config, path)
    if model_type == "gpt2":
        return _gpt2_settings(config, path)
    raise ConfigError(f"{path}: model_type = {model_type!r:.80} is not supported; allowed: {', '.join(FAMILIES)}, gpt2")


def _decoder_settings(config: dict[str, Any], path: Path) -> dict[str, Any]:
    family = FAMILIES[config["model_type"]]
    config = {"rope_theta": 10_000.0, "rms_norm_eps": 1e-6, "tie_word_embeddings": False, **family.defaults, **config}
    if config.get("num_key_value_heads") is None:
        config["num_key_value_heads"] = config.get("num_attention_heads")
    _check_sizes(config, (LLAMA_KEYS[name] for name in ("layers", "width", "heads", "kv_heads", "mlp", "vocab")), path)

    implemented: dict[str, tuple[Any, ...]] = {
        "hidden_act": ("silu", "swish"),
        "attention_bias": (False,),  # it would also give the output projection one
        "mlp_bias": (False,),
        "attention_dropout": (0, None),
        "rope_type": ("default",),
        "rope_interleaved": (False,),
        "partial_rotary_factor": (1, None),
        "use_mrope": (False,),
    }
    if family.qkv_bias:  # Qwen2 has its biases whatever this key says
        implemented["attention_bias"] = (False, True)
    _check_layer_types(config.get("layer_types"), path)
    if "sliding_window" not in family.defaults:
        implemented["sliding_window"] = (None,)
    known = {*LLAMA_KEYS.values(), *ROPE_KEYS, *family.defaults, "head_dim", "layer_types"}
    _check_keys(config, implemented, known, path)

    fields = {
        "kind": "decoder",
        "hf_type": config["model_type"],
        **{name: config[key] for name, key in LLAMA_KEYS.items()},
        "head_dim": _read_head_dim(config, path),
        "qkv_bias": family.qkv_bias,
        "qk_norm": family.qk_norm,
        "sliding_window": _read_sliding_window(config, path),
        **_read_rope_fields(config, path),
    }
    return {f"model.{name}": value for name, value in fields.items()}


def _read_head_dim(config: Mapping[str, Any], path: Path) -> int:
    """Return ``model.head_dim``: 0 where it is width over heads, so that it follows other sizes from scratch."""
    head_dim: int | None = config.get("head_dim")
    if head_dim is None:
        return 0
    _check_sizes(config, ["head_dim"], path)
    if head_dim * config["num_attention_heads"] == config["hidden_size"]:
        return 0
    return head_dim


def _check_layer_types(layer_types: Any, path: Path) -> None:
    if not isinstance(layer_types, list):
        layer_types = [layer_types]
    for layer_type in layer_types:
        if layer_type not in (None, "full_attention"):
            raise ConfigError(f"{path}: layer_types has {layer_type!r:.80}; allowed: full_attention")


def _read_sliding_window(config: Mapping[str, Any], path: Path) -> int:
    """Return the window of all layers [tokens], 0 for none; refuse one that only some layers may have."""
    # Where layer_types is given it decides, and it has been checked to name only full attention.
    if config.get("sliding_window") is None or config.get("layer_types"):
        return 0
    if config["model_type"] == "mistral":
        _check_sizes(config, ["sliding_window"], path)
        return int(config["sliding_window"])
    first_layer = config["max_window_layers"]
    if config["use_sliding_window"] and (type(first_layer) is not int or first_layer < config["num_hidden_layers"]):
        raise ConfigError(
            f"{path}: use_sliding_window = true is not supported: the layers from max_window_layers = "
            f"{first_layer!r:.80} on would have a window; allowed: false"
        )
    return 0


def _read_rope_fields(config: Mapping[str, Any], path: Path) -> dict[str, Any]:
    """Return RoPE's base and scaling by field of `ModelConfig`, from either spelling."""
    readings = [_read_rope(config, key, path) for key in ROPE_KEYS if config.get(key)]
    unscaled = {name: getattr(ModelConfig, name) for name in ("rope_scaling", *LLAMA3_ROPE_KEYS)}
    if not readings:
        return unscaled
    if readings[0] != readings[-1]:
        raise ConfigError(f"{path}: {' and '.join(ROPE_KEYS)} differ; transformers 4 and 5 would read other models")
    return unscaled | readings[0]


def _read_rope(config: Mapping[str, Any], key: str, path: Path) -> dict[str, Any]:
    table = config[key]
    if not isinstance(table, dict):
        raise ConfigError(f"{path}: {key} = {json.dumps(table):.200}; expected a JSON object")
    rope_type = table.get("rope_type", table.get("type", "default"))
    fields = {"rope_base": table.get("rope_theta", config["rope_theta"])}
    known = {"rope_type", "type", "rope_theta"}
    if rope_type == "llama3":
        table = {"original_max_position_embeddings": config["max_position_embeddings"], **table}
        if missing := [name for name in LLAMA3_ROPE_KEYS.values() if table.get(name) is None]:
            raise ConfigError(f"{path}: {key} lacks {', '.join(missing)}, which the llama3 scaling needs")
        fields |= {"rope_scaling": "llama3", **{field: table[name] for field, name in LLAMA3_ROPE_KEYS.items()}}
        known |= set(LLAMA3_ROPE_KEYS.values())
    elif rope_type != "default":
        raise ConfigError(f"{path}: {key} of the type {rope_type!r:.80} is not supported; allowed: default, llama3")
    dotted = {f"{key}.{name}": value for name, value in table.items() if name not in known}
    _check_keys(dotted, {f"{key}.partial_rotary_factor": (1, None)}, set(), path)
    return fields


def _gpt2_settings(config: dict[str, Any], path: Path) -> dict[str, Any]:
    sizes = gpt2_sizes(path)
    implemented = {
        "activation_function": ("gelu_new", "gelu_pytorch_tanh"),
        "n_inner": (None, 4 * sizes["n_embd"]),
        "n_special": (0,),
        "tie_word_embeddings": (True,),
        "scale_attn_weights": (True,),
        "scale_attn_by_inverse_layer_idx": (False,),
        "add_cross_attention": (False,),
    }
    _check_keys(config, implemented, {*GPT2_SIZES, *GPT2_DROPOUT, "layer_norm_epsilon"}, path)
    return {"model.kind": "gpt2", "model.vocab": sizes["vocab_size"]}


def gpt2_sizes(path: Path) -> dict[str, Any]:
    """Return `GPT2_SIZES` and ``epsilon``. Other keys are not checked here, so that stored runs replay as recorded."""
    config = read_json(path)
    _check_sizes(config, GPT2_SIZES, path)
    if config["n_embd"] % config["n_head"]:
        raise ConfigError(f"{path}: n_embd = {config['n_embd']} is not a multiple of n_head = {config['n_head']}")
    epsilon = config.get("layer_norm_epsilon", 1e-5)
    if not isinstance(epsilon, int | float):
        raise ConfigError(f"{path}: layer_norm_epsilon = {epsilon!r:.80}; expected a number")
    return {key: config[key] for key in GPT2_SIZES} | {"epsilon": float(epsilon)}


def _check_sizes(config: Mapping[str, Any], keys: Iterable[str], path: Path) -> None:
    for key in keys:
        if type(config.get(key)) is not int or config[key] < 1:
            raise ConfigError(f"{path}: {key} is {config.get(key, 'missing')!r:.80}; expected a positive integer")


def _check_keys(config: Mapping[str, Any], implemented: Mapping[str, Any], known: set[str], path: Path) -> None:
    """Refuse a key with another than its ``implemented`` values, and one that is neither ``known`` nor `INERT`."""
    for key, values in implemented.items():
        if key in config and config[key] not in values:
            allowed = " or ".join(map(json.dumps, values))
            raise ConfigError(f"{path}: {key} = {json.dumps(config[key]):.200} is not supported; allowed: {allowed}")
    if unknown := sorted(config.keys() - implemented.keys() - known - INERT):
        raise ConfigError(
            f"{path} has keys that would be ignored: {', '.join(unknown):.200}; if they do not change the model, "
            "remove them in a copy of its folder"
        )
