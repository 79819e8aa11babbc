"""A made-up GPT-2 checkpoint: the files of a published one, with random weights and a token for each byte."""

import json
from pathlib import Path

import numpy as np

WIDTH = 16
LAYERS = 2
POSITIONS = 32
VOCABULARY = 256


def make(folder: Path) -> Path:
    """Write ``config.json``, ``tokenizer.json`` and ``model.safetensors``."""
    from safetensors.numpy import save_file
    from tokenizers import Tokenizer, models, pre_tokenizers

    folder.mkdir(parents=True, exist_ok=True)
    facts = {"n_layer": LAYERS, "n_embd": WIDTH, "n_head": 2, "n_positions": POSITIONS, "vocab_size": VOCABULARY}
    (folder / "config.json").write_text(json.dumps({"model_type": "gpt2", **facts}), encoding="utf-8")
    letters = sorted(pre_tokenizers.ByteLevel.alphabet())
    tokenizer = Tokenizer(models.BPE({letter: number for number, letter in enumerate(letters)}, []))
    tokenizer.pre_tokenizer = pre_tokenizers.ByteLevel(add_prefix_space=False)
    tokenizer.save(str(folder / "tokenizer.json"))
    save_file(weights(), folder / "model.safetensors")
    return folder


def weights() -> dict[str, np.ndarray]:
    """Weights with the names of a published file, and a mask that some have."""
    shapes: dict[str, tuple[int, ...]] = {"wte.weight": (VOCABULARY, WIDTH), "wpe.weight": (POSITIONS, WIDTH)}
    for layer in range(LAYERS):
        for name, rows, columns in (
            ("attn.c_attn", WIDTH, 3 * WIDTH),
            ("attn.c_proj", WIDTH, WIDTH),
            ("mlp.c_fc", WIDTH, 4 * WIDTH),
            ("mlp.c_proj", 4 * WIDTH, WIDTH),
        ):
            shapes |= {f"h.{layer}.{name}.weight": (rows, columns), f"h.{layer}.{name}.bias": (columns,)}
        shapes |= {f"h.{layer}.{norm}.{part}": (WIDTH,) for norm in ("ln_1", "ln_2") for part in ("weight", "bias")}
    shapes |= {"ln_f.weight": (WIDTH,), "ln_f.bias": (WIDTH,)}
    draw = np.random.default_rng(0)
    params = {f"transformer.{n}": 0.3 * draw.standard_normal(s).astype(np.float32) for n, s in sorted(shapes.items())}
    return {**params, "transformer.h.0.attn.bias": np.ones((1, 1, POSITIONS, POSITIONS), np.float32)}
