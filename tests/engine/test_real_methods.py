"""Methods on real processes: against other ways to compute them, and through a kill and a resume."""

import numpy as np
import pytest

from tests.engine.real_runs import GUARD_S, Journal, of_kind, tiny
from workbench.engine.launch import launch
from workbench.protocol.records import Kind
from workbench.replay.exact import replay
from workbench.replay.machines import rerun_machines
from workbench.tape.checkpoints.weights import stored_weights
from workbench.virtual.train import train_virtual

pytestmark = pytest.mark.usefixtures("real_processes")


def test_streaming_diloco_ends_with_the_weights_of_virtual_time(tmp_path):
    config = tiny(learners=2, rounds=12).set({"machine.threads": 1}, method="streaming_diloco")
    with launch(config, tmp_path / "real") as run:
        run.wait(timeout_s=GUARD_S)
    merges = of_kind(Journal(run.path).records(), Kind.MERGED)
    assert [merge.detail["steps_captured"] for merge in merges] == [[t, t] for t in range(2, 26, 2)]
    assert replay(run.path).bit_exact
    assert rerun_machines(run.path).equal
    train_virtual(config.set({"virtual.slow": (1.0, 1.7)}), tmp_path / "virtual")
    np.testing.assert_equal(stored_weights(run.path).params, stored_weights(tmp_path / "virtual").params)
