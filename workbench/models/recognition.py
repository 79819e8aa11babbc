"""Kind and layer of a custom model's tensors, from the names that Flax, Haiku and Hugging Face models use."""

import re

KINDS = ("embedding", "head", "matrix", "vector")
LAYER = r"(?i)(?:^|(?:^|[./])(?:\w*?(?:layer|block)s?|h)[._/]?)(\d+)(?:[./]|$)"
"""Pattern whose group is the layer, as in ``layers.3.w``, ``h.3.w``, ``3.w`` and ``EncoderBlock_3.Dense_0.kernel``."""

_EMBEDDING = re.compile(r"(?i)(?:^|[._/])(?:emb|embed|embedder|embeddings?|wte|wpe|positions)(?:[._/]|$)")
_HEAD = re.compile(
    r"(?i)(?:^|[./])(?:(?:lm_)?head|unembed(?:ding)?|classifier|logits?(?:_?dense)?|output(?:_layer)?)(?:[./]|$)"
)


def layer_of(name: str, pattern: str = LAYER) -> int:
    """Return the layer of a tensor, -1 outside the layers.

    >>> [layer_of(name) for name in ("layers.3.mlp.up", "Block_12.Dense_0.kernel", "LayerNorm_0.scale")]
    [3, 12, -1]
    """
    match = re.search(pattern, name)
    return int(match[1]) if match else -1


def kind_of(name: str, ndim: int, layer: int) -> str:
    """Return one of `KINDS`.

    >>> [kind_of(name, 2, -1) for name in ("Embed_0.embedding", "lm_head.kernel", "patch_embed.kernel")]
    ['embedding', 'head', 'matrix']
    """
    if ndim < 2 or name.endswith((".bias", ".scale")):  # these may have an axis for heads, or for scanned layers
        return "vector"
    if _EMBEDDING.search(name) and not name.endswith("kernel"):
        return "embedding"
    return "head" if layer < 0 and _HEAD.search(name) else "matrix"
