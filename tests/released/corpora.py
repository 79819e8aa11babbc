"""Corpora and a published model for frozen runs, in the working folder.

Later releases may read such files differently at the start of a run. A stored run has to keep its tokens.
"""

import json
from pathlib import Path

import numpy as np
import pyarrow as pa
from safetensors.numpy import save_file
from tokenizers import Tokenizer, pre_tokenizers, processors
from tokenizers.models import WordLevel

SPECIAL_TOKENS = ["<unk>", "<s>", "</s>"]
WORDS = [f"word{number}" for number in range(29)]
WIDTH = 8


def write_file(name, content):
    Path(name).parent.mkdir(parents=True, exist_ok=True)
    Path(name).write_bytes(content if isinstance(content, bytes) else content.encode())


def write_published_model(folder, rng):
    """Write a Llama of one layer whose tokenizer puts BOS before each text."""
    vocabulary = {token: number for number, token in enumerate(SPECIAL_TOKENS + WORDS)}
    tokenizer = Tokenizer(WordLevel(vocabulary, "<unk>"))
    tokenizer.add_special_tokens(SPECIAL_TOKENS)
    tokenizer.pre_tokenizer = pre_tokenizers.WhitespaceSplit()
    tokenizer.post_processor = processors.TemplateProcessing(single="<s> $A", special_tokens=[("<s>", 1)])
    write_file(f"{folder}/tokenizer.json", tokenizer.to_str())
    write_file(f"{folder}/tokenizer_config.json", json.dumps({"bos_token": "<s>", "eos_token": "</s>"}))
    config = {
        "model_type": "llama",
        "vocab_size": len(vocabulary),
        "hidden_size": WIDTH,
        "intermediate_size": WIDTH,
        "num_hidden_layers": 1,
        "num_attention_heads": 2,
        "max_position_embeddings": 64,
        "tie_word_embeddings": True,
        "bos_token_id": 1,
        "eos_token_id": 2,
    }
    write_file(f"{folder}/config.json", json.dumps(config))
    matrices = [f"self_attn.{name}_proj" for name in "qkvo"] + [f"mlp.{name}_proj" for name in ("gate", "up", "down")]
    norms = ["norm", "layers.0.input_layernorm", "layers.0.post_attention_layernorm"]
    tensors = {"embed_tokens": rng.normal(0, 0.1, (len(vocabulary), WIDTH))}
    tensors |= {f"layers.0.{name}": rng.normal(0, 0.1, (WIDTH, WIDTH)) for name in matrices}
    tensors |= {name: np.ones(WIDTH) for name in norms}
    named = {f"model.{name}.weight": tensor.astype(np.float32) for name, tensor in tensors.items()}
    save_file(named, f"{folder}/model.safetensors", {"format": "pt"})


def write_saved_dataset(folder, documents, shards):
    """Write what `datasets.Dataset.save_to_disk` writes; like it, leave older shards in the folder."""
    names = [f"data-{shard:05d}-of-{shards:05d}.arrow" for shard in range(shards)]
    for shard, name in enumerate(names):
        table = pa.table({"text": documents[shard::shards]})
        sink = pa.BufferOutputStream()
        with pa.ipc.new_stream(sink, table.schema) as writer:
            writer.write_table(table)
        write_file(f"{folder}/{name}", sink.getvalue().to_pybytes())
    write_file(f"{folder}/state.json", json.dumps({"_data_files": [{"filename": name} for name in names]}))


def write_inputs():
    rng = np.random.default_rng(0)
    documents = [" ".join(rng.choice(WORDS, 30)) for _ in range(120)]
    write_published_model("inputs/llama", rng)
    write_file("inputs/documents.jsonl", "".join(json.dumps({"text": text}) + "\n" for text in documents))
    write_saved_dataset("inputs/saved-twice", documents, shards=3)
    write_saved_dataset("inputs/saved-twice", documents[:80], shards=2)
    for number, title in enumerate(["Night train", "Web dev", "Blood test", "Bread"]):
        write_file(f"inputs/articles/{title}.txt", "\n".join(documents[number::4]))
