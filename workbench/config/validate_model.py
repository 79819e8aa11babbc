"""Checks of a configuration's model, and of the data from which it learns."""

from workbench.config.derived import DIGITS_SIDE
from workbench.config.groups import ModelConfig
from workbench.config.requirements import conflict
from workbench.config.schema import RunConfig


def check_model(config: RunConfig) -> None:
    """Raise `ConfigError` for the first rule that the model and its data break."""
    model = config.model
    data = config.data
    _check_attention(model)
    if model.kind == "moe" and model.moe_top_k > model.experts:
        raise conflict(
            "model.moe_top_k",
            f"model.moe_top_k = {model.moe_top_k} is more than model.experts = {model.experts}; "
            f"allowed: 1 to {model.experts}",
        )
    if not model.custom:
        _check_task(config)
    if data.tokenizer and (data.source == "digits" or data.files == "pictures" or data.format == "raw"):
        raise conflict("data.tokenizer", "data.tokenizer goes neither with images nor with data.format = 'raw'")
    if data.source == "path" and not data.path:
        raise conflict("data.source", "data.source = 'path' needs data.path (or --data PATH)")
    if data.source != "path" and data.path:
        raise conflict("data.path", f"data.path = {data.path!r} needs data.source = 'path' (or --data PATH)")


def _check_attention(model: ModelConfig) -> None:
    if model.head_dim % 2:
        raise conflict("model.head_dim", f"model.head_dim = {model.head_dim} must be even (RoPE turns pairs)")
    if not model.head_dim and (model.width % model.heads or model.head_size % 2):
        raise conflict(
            "model.width",
            f"model.width = {model.width} over model.heads = {model.heads} must give a whole, even head size "
            "(RoPE turns pairs)",
        )
    if model.heads % model.kv_heads:
        raise conflict(
            "model.heads", f"model.heads = {model.heads} must be a multiple of model.kv_heads = {model.kv_heads}"
        )
    if model.rope_scaling == "llama3" and model.rope_high_freq_factor <= model.rope_low_freq_factor:
        raise conflict(
            "model.rope_high_freq_factor",
            f"model.rope_high_freq_factor = {model.rope_high_freq_factor:g} must be above model.rope_low_freq_factor = "
            f"{model.rope_low_freq_factor:g}",
        )
    if 0 < model.sliding_window < model.seq_len:
        raise conflict(
            "model.sliding_window",
            f"model.sliding_window = {model.sliding_window} would act within model.seq_len = {model.seq_len}, "
            f"and attention has no window here; allowed: model.seq_len up to {model.sliding_window}, "
            "or model.sliding_window=0 for a model with full attention",
        )


def _check_task(config: RunConfig) -> None:
    """Refuse images for a model of text, text for a model of images, and patches that do not fill an image."""
    model = config.model
    data = config.data
    if model.kind == "gpt2" and not model.pretrained:
        raise conflict(
            "model.pretrained",
            f"model.kind = {model.kind!r} and model.pretrained = {model.pretrained!r} do not go together; try --model "
            "hf:distilbert/distilgpt2",
        )
    has_images = data.source == "digits" or (data.source == "path" and data.files == "pictures")
    if (model.kind == "vit") != has_images and not data.custom:
        advice = "text; try --data digits, or a folder of images"
        if has_images:
            advice = "pictures; try --model vit"
        raise conflict("model.kind", f"model.kind = {model.kind!r} cannot learn from {advice}")
    if data.source == "digits" and data.image_size != DIGITS_SIDE:
        raise conflict("data.image_size", f"data.image_size = {data.image_size}, but digits have {DIGITS_SIDE}")
    patches = (data.image_size // model.patch) ** 2
    if has_images and (data.image_size % model.patch or model.seq_len != patches):
        raise conflict(
            "model.seq_len",
            f"model.seq_len = {model.seq_len} patches of {model.patch} pixels (model.patch) do not fill images of "
            f"{data.image_size} (data.image_size); allowed: a patch that divides the side, and as many as fill it (try "
            f"--set model.seq_len={patches})",
        )
