"""Small corpora in the formats of other tools, and a tokenizer for them."""

import json
import struct
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
from tokenizers import Tokenizer, models, pre_tokenizers, trainers

from workbench.config import RunConfig, load
from workbench.datasets import Corpus, open_text
from workbench.datasets.streams import TokenStream

EOS = "<|endoftext|>"
VOCAB = 400
DOCUMENTS = [f'Señor {n} said: "{n * n} is a square",\n\tand 模型学习 {n % 7} 次。 🙂' for n in range(200)]
RECORDS = [{"url": f"page/{n}", "text": text} for n, text in enumerate(DOCUMENTS)]
JSONL = "".join(json.dumps(record) + "\n" for record in RECORDS).encode()


def write_tokenizer(path: Path) -> Path:
    tokenizer = Tokenizer(models.BPE())
    tokenizer.pre_tokenizer = pre_tokenizers.ByteLevel(add_prefix_space=False)
    alphabet = pre_tokenizers.ByteLevel.alphabet()
    trainer = trainers.BpeTrainer(vocab_size=VOCAB - 1, initial_alphabet=alphabet, show_progress=False)
    tokenizer.train_from_iterator(DOCUMENTS, trainer)
    tokenizer.add_special_tokens([EOS])
    tokenizer.save(str(path))
    return path


def encode(tokenizer_path: Path, documents: list[str]) -> list[int]:
    """Tokenize each document whole, with the library alone."""
    tokenizer = Tokenizer.from_file(str(tokenizer_path))
    return [token for text in documents for token in (*tokenizer.encode(text).ids, tokenizer.token_to_id(EOS))]


def parquet(records: list[dict[str, Any]] = RECORDS) -> bytes:
    sink = pa.BufferOutputStream()
    pq.write_table(pa.Table.from_pylist(records), sink, row_group_size=64)
    return sink.getvalue().to_pybytes()


def llmc(tokens: np.ndarray) -> bytes:
    magic = (20240520, 1) if tokens.dtype == np.uint16 else (20240801, 7)
    return struct.pack("<3i1012x", *magic, len(tokens)) + tokens.tobytes()


def megatron(tokens: np.ndarray) -> dict[str, bytes]:
    lengths = np.array([10, 30, len(tokens) - 40], "<i4")
    pointers = np.array([0, 10, 40], "<i8") * tokens.itemsize
    header = b"MMIDIDX\0\0" + struct.pack("<QBQQ", 1, 8 if tokens.dtype == np.uint16 else 4, 3, 4)
    index = header + lengths.tobytes() + pointers.tobytes() + np.arange(4, dtype="<i8").tobytes()
    return {"web_text_document.bin": tokens.tobytes(), "web_text_document.idx": index}


def write(folder: Path, files: dict[str, bytes]) -> Path:
    for name, content in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_bytes(content)
    return folder


def config_of(path: Any, **data: Any) -> RunConfig:
    return load(data={"path": path, **data})


def opened(path: Any, **data: Any) -> Corpus:
    return open_text(config_of(path, **data).data)


def tokens_in(*streams: TokenStream) -> list[int]:
    return [token for stream in streams for token in stream.windows(np.array([0]), stream.size)[0].tolist()]
