"""Runs that are far too large for this machine are refused before anything is traced or started."""

import pytest

import workbench as wb
from workbench.config.footprint import LEARNER_BYTES, Work
from workbench.training.devices import room


@pytest.mark.parametrize("start", [wb.launch, wb.train_virtual])
def test_a_model_beyond_the_memory(start, tmp_path):
    config = wb.RunConfig().set({"model.layers": 1024, "model.width": 65536})
    with pytest.raises(wb.ConfigError) as refusal:
        start(config, tmp_path / "run")
    assert refusal.value.key == "model" and not (tmp_path / "run").exists()


def test_more_real_learners_than_the_memory_holds(tmp_path, monkeypatch):
    monkeypatch.setattr(room, "total_memory", lambda: 20 * LEARNER_BYTES)
    room.refuse_oversized(room.Demand(wb.RunConfig(learners=18), Work.REAL))
    room.refuse_oversized(room.Demand(wb.RunConfig(learners=21), Work.SYNCER))
    with pytest.raises(wb.ConfigError) as refusal:
        wb.launch(wb.RunConfig(learners=21), tmp_path / "run")
    assert refusal.value.key == "learners" and not (tmp_path / "run").exists()
