"""Runs on a corpus: epochs, and replay, resume and what-if after its cache and tokenizer are gone."""

import gzip
import json
import os
import shutil
from pathlib import Path

import numpy as np
import pytest

import workbench as wb
from tests.datasets.corpora import DOCUMENTS, JSONL, VOCAB, config_of, encode, write
from workbench.cli.main import main
from workbench.config import ConfigError, UntilConfig, from_toml, load, to_toml
from workbench.config.derived import loss_unit
from workbench.datasets import open_text
from workbench.datasets.prepare import prepare_data
from workbench.training.batches.token_counts import resolve_epochs

SMALL = (
    "learners=2 sync_interval=4 fragments=2 eval_batches=1 inner.batch_size=4 model.layers=1 model.width=8 "
    "model.heads=2 "
    f"model.kv_heads=1 model.mlp=8 model.seq_len=16 model.vocab={VOCAB} checkpoint_every=4 data.shared=validation"
)


def test_a_run_outlives_its_cache_its_tokenizer_and_the_place_of_its_corpus(
    tmp_path: Path, tokenizer: Path, cache: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    corpus = write(tmp_path / "corpus", {"train.jsonl.gz": gzip.compress(JSONL), "val.jsonl": JSONL})
    run = tmp_path / "run"
    copy = shutil.copy(tokenizer, tmp_path)
    flags = ["--data", f"{corpus}/*", "--tokenizer", copy, "--until", "epochs=1", "--set", SMALL]
    assert main(["train", "--clock", "virtual", *flags, "--out", str(run), "--json"]) == 0
    summary = json.loads(capsys.readouterr().out)
    tokens = len(encode(tokenizer, DOCUMENTS))
    assert tokens <= summary["tokens_processed"] <= tokens + 2 * 128
    assert summary["epochs"] == summary["tokens_processed"] / tokens
    assert summary["val_loss_last"] < summary["val_loss_first"]

    shutil.rmtree(cache)
    os.remove(copy)
    assert main(["what-if", str(run), "--set", "global_batch=12", "--out", str(tmp_path / "child")]) == 0
    assert wb.replay(next((tmp_path / "child").rglob("config.toml")).parent).report.bit_exact
    moved = corpus.rename(tmp_path / "moved")
    assert wb.replay(run, data=list(moved.iterdir())).report.bit_exact
    shutil.rmtree(cache)
    shutil.rmtree(run / "tape")
    os.truncate(run / "journal", (run / "journal").stat().st_size * 3 // 4)
    assert main(["resume", str(run), "--checkpoint", "1", "--data", *map(str, moved.iterdir())]) == 0
    assert wb.replay(run).report.bit_exact

    (moved / "train.jsonl.gz").write_bytes(gzip.compress(JSONL.replace(b"199", b"198")))
    with pytest.raises(ConfigError, match=r"train\.jsonl\.gz"):
        wb.replay(run)


def test_shards_resolve_epochs_and_the_unit(tmp_path: Path) -> None:
    np.save(tmp_path / "a.npy", np.arange(20_000) % 65)
    config = resolve_epochs(config_of(tmp_path).ending_at(epochs=2.5))
    assert (config.until.tokens, config.until.epochs, config.inner.decay_steps) == (47_500, 0, 0)
    assert loss_unit(config.model, config.data) == "nats per token"
    assert prepare_data(config)[0] == config
    assert resolve_epochs(config_of(tmp_path).ending_at(epochs=2.5, tokens=999)).until.tokens == 999
    assert resolve_epochs(load(model="vit").ending_at(epochs=1)).until.tokens == 1438 * 16


def test_epochs_of_built_in_data_are_drawn_without_replacement() -> None:
    config = resolve_epochs(load(model="vit").ending_at(epochs=2))
    assert (config.data.shuffled, config.until.sequences) == (True, 2 * 1438)


@pytest.mark.parametrize(("key", "value"), [("data.sampling", "random"), ("data.shards", "file")])
def test_epochs_are_refused_where_they_would_be_no_passes(key: str, value: str) -> None:
    with pytest.raises(ConfigError) as refusal:
        resolve_epochs(load(data="workbench_manual", **{key: value}).ending_at(epochs=1))
    assert (refusal.value.code, refusal.value.key) == ("conflict", key)


def test_other_tokens_replace_the_sequences_of_stored_epochs() -> None:
    config = resolve_epochs(load(model="vit").ending_at(epochs=1))
    assert resolve_epochs(from_toml(to_toml(config)).set(seed=1)).until == config.until
    assert config.set(until_tokens=5000).until == UntilConfig(tokens=5000)
    edited = to_toml(config).replace(f"tokens = {config.until.tokens}", "tokens = 5000")
    assert resolve_epochs(from_toml(edited)).until == UntilConfig(tokens=5000)


def test_the_example_tape_needs_only_the_text_in_the_package() -> None:
    tape = wb.open_tape(Path(__file__).parents[2] / "data" / "demo-tape")
    assert open_text(load(data="workbench_manual").data).manifest == tape.attrs["data_manifest"]
