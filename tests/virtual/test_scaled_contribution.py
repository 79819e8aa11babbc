"""No method merges a contribution that is scaled by 1,000. The benchmark ``outlier`` measures their losses."""

import pytest

import workbench as wb
from tests.virtual.test_last_rounds_gate import batches, regression
from workbench.config.methods import METHODS
from workbench.protocol.records import Kind, learner_of
from workbench.replay.machines import rerun_machines

SETTINGS = {"model": regression, "data": batches, "lr": 0.02, "lr_schedule": "constant", "eval_batches": 8}


def test_every_method_has_the_guard():
    assert {wb.RunConfig().set(method=method).guard_norm for method in METHODS} == {10.0}


@pytest.mark.parametrize(
    ("method", "learners", "at_s"),
    [("fedasync", 4, 0.0), ("heloco", 2, 2.0), ("async_local_sgd", 16, 2.0), ("data_parallel", 4, 2.0)],
)
def test_only_the_scaled_one_of_lone_contributions_is_refused(method, learners, at_s, tmp_path):
    config = wb.RunConfig().set(SETTINGS | {"learners": learners, "fragments": 1, "sync_interval": 4})
    config = config.set(method=method).set(until_tokens=16 * 40 * learners)
    if config.learners > 1:  # the corrupt learner arrives first
        config = config.set(slow=[1.0] + [1.5] * (learners - 1))
    fault = {"kind": "scale", "learner": 0, "at_s": at_s, "factor": 1000.0, "count": 1}
    run = wb.train_virtual(config, tmp_path / "run", faults=[fault])
    records = run.tape.wb.records()

    assert [learner_of(r.peer) for r in records if r.kind == Kind.FRAGMENT_DROPPED and r.reason == "guard"] == [0]
    assert run.tape.wb.summary()["skipped_merges"] == {"guard": 1}
    assert run.tape.wb.summary()["val_loss_last"] < 0.2
    assert rerun_machines(run.path).equal


@pytest.mark.parametrize("factor", [1.0, 1000.0])
def test_only_a_scaled_first_contribution_to_params_at_zero_waits_for_a_second_norm(factor, tmp_path):
    config = wb.RunConfig().set(SETTINGS | {"learners": 2, "fragments": 2, "sync_interval": 4, "slow": [1, 5]})
    fault = {"kind": "scale", "learner": 0, "at_s": 0.0, "factor": factor, "count": 1}
    run = wb.train_virtual(config.set(rounds=4), tmp_path / "run", faults=[fault])

    merges = [record for record in run.tape.wb.records() if record.kind == Kind.MERGED]
    first_merge = min(merges, key=lambda record: record.round)  # a later round may not have had to wait
    assert first_merge.detail["learners"] == ([0] if factor == 1 else [1])
    assert rerun_machines(run.path).equal
