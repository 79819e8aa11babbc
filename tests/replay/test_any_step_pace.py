"""Runs under ``pace = any_step`` replay, resume, and answer what-ifs as a fresh run does."""

import pytest

import workbench as wb
from tests.replay.runs import FAULTS, config_of, live, replayed
from workbench.errors import ConfigError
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


@pytest.mark.slow
def test_a_what_if_without_grace_merges_as_often_as_a_fresh_run(config, tmp_path):
    parent = wb.train_virtual(config, tmp_path / "parent")
    fresh = wb.train_virtual(config.set(grace="none"), tmp_path / "fresh")
    answer = wb.what_if(parent.path, grace="none", out=tmp_path / "answer")
    assert fresh.merges > 2 * parent.merges
    assert answer.tape["merges"].sizes["merge"] == pytest.approx(fresh.merges, rel=0.05)
    assert {missed.by_steps for missed in fresh.tape.wb.why(-5).missed} <= {0, 1} and fresh.tape.wb.why(-5).missed
    last_event = fresh.tape["events"].sizes["event"] - 1
    assert max(learner.g for learner in fresh.tape.wb.at(last_event).learners) < 2 * STEPS
    with pytest.raises(ConfigError) as refusal:
        wb.effect(parent.path, grace="none", horizon=10)
    assert (refusal.value.code, refusal.value.key) == ("conflict", "horizon")
