"""Runs on a corpus: epochs of shards, and the text of the example tape."""

from pathlib import Path

import numpy as np

import workbench as wb
from tests.datasets.corpora import VOCAB, config_of
from workbench.config import load
from workbench.config.derived import loss_unit
from workbench.datasets import open_text
from workbench.datasets.prepare import prepare_data
from workbench.training.batches.token_counts import resolve_epochs

SMALL = (
    "learners=2 sync_interval=4 fragments=2 eval_batches=1 inner.batch_size=4 model.layers=1 model.width=8 "
    "model.heads=2 "
    f"model.kv_heads=1 model.mlp=8 model.seq_len=16 model.vocab={VOCAB} checkpoint_every=4"
)


def test_shards_resolve_epochs_and_the_unit(tmp_path: Path) -> None:
    np.save(tmp_path / "a.npy", np.arange(20_000) % 65)
    config = resolve_epochs(config_of(tmp_path).ending_at(epochs=2.5))
    assert (config.until.tokens, config.until.epochs, config.inner.decay_steps) == (47_500, 0, 0)
    assert loss_unit(config.model, config.data) == "nats per token"
    assert prepare_data(config)[0] == config
    assert resolve_epochs(config_of(tmp_path).ending_at(epochs=2.5, tokens=999)).until.tokens == 999
    assert resolve_epochs(load(model="vit").ending_at(epochs=1)).until.tokens == 1438 * 16


def test_the_example_tape_needs_only_the_text_in_the_package() -> None:
    tape = wb.open_tape(Path(__file__).parents[2] / "data" / "demo-tape")
    assert open_text(load(data="workbench_manual").data).manifest == tape.attrs["data_manifest"]
