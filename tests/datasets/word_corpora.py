"""Documents of random words with a tokenizer of one token a word, so that every count is known in advance."""

import json

import numpy as np
import pyarrow as pa
from safetensors.numpy import save
from tokenizers import Tokenizer, models, pre_tokenizers, processors

BOS = 1
EOS = 2
FIRST_WORD = 3
VOCAB = 303
TINY = "learners=2 sync_interval=4 fragments=2 overlap=1 rounds=8 checkpoint_every=4 eval_batches=1 "
TINY += "inner.batch_size=4 model.seq_len=16"
CHAT_TEMPLATE = "<s>{% for m in messages %} {{ 'w3' if m.role == 'user' else 'w4' }} {{ m.content }}{% endfor %}"
SIZES = "model.layers=1 model.width=8 model.heads=2 model.kv_heads=2 model.mlp=8"


def word_ids(count, length=40, seed=0):
    """Return the ids of documents, (count, length); the raw bits of a generator are the same in every NumPy."""
    bits = np.random.Philox(seed).random_raw(count * length)
    return (FIRST_WORD + bits % (VOCAB - FIRST_WORD)).astype(np.int64).reshape(count, length)


def texts(ids):
    return [" ".join(f"w{token}" for token in row) for row in ids]


def jsonl(values, field="text"):
    return "".join(json.dumps({field: value}) + "\n" for value in values).encode()


def word_tokenizer(template="<s> $A"):
    vocab = ["<unk>", "<s>", "</s>", *(f"w{token}" for token in range(FIRST_WORD, VOCAB))]
    tokenizer = Tokenizer(models.WordLevel({word: token for token, word in enumerate(vocab)}, "<unk>"))
    tokenizer.add_special_tokens(vocab[:FIRST_WORD])
    tokenizer.pre_tokenizer = pre_tokenizers.WhitespaceSplit()
    tokenizer.post_processor = processors.TemplateProcessing(template, None, [("<s>", BOS), ("</s>", EOS)])
    return tokenizer


def published_model(template="<s> $A"):
    """Return the files of a Llama with the sizes of `SIZES`, and a chat template."""
    layer = {f"self_attn.{name}_proj": (8, 8) for name in "qkvo"}
    layer |= {f"mlp.{name}_proj": (8, 8) for name in ("gate", "up", "down")}
    layer |= {"input_layernorm": (8,), "post_attention_layernorm": (8,)}
    shapes = {"embed_tokens": (VOCAB, 8), "norm": (8,)} | {f"layers.0.{name}": shape for name, shape in layer.items()}
    rng = np.random.default_rng(0)
    tensors = {f"model.{name}.weight": rng.normal(0, 0.5, shape).astype("f4") for name, shape in shapes.items()}
    config = {
        "model_type": "llama",
        "vocab_size": VOCAB,
        "hidden_size": 8,
        "intermediate_size": 8,
        "num_hidden_layers": 1,
        "num_attention_heads": 2,
        "max_position_embeddings": 64,
        "tie_word_embeddings": True,
    }
    tokenizer_config = {
        "tokenizer_class": "PreTrainedTokenizerFast",
        "bos_token": "<s>",
        "eos_token": "</s>",
        "chat_template": CHAT_TEMPLATE,
    }
    return {
        "model.safetensors": save(tensors, {"format": "pt"}),
        "config.json": json.dumps(config).encode(),
        "tokenizer.json": word_tokenizer(template).to_str().encode(),
        "tokenizer_config.json": json.dumps(tokenizer_config).encode(),
    }


def saved_dataset(documents, shards, folder=""):
    """Return the files that ``Dataset.save_to_disk`` writes."""
    files = {}
    for index, rows in enumerate(np.array_split(documents, shards)):
        table = pa.table({"text": rows.tolist()})
        sink = pa.BufferOutputStream()
        with pa.ipc.new_stream(sink, table.schema) as writer:
            writer.write_table(table)
        files[f"data-{index:05d}-of-{shards:05d}.arrow"] = sink.getvalue().to_pybytes()
    files["state.json"] = json.dumps({"_data_files": [{"filename": name} for name in files]}).encode()
    files["dataset_info.json"] = b"{}"
    return {f"{folder}{name}": content for name, content in files.items()}


def misread_inputs():
    """Return the files of inputs that release b06c32c read otherwise than today's rules do."""
    documents = texts(word_ids(120))
    titles = ["Night train", "Web dev", "Blood test", "Bread"]
    return {
        **saved_dataset(documents, 3, "saved-twice/"),
        **saved_dataset(documents[:90], 2, "saved-twice/"),
        **{f"articles/{title}.txt": "\n".join(documents[index::4]).encode() for index, title in enumerate(titles)},
        **{f"model/{name}": content for name, content in published_model().items()},
        "documents.jsonl": jsonl(documents),
        "wide.npy": word_ids(120).astype("<u4").tobytes(),
    }
