"""A run that started from another run's weights needs nothing of that run afterwards."""

import shutil

import numpy as np
import pytest

import workbench as wb
from tests.engine.real_runs import tiny
from tests.models import tiny_gpt2
from workbench.config.hf.pretrained import facts_of
from workbench.config.load import load

SHORT = {
    "learners": 2,
    "rounds": 6,
    "sync_interval": 6,
    "fragments": 3,
    "eval_every": 0,
    "eval_batches": 2,
    "inner.batch_size": 2,
}
SHORT |= {"data.source": "workbench_manual"}  # the default corpus takes long to tokenize


def orphan(place, parent_config, **settings):
    """Train a parent and its child, delete the parent, and move the child; return the child and the parent's params."""
    wb.train_virtual(parent_config, place / "parent")
    params = wb.load_weights(place / "parent").params
    wb.train_virtual(load(**SHORT, model=str(place / "parent"), **settings), place / "child")
    shutil.rmtree(place / "parent")
    facts_of.cache_clear()
    return (place / "child").rename(place / "moved"), params


@pytest.fixture(scope="module")
def child(tmp_path_factory):
    return orphan(tmp_path_factory.mktemp("orphan"), tiny(2, rounds=6), **{"model.frozen": "embedding"})


def test_it_replays_bit_for_bit_from_the_parents_weights(child):
    path, parent_params = child
    replayed = wb.replay(path)
    assert replayed.report.bit_exact
    np.testing.assert_equal(replayed.weights()["embedding"], parent_params["embedding"])
    np.testing.assert_equal(wb.load_weights(path, recompute=True).params, wb.load_weights(path).params)


@pytest.mark.parametrize("change", [{"merge": "mean"}, {"method": "diloco"}], ids=["same fragments", "other fragments"])
def test_its_what_if_stands_alone_too(child, change, tmp_path):
    copy = shutil.copytree(child[0], tmp_path / "copy")
    wb.what_if(copy, change, out=tmp_path / "answer")
    shutil.rmtree(copy)
    assert wb.replay(tmp_path / "answer").report.bit_exact


def test_a_gpt2_keeps_its_sizes(tmp_path):
    published = load(**SHORT, model=str(tiny_gpt2.make(tmp_path / "gpt2")), **{"model.seq_len": 8})
    path, _ = orphan(tmp_path, published)
    assert wb.replay(path).report.bit_exact
    assert wb.export(path, "hf", tmp_path / "exported").is_dir()
