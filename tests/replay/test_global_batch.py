"""A constant global batch: the others take the share of a learner that is gone, and replay and what-if hold."""

from pathlib import Path

import pytest

import workbench as wb
from tests.replay.runs import SECOND, config_of, replayed
from tests.replay.what_if.conftest import check, train_parent
from tests.virtual.worlds import finished, of_kind, world_of
from workbench.config import ConfigError, InnerConfig, RunConfig
from workbench.faults.kinds import Fault
from workbench.protocol.records import Kind, process_of


def test_the_others_take_the_share_of_a_killed_learner(corpus_path: Path, tmp_path: Path) -> None:
    kill = Fault("kill", int(1.5 * SECOND), learner=1, for_ns=2 * SECOND)
    parent = train_parent(
        corpus_path,
        tmp_path / "run",
        [kill],
        rounds=48,
        global_batch=3,
        inner=InnerConfig(batch_size=1, learning_rate=1e-2),
    )
    records = parent.run.records
    shares = [dict(r.detail["shares"]) for r in records if r.kind == Kind.SETTING_CHANGED]
    assert shares == [{0: 1, 1: 1, 2: 1}, {0: 2, 2: 1}, {0: 1, 1: 1, 2: 1}]
    taken = {r.detail["accumulation"] for r in records if r.kind == Kind.STEP_ENDED and r.process == process_of(0)}
    assert taken == {1, 2}
    assert replayed(parent.run).bit_exact
    check(wb.what_if(parent.tape, grace="none", out=tmp_path / "child"), parent)


def test_a_batch_that_cannot_be_shared_out_is_refused(corpus_path: Path) -> None:
    for wrong in (4, 13, 26):
        with pytest.raises(ConfigError, match="from 6 to 24"):
            config_of(corpus_path, global_batch=wrong)


def micro_batches(world, learner: int) -> list[int]:
    steps = of_kind(world, Kind.STEP_ENDED)
    return [r.detail["accumulation"] for r in steps if r.process == process_of(learner)]


@pytest.mark.parametrize(("learners", "micro", "gone"), [(4, 4, True), (2, 3, False), (5, 7, False), (5, 12, True)])
def test_a_remainder_costs_no_tokens_and_starves_nobody(learners: int, micro: int, gone: bool) -> None:
    config = RunConfig(learners=learners, global_batch=8 * micro, rounds=120, sync_interval=4, fragments=2, overlap=1)
    faults = [Fault("kill", SECOND, learner=learners - 1, for_ns=10**4 * SECOND)] * gone
    world = finished(world_of(config.set(eval_every=0), faults))
    taken = [sum(micro_batches(world, learner)) for learner in range(learners - gone)]
    assert sum(taken) == pytest.approx(240 * micro, rel=0.04)
    assert min(taken) > 0.95 * max(taken)
    assert not of_kind(world, Kind.LEARNER_STARVED)


@pytest.mark.parametrize(("learners", "global_batch"), [(2, 24), (3, 32), (4, 64)])
def test_data_parallel_takes_any_global_batch_at_the_same_speed(learners: int, global_batch: int) -> None:
    config = RunConfig(learners=learners, global_batch=global_batch, rounds=24).set({"virtual.step_model": "fixed"})
    joint = config.set(method="data_parallel", eval_every=0)
    steps = of_kind(finished(world_of(joint)), Kind.STEP_ENDED)[:24]
    assert {r.detail["batch"] * r.detail["accumulation"] for r in steps} == {global_batch}
    hops = {2: 1, 3: 4, 4: 6}[learners]  # of its all-reduce
    step_s = 0.1 * global_batch / (8 * learners) + hops * config.virtual.delay_s
    assert (steps[-1].time_ns - steps[0].time_ns) / 23 / SECOND == pytest.approx(step_s), "and no wait for a syncer"
    back = joint.set(method="decoupled")
    assert (back.learners, back.global_batch) == (learners, global_batch)
    assert back.virtual.step_s / back.inner.batch_size == pytest.approx(0.1 / 8)
