"""The last rounds of a budget keep the defences of ordinary rounds."""

import jax.numpy as jnp
import numpy as np
import pytest

import workbench as wb
from workbench.algorithms.dry_run import try_coordination
from workbench.config import ConfigError, flatten
from workbench.health.failure_text import SKIP_REASONS
from workbench.protocol.records import TOO_FEW, Kind
from workbench.replay.machines import rerun_machines
from workbench.virtual.results import RunFailed

CORRUPTION = {"kind": "scale", "learner": 3, "at_s": 0, "count": 10_000, "factor": -1000}


def regression():
    def init(key):
        return {"first": jnp.zeros(2), "second": jnp.zeros(2)}

    def loss(params, batch):
        x, y = batch
        return jnp.mean((x[:, :2] @ params["first"] + x[:, 2:] @ params["second"] - y) ** 2)

    return init, loss


def batches(seed, learner, n):
    rng = np.random.default_rng([seed, learner + 1, n])
    x = rng.standard_normal((16, 4), np.float32)
    return x, (0.3 * x.sum(axis=1) + 0.3 * rng.standard_normal(16)).astype(np.float32)


def custom_median(v, w, *, min_contributions=3):
    return np.median(v, axis=0)


def budget_config():
    """The corrupt learner is a little faster, and this budget ends with a step that only it has made."""
    config = wb.RunConfig().set(model=regression, data=batches, fragments=2, sync_interval=4, overlap=1)
    config = config.set(lr=0.02, lr_schedule="constant", slow=[1.1, 1.1, 1.1, 1], eval_every=20, eval_batches=8)
    return config.set(quorum=3, quarantine_after=0, until_tokens=16 * 200)


DEFENCES = {
    "median": {"merge": "median", "guard_norm": 0},
    "custom": {"merge": custom_median, "guard_norm": 0},
    "guard": {"merge": "mean"},
}


@pytest.mark.parametrize("defence", DEFENCES)
def test_a_corrupt_learner_is_never_merged_alone(defence, tmp_path):
    config = budget_config().set(DEFENCES[defence])
    run = wb.train_virtual(config, tmp_path / "run", faults=[CORRUPTION])
    records = run.tape.wb.records()

    last_rounds = [r for r in records if r.kind == Kind.GRACE_ENDED and r.reason == "last_round"]
    (lone_round,) = [r.round for r in last_rounds if r.detail["admitted"] == [3]]
    (end,) = [r for r in records if r.round == lone_round and r.kind in (Kind.ROUND_ABORTED, Kind.ROUND_SKIPPED)]
    assert end.reason == ("guard" if defence == "guard" else "too_few")
    assert run.tape["evals"]["loss"].values[-1] < 0.1
    assert wb.replay(run).verify().bit_exact and rerun_machines(run.path).equal


def test_a_robust_rule_keeps_the_quorum_that_outvotes_two_corrupt_learners(tmp_path):
    config = budget_config().set(merge="median", guard_norm=0, learners=7, quorum=5, slow=[1.1] * 4 + [1.03, 1, 1])
    faults = [CORRUPTION | {"learner": learner} for learner in (5, 6)]
    run = wb.train_virtual(config.set(until_tokens=16 * 355), tmp_path / "run", faults=faults)
    records = run.tape.wb.records()

    assert [3, 5, 6] in [r.detail["admitted"] for r in records if r.kind == Kind.GRACE_ENDED]
    assert min(len(r.detail["learners"]) for r in records if r.kind == Kind.MERGED) >= 5
    assert run.tape["evals"]["loss"].values[-1] < 0.2
    assert rerun_machines(run.path).equal


def test_a_custom_rule_is_refused_below_the_quorum_that_it_declares():
    config = wb.RunConfig().set(merge=custom_median, quorum=3)
    for change in ({"quorum": 2}, {"merge.min_contributions": 4}, {"merge.min_contributions": 0}):
        with pytest.raises(ConfigError) as refusal:
            config.set(change)
        assert (refusal.value.code, refusal.value.key) == ("conflict", "merge")


def test_a_run_that_the_gate_leaves_without_a_merge_says_why(tmp_path):
    config = budget_config().set(learners=3, slow=[], merge="median")
    kill = {"kind": "kill", "learner": 2, "at_s": 0.0, "down_s": 0}
    run = wb.train_virtual(config.set(until_tokens=16 * 4), tmp_path / "short", faults=[kill])
    assert run.merges == 0
    assert list(run.tape.wb.summary()["skipped_merges"]) == [TOO_FEW]


def test_a_run_that_stalls_at_the_gate_names_it(tmp_path):
    config = budget_config().set(learners=3, slow=[], merge="median", until_tokens=0, rounds=20)
    with pytest.raises(RunFailed, match=SKIP_REASONS[TOO_FEW]):
        wb.train_virtual(config, tmp_path / "run", faults=[{"kind": "nan", "learner": 0, "at_s": 0, "count": 10_000}])


def test_a_need_that_is_no_option_is_refused():
    def unstarred(v, w, state, min_contributions=3):
        return np.median(v, axis=0), state

    try_coordination(flatten(budget_config().set(merge=custom_median)))
    with pytest.raises(ConfigError, match="min_contributions") as refusal:
        try_coordination(flatten(budget_config().set(merge=unstarred)))
    assert refusal.value.key == "merge"
