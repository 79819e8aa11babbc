"""Sweeps on Ray: a cluster on this machine loses a node, and trains the same bits as this process."""

from pathlib import Path
from threading import Thread
from typing import Any

import pytest

import workbench as wb
from tests.engine.real_runs import GUARD_S, until
from tests.ray_cluster import cluster_of_two

SMALL: dict[str, Any] = {
    "learners": 2,
    "rounds": 8,
    "sync_interval": 4,
    "fragments": 4,
    "eval_batches": 1,
    "inner.batch_size": 2,
    "model": {"layers": 1, "width": 16, "heads": 2, "kv_heads": 1, "mlp": 32, "context": 16},
}


@pytest.mark.timeout(1200)
@pytest.mark.filterwarnings("ignore")
@pytest.mark.usefixtures("one_worker")
def test_two_nodes_train_what_this_machine_would_although_one_dies(tmp_path: Path) -> None:
    text = tmp_path / "text.txt"
    text.write_text("one two three four five six seven " * 900, encoding="utf-8")
    asked = {**SMALL, "data": {"source": "path", "path": str(text)}}
    settings = {"merge": ["rda", "mean"], "outer_learning_rate": [0.4, 0.7]}
    trend = {key: value for key, value in SMALL.items() if key != "rounds"}
    trend |= {"preset": "lab-4", "along": {"tokens_per_parameter": [0.05, 0.1]}, "seeds": 1}
    study = {key: value for key, value in asked.items() if key != "rounds"}
    study |= {"total_steps": 24, "seeds": 1, "tune": False}
    with cluster_of_two() as (cluster, second):
        import ray

        def lose_a_busy_node() -> None:
            until(lambda: not ray.available_resources().get("CPU"), "all four runs have a place", 3 * GUARD_S)
            cluster.remove_node(second, allow_graceful=False)

        ray.init(address=cluster.address, log_to_driver=False)
        loss = Thread(target=lose_a_busy_node)
        loss.start()
        away = wb.sweep(settings, seeds=1, out=tmp_path / "away", on="ray", **asked)
        loss.join()
        assert not second.any_processes_alive()
        run = str(away["run"].values.ravel()[0])
        effect = wb.effect(run, outer_learning_rate=0.1, from_round=4, pairs=1, on="ray")
        failures = wb.sweep("paper/failures", out=tmp_path / "study-away", on="ray", **study)
        points = wb.sweep(out=tmp_path / "trend-away", on="ray", **trend)
        ray.shutdown()
    assert (points["val_loss"] == wb.sweep(out=tmp_path / "trend", **trend)["val_loss"]).all()
    assert (failures["val_loss"] == wb.sweep("paper/failures", out=tmp_path / "study", **study)["val_loss"]).all()
    here = wb.sweep(settings, seeds=1, out=tmp_path / "here", **asked)
    assert (away["outcome"] == "finished").all() and (away["val_loss"] == here["val_loss"]).all()
    assert wb.open_tape(run).wb.summary()["merges"] == 8
    assert effect.equals(wb.effect(str(here["run"].values.ravel()[0]), outer_learning_rate=0.1, from_round=4, pairs=1))
