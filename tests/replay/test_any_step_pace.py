"""Runs under ``pace = any_step`` replay, resume, and answer what-ifs as a fresh run does."""

import pytest

from tests.replay.runs import FAULTS, config_of, live, replayed
from workbench.protocol.records import Kind
from workbench.replay.machines import Rerun

STEPS = 40
TOKENS = STEPS * 3 * 2 * 16


@pytest.fixture
def config(corpus_path):
    settings = {"pace": "any_step", "eval_every": 20, "virtual.slow": (1.3, 1.6)}
    return config_of(corpus_path).set(settings).ending_at(tokens=TOKENS)


def test_a_run_with_faults_and_a_return_to_a_checkpoint_replays(config, tmp_path):
    faults = [fault for fault in FAULTS if not fault.persistent]
    run = live(
        config.set(grace="none", eval_every=0), faults, checkpoints=tmp_path, wanted=[0.5], losses=[(2.6, 0.2, True)]
    )
    assert any(record.kind == Kind.RESTORED for record in run.records)
    report = replayed(run)
    assert report.bit_exact, report.first_difference
    assert Rerun(run.config, run.records).run(run.inputs).equal
