"""The notes of a run before it trains, and its guard in the first merge."""

import numpy as np
import pytest

from tests.replay.runs import SECOND, config_of, live, replayed
from workbench.config import DataConfig
from workbench.faults.kinds import Fault
from workbench.protocol.records import Kind, process_of


@pytest.fixture
def config(tmp_path):
    (tmp_path / "corpus").mkdir()
    for seed, name in enumerate(["train.txt", "test.txt"]):
        letters = np.random.default_rng(seed).integers(ord("a"), ord("z"), 5000, np.uint8)
        (tmp_path / "corpus" / name).write_bytes(letters.tobytes())
    return config_of(tmp_path, rounds=4, data=DataConfig(source="path", path=str(tmp_path / "corpus")))


def test_a_scaled_first_contribution_is_refused_and_the_run_replays(config):
    run = live(config.set(rounds=8, quorum=3), [Fault("scale", int(0.55 * SECOND), learner=1, factor=1000.0)])
    (refused,) = [record for record in run.records if record.kind == Kind.FRAGMENT_DROPPED]
    assert (refused.peer, refused.detail["guard"], "own" in refused.detail) == (process_of(1), "norm", False)
    assert next(record for record in run.records if record.kind == Kind.MERGED).detail["learners"] == [0, 2]
    assert replayed(run).bit_exact
