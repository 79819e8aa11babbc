"""Names and axes of our tensors in a transformers checkpoint."""

LLAMA_NAMES = {
    "embedding": "embed_tokens",
    "attention_norm": "input_layernorm",
    "attention": "self_attn",
    "query": "q_proj",
    "key": "k_proj",
    "value": "v_proj",
    "query_norm": "q_norm",
    "key_norm": "k_norm",
    "output": "o_proj",
    "mlp_norm": "post_attention_layernorm",
    "gate": "gate_proj",
    "up": "up_proj",
    "down": "down_proj",
}
HEAD = "lm_head.weight"
PREFIXES = {"decoder": "model.", "gpt2": "transformer."}
"""Prefix of all tensors but the head, by ``model.kind``. Checkpoints of a model without its head omit it."""
EMBEDDINGS = {"decoder": "embedding", "gpt2": "wte.weight"}
BUFFERS = (".attn.bias", ".attn.masked_bias", ".rotary_emb.inv_freq")
"""Causal masks and RoPE frequencies in older checkpoints, which transformers also recomputes."""


def hf_name(kind: str, name: str) -> str:
    """Return the name of a tensor in ``LlamaForCausalLM`` and its kin, or ``GPT2LMHeadModel``.

    >>> hf_name("decoder", "layers.3.attention.query")
    'model.layers.3.self_attn.q_proj.weight'
    >>> hf_name("decoder", "layers.3.attention.key_bias")
    'model.layers.3.self_attn.k_proj.bias'
    """
    if kind == "gpt2":
        return PREFIXES[kind] + name
    if name == "head":
        return HEAD
    module = name.removesuffix(".scale").removesuffix("_bias")
    path = ".".join(LLAMA_NAMES.get(part, part) for part in module.split("."))
    return f"{PREFIXES[kind]}{path}.{'bias' if name.endswith('_bias') else 'weight'}"


def is_transposed(kind: str, name: str) -> bool:
    """Return whether the axes are reversed: ``torch.nn.Linear`` is (out, in), GPT-2 and our matrices are (in, out)."""
    return kind == "decoder" and name != EMBEDDINGS[kind]
