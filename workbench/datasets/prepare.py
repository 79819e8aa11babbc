"""Preparation of a new run's data: settings that depend on it, and the files that the run keeps."""

import json
from collections.abc import Iterable, Mapping
from copy import replace
from pathlib import Path
from typing import Any

from workbench.config import DataConfig, RunConfig
from workbench.config.capabilities import makes_batches
from workbench.config.hf.hub import TOKENIZER_CONFIG
from workbench.config.hf.tokenizer import TOKENIZER_FILE, bos_id, eos_token, pinned_tokenizer, tokenizer_file
from workbench.config.hf.tokenizer_settings import read_chat_settings
from workbench.datasets.batches import check_text, tokenizes_in_step
from workbench.datasets.corpus import Corpus, assign_files, list_exchange_kinds, open_text
from workbench.datasets.discovery import find_corpus, has_many_texts
from workbench.datasets.images import RECORD
from workbench.datasets.leaks import check_leak
from workbench.datasets.padding import padding_note
from workbench.datasets.saved import check_shard_totals
from workbench.datasets.stdlib import STDLIB_FILE, link_or_copy, store_stdlib
from workbench.errors import ConfigError
from workbench.utils.files import write_private


def prepare_data(config: RunConfig) -> tuple[RunConfig, str]:
    """Open and check the data of a run on real processes in the caller's, where tokenization can show its progress.

    Return the resolved configuration and lines about the data. Where nothing is to be tokenized and this
    would only delay the start, it is left to the run, which reads beside its imports; there are no lines then.
    """
    data = config.data
    if not data.tokenizer and (data.source != "path" or has_many_texts(data.path)):
        return config, ""
    corpus = open_text(data)
    config = resolve(config, corpus)
    if data.custom:
        return config, ""
    check_corpus(corpus, config)
    return config, "\n".join([corpus.describe(), *data_warnings(config.data, corpus)])


def check_corpus(corpus: Corpus, config: RunConfig) -> None:
    """Refuse a corpus on which a new run cannot train, or whose validation loss would mislead."""
    check_text(corpus, config)
    check_leak(corpus, config)


def data_warnings(config: DataConfig, corpus: Corpus | None = None) -> list[str]:
    """Return what the user must know about their corpus before training: doubtful files, and padding.

    Without ``corpus`` it is opened here. One that cannot be read has no warnings, since the run's start refuses it.
    """
    if config.source != "path" or config.custom or config.files == "pictures":
        return []
    try:
        corpus = open_text(config) if corpus is None else corpus
        return [note for note in (*corpus.notes, padding_note(corpus.train)) if note]
    except ConfigError:
        return []


def resolve(config: RunConfig, corpus: Corpus) -> RunConfig:
    """Return the configuration with what only the data can tell: whether it is tokenized, and by what.

    Only new runs come here, so a corpus that is refused can still be replayed.
    """
    data = config.data
    if data.source == "path" and not data.custom and data.files != "pictures":
        check_shard_totals([*corpus.train.files.names, *corpus.heldout.files.names])
    if data.tokenizer:
        bos_id(data)  # refuses an unknown token, also where the corpus is token ids already
        data = replace(data, tokenizer=pinned_tokenizer(data.tokenizer), eos_token=eos_token(data))
    elif corpus.tokenized and not data.tokenized:
        data = replace(data, format="tokens")
    return config if data == config.data else replace(config, data=data)


def epoch_tokens(config: RunConfig, manifest: Iterable[Mapping[str, Any]]) -> int | None:
    """Return the tokens of one pass over the training set, from a run's data manifest; None if that is unknown."""
    rows = [row for row in manifest if row["split"] == "train"]
    if not rows or not makes_batches(config) or tokenizes_in_step(config):
        return None
    if config.data.source == "digits":
        return int(rows[0]["bytes"]) // RECORD * config.model.seq_len
    if config.data.source == "path" and config.data.files == "pictures":
        return len(rows) * config.model.seq_len
    return sum(int(row.get("tokens", row["bytes"])) for row in rows)


def has_prompts(manifest: Iterable[Mapping[str, Any]]) -> bool:
    """Return `Corpus.has_prompts` from a run's data manifest."""
    return any(row["scored"] < row["tokens"] for row in manifest if "scored" in row)


def read_scored_share(manifest: Iterable[Mapping[str, Any]]) -> float:
    """Return `Corpus.scored_share` from a run's data manifest."""
    rows = [row for row in manifest if "scored" in row and row["split"] == "train"]
    if not rows:
        return 1.0
    return max(1, sum(int(row["scored"]) for row in rows)) / sum(int(row["tokens"]) for row in rows)


def count_shard_sequences(config: RunConfig, manifest: Iterable[Mapping[str, Any]]) -> list[int] | None:
    """Return the sequences or images in each shard of the training set, from a run's data manifest; None if unknown.

    There is one shard, or with ``data.shards = file`` one for each data stream.
    """
    rows = [row for row in manifest if row["split"] == "train"]
    shards = [rows]
    if config.data.shards == "file":
        names = [row["path"] for row in rows]
        sizes = [int(row.get("tokens", row["bytes"])) for row in rows]
        assigned = assign_files(names, sizes, config.learners * config.data.streams)
        shards = [[rows[index] for index in indices] for indices in assigned]

    has_images = config.data.source == "digits" or config.data.files == "pictures"
    counts = []
    for shard_rows in shards:
        tokens = epoch_tokens(config, shard_rows)
        if tokens is None:
            return None
        predicted_tokens = tokens if has_images else tokens - 1  # nothing predicts the first token of a text
        counts.append(predicted_tokens // config.model.seq_len)
    return counts


def source_files(config: DataConfig) -> dict[str, Path]:
    """Return the files of ``data.path`` that another machine needs, by name, without tokenizing them."""
    if config.source != "path":
        return {}
    if config.format == "raw" or config.files == "pictures":
        corpus = open_text(config)
        return {file.name: Path(file.location) for file in (*corpus.train.files, *corpus.heldout.files)}
    return {name: Path(location) for name, location in find_corpus(config).locations.items()}


def store_data_files(config: DataConfig, run: Path) -> None:
    """Keep the tokenizer, its chat template and the default corpus in a new run's folder, for its replay."""
    if config.tokenizer:
        write_private(run / TOKENIZER_FILE, tokenizer_file(config.tokenizer).read_bytes())
        if list_exchange_kinds(config) and (chat_settings := read_chat_settings(config.tokenizer)):
            write_private(run / TOKENIZER_CONFIG, json.dumps(chat_settings).encode())
    if config.source == "stdlib":
        store_stdlib(run)


def stored_data_files(run: Path) -> dict[str, Path]:
    """Return the files of `store_data_files` that a run has, by name."""
    return {name: run / name for name in (TOKENIZER_FILE, TOKENIZER_CONFIG, STDLIB_FILE) if (run / name).is_file()}


def inherit_data_files(parent: Path, child: Path) -> None:
    for name, path in stored_data_files(parent).items():
        link_or_copy(path, child / name)
