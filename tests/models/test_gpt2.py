"""Published weights: the loss is that of the model's own makers."""

import json
import shutil
from pathlib import Path

import jax
import numpy as np
import pytest

from tests.models import tiny_gpt2
from workbench.config import ConfigError, ModelConfig, load
from workbench.config.sizes import parameters_of
from workbench.datasets.batches import tokenizer, tokens_of
from workbench.models.building import initial_values, manifest, measured_loss

pytest.importorskip("tokenizers", reason="published models need the extra hf")
pytest.importorskip("safetensors", reason="published models need the extra hf")


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tiny_gpt2.make(tmp_path_factory.mktemp("gpt2") / "tiny")


def loss_of(model: ModelConfig, text: str) -> float:
    tokens = np.array([tokenizer(model.pretrained).encode(text).ids], np.int32)
    return float(jax.jit(measured_loss(model))(initial_values(model, 0), tokens)[0])


def test_a_made_up_checkpoint_has_the_loss_that_transformers_finds(folder: Path) -> None:
    """The number is from transformers 5.27.1 with PyTorch 2.13.0."""
    model = load(model=str(folder)).model
    assert loss_of(model, "The lighthouse keeper lit it.") == pytest.approx(5.931508, abs=1e-5)
    assert parameters_of(model) == sum(int(np.prod(tensor.shape)) for tensor in manifest(model))
    assert {tensor.layer for tensor in manifest(model)} == {-1, 0, 1}


def test_windows_of_text_become_as_many_tokens_as_the_context_needs(folder: Path) -> None:
    model = load(**{"model": str(folder), "model.seq_len": 5}).model
    texts = ["nd then it rained", "ab " + " " * 14, "\u00e4" * 8 + "x"]
    windows = np.stack([np.frombuffer(text.encode().ljust(17)[:17], np.uint8) for text in texts])
    tokens = tokens_of(windows[None], model)
    assert tokens.shape == (1, 3, 6) and tokens.dtype == np.int32
    assert (
        tokenizer(model.pretrained).decode(tokens[0, 0].tolist()).replace("Ġ", " ").replace(" ", "").startswith("then")
    )


def test_a_foreign_or_damaged_checkpoint_is_refused_by_name(folder: Path, tmp_path: Path) -> None:
    other = Path(shutil.copytree(folder, tmp_path / "other"))
    facts = json.loads((other / "config.json").read_text())
    (other / "config.json").write_text(json.dumps({**facts, "model_type": "bert"}))
    with pytest.raises(ConfigError, match="bert"):
        load(model=str(other))
    cut = Path(shutil.copytree(folder, tmp_path / "cut"))
    (cut / "model.safetensors").write_bytes((folder / "model.safetensors").read_bytes()[:5000])
    with pytest.raises(ConfigError, match=r"model\.safetensors .*as safetensors"):
        initial_values(load(model=str(cut)).model, 0)
    with pytest.raises(ConfigError, match=r"holds no config\.json"):
        load(model=str(tmp_path))
