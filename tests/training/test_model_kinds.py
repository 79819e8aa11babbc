"""Each kind of model learns, survives a loss of all processes, and replays bit for bit."""

from pathlib import Path
from typing import Any

import numpy as np
import pytest

from tests.replay.runs import Live, config_of, live, replayed, tape_of
from workbench.config import RunConfig
from workbench.faults.kinds import Fault
from workbench.protocol.records import Kind

SECOND = 10**9


def changes_of(kind: str) -> dict[str, Any]:
    """Settings that make the small decoder of the tests another model."""
    if kind == "moe":
        return {"model.kind": "moe", "model.experts": 4, "model.capacity": 1.0}
    return {"model": "vit", "data.source": "digits", "data.path": "", "inner.batch_size": 64, "model.width": 32}


def run_of(kind: str, corpus_path: Path, folder: Path) -> Live:
    """A run in which a learner is killed, and later every process; it goes on from a checkpoint."""
    base: RunConfig = config_of(corpus_path, learners=2, rounds=40, sync_interval=4, fragments=4, eval_every=10)
    kill = Fault("kill", SECOND // 2, learner=1, for_ns=SECOND // 10)
    config = base.set(changes_of(kind))
    return live(config, [kill], checkpoints=folder / "snapshots", wanted=[1.5], losses=[(2.0, 0.1, True)])


@pytest.mark.parametrize("kind", ["moe", "vit"])
def test_a_kind_learns_and_replays_after_a_resume(kind: str, corpus_path: Path, tmp_path: Path) -> None:
    run = run_of(kind, corpus_path, tmp_path)
    assert replayed(run).verify().final_digest == run.digest
    losses = [record.value for record in run.records if record.kind == Kind.EVALUATED]
    assert losses[-1] < losses[0] - 0.3
    if kind == "moe":
        load = tape_of(run, tmp_path / "run").wb.router_load()
        assert load["load"].shape == (sum(r.kind == Kind.STEP_ENDED for r in run.records), 1, 4)
        np.testing.assert_allclose(load["load"].sum("expert"), 1, rtol=1e-5)
    if kind == "vit":
        right = [record.detail["accuracy"] for record in run.records if record.kind == Kind.EVALUATED]
        assert right[0] < 30 < right[-1]
