"""`train_tiny`, `recorded_merge` and `assert_replays`, held against real runs."""

import os

import numpy as np
import pytest

import workbench as wb
from workbench.testing import CheckFailed, assert_replays, recorded_merge, train_tiny

KILL = {"kind": "kill", "learner": 1, "at_s": 1.0, "down_s": 1.0}
SHORT = {"rounds": 10, "eval_every": 0}


def catch(**settings) -> CheckFailed:
    with pytest.raises(CheckFailed) as caught:
        train_tiny(**{**SHORT, **settings})
    return caught.value


def needing_everyone(v, w):
    return 0.25 * (v[0] + v[1] + v[2] + v[3])


def test_a_rule_that_crashes_while_a_learner_is_down_fails_the_kill_test():
    failure = catch(merge=needing_everyone, faults=[KILL], rounds=16)
    line = needing_everyone.__code__.co_firstlineno + 1
    assert failure.check == "failed_part" and failure.problem.startswith(f"needing_everyone, line {line}: IndexError")
    assert isinstance(failure.__cause__, IndexError) and "kill" in failure.inputs


@pytest.mark.parametrize(
    ("settings", "check"),
    [
        pytest.param({"merge": lambda v, w: v}, "failed_part", id="always"),
        pytest.param({"fold": lambda local, update: update[1:]}, "failed_part", id="fold"),
        pytest.param({"work": lambda ctx: 1 / 0}, "failed_part", id="trial"),
        pytest.param({"weights": lambda steps, tokens, age, ctx: ctx.step != 6}, "skipped_merge", id="zero weights"),
        pytest.param({"faults": [KILL | {"at_s": 100.0}]}, "faults_injected", id="late fault"),
        pytest.param({"outer": lambda theta, delta: 1e15 * theta, "rounds": 200}, "run_ends", id="diverged"),
    ],
)
def test_a_run_that_goes_wrong_raises(settings, check):
    assert catch(**settings).check == check


def test_a_broken_invariant_raises(monkeypatch):
    monkeypatch.setattr("workbench.virtual.fuzz.journal_checks.JournalChecks.on_merged", lambda *arguments: None)
    assert catch().check == "invariant"  # to the checker, the first commit now has no merge before it


def halved(v):
    return 0.5 * v


def saving(v, w, state, ctx, *, folder=""):
    """Save what it gets, and then overwrite it, as a rule may."""
    state = (state or 0) + 1
    delta = w @ v / state
    file = f"{folder}/{ctx.fragment}-{ctx.version}.npz"
    if not os.path.exists(file):
        np.savez(file, v=v, w=w, delta=delta, learners=ctx.learners, params=ctx.params)
    v[:] = 0
    return delta, state


def test_a_recorded_merge_is_what_the_rule_got_in_the_run(tmp_path):
    settings = {"merge": saving, "merge.folder": str(tmp_path), "correct": halved, "codec": "int8"}
    run = train_tiny(settings, out=tmp_path / "run", faults=[KILL], **SHORT)
    assert run.path == tmp_path / "run"

    for row, learners in ((2, [0, 1, 2, 3]), (-2, [0, 2, 3])):
        merge = recorded_merge(run, row)
        with np.load(tmp_path / f"{merge.ctx.fragment}-{merge.ctx.version}.npz") as saved:
            for name in ("v", "w", "delta"):
                np.testing.assert_array_equal(getattr(merge, name), saved[name], strict=True)
            np.testing.assert_array_equal(merge.ctx.params, saved["params"])
        assert merge.ctx.learners.tolist() == learners
        assert merge.ctx.version == run.tape["merges"]["version"].values[row] == merge.state + 1

    with pytest.raises(wb.TapeError):
        recorded_merge(run, 10)


def test_the_result_of_a_compiled_rule_is_the_step_that_the_run_made():
    run = train_tiny(merge="rda", outer="sgd", outer_learning_rate=1.0, **SHORT)
    merge = recorded_merge(run.tape, 3)
    after = wb.replay(run).flat_weights(3)[merge.ctx.fragment]
    np.testing.assert_allclose(merge.ctx.params - merge.delta, after, rtol=0, atol=1e-7)
    assert merge.state is None and merge.w.sum() == pytest.approx(1)


def unseeded(v, w):
    return w @ v + 1e-4 * np.random.default_rng().normal(size=v.shape[1])


def test_a_run_that_does_not_replay_fails_both_checks():
    run = train_tiny(merge=unseeded, rounds=4, eval_every=0)
    for check in (assert_replays, lambda run: recorded_merge(run, 1)):
        with pytest.raises(CheckFailed) as caught:
            check(run)
        assert caught.value.check == "replay"


def test_gossip_has_no_recorded_merge():
    with pytest.raises(wb.TapeError):
        recorded_merge(train_tiny(method="noloco", **SHORT), 0)
