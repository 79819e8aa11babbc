"""State that a script keeps beside params and opt_state is right after a kill, or the run says that it is not."""

import logging
import sys

import numpy as np
import pytest

import workbench as wb
from tests.loop_client.fake_run import write_script
from workbench.effects.store import read_pairs
from workbench.protocol.records import Kind, learner_of
from workbench.training.script.errors import ScriptError
from workbench.virtual.resume import resume_virtual

MODEL = """
    params = {name: np.zeros(4, "f4") for name in "ab"}

    def update(learner, batch, factor=0.1):
        for values in params.values():
            values += factor * (batch - values)
        learner.step(values[0], 1, example=batch)
"""
LOCAL_SGD = {"method": "local_sgd", "learners": 2, "sync_interval": 4}
DECOUPLED = {"learners": 2, "quorum": 1, "fragments": 2, "sync_interval": 4, "overlap": 1}
KILLS = [{"kind": "kill", "learner": 1, "at_merge": merge, "down_s": 0.1} for merge in (3, 8)]


@pytest.fixture
def train(tmp_path, monkeypatch):
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))

    def run(source, start=wb.train_virtual, **settings):
        script = [sys.executable, str(write_script(tmp_path, MODEL + source))]
        return start(out=tmp_path / "run", script=script, **settings)

    return run


def warnings_in(caplog):
    return [record.getMessage() for record in caplog.records if record.levelno == logging.WARNING]


def test_a_rate_that_is_lowered_by_hand_follows_the_epoch_through_kills_and_jumps(train):
    source = """
    def main():
        learner = wl.join(params)
        lr = 0.5
        for epoch in learner.epochs(18):
            for batch in learner.batches(range(4)):
                update(learner, batch, lr)
            lr /= 2
    main()
    """
    faults = [*KILLS, {"kind": "slow", "learner": 1, "at_merge": 10, "factor": 4.0, "for_s": 3}]
    run = train(source, faults=faults, **DECOUPLED)
    steps = run.tape["steps"]
    assert len(set(steps["incarnation"].values)) == 3
    np.testing.assert_allclose(steps["learning_rate"].values, 0.5 ** (1 + np.minimum(steps["g"].values, 35) // 2))
    assert wb.replay(run.path).bit_exact


HAND_MADE_SCHEDULES = """
    class Schedule:
        def __init__(self): self.lr = 0.1
        def decay(self): self.lr *= 0.9

    learner = wl.join(params)
    schedule, alpha, plateau_lr, best, bad_epochs, updates = Schedule(), np.float32(0.1), 0.1, np.inf, 0, 0
    is_first, shard, shown_lr = learner.index == 0, 1, 1.0
    shard *= learner.index + 1
    for epoch in learner.epochs(6):
        for batch in learner.batches(range(8)):
            updates += 1
            warm_lr = 0.1 / updates
            assert (is_first, shard) == (learner.index == 0, learner.index + 1)
            if is_first:
                shown_lr = warm_lr
            update(learner, batch, schedule.lr + alpha + plateau_lr + warm_lr)
        schedule.decay()
        alpha = max(alpha * 0.9, 0.001)
        if epoch < best:
            best, bad_epochs = epoch, 0
        else:
            bad_epochs += 1
        if bad_epochs > 1:
            plateau_lr /= 2
"""


def test_rates_resume_with_the_counters_and_objects_behind_them(train, caplog):
    run = train(HAND_MADE_SCHEDULES, checkpoint_every=3, **LOCAL_SGD)
    assert resume_virtual(run.path, checkpoint=1).digest == run.digest
    assert not warnings_in(caplog)


STATEFUL = """
    class Loader:
        passes = 0
        def __len__(self): return 4
        def __iter__(self):
            yield from range(4 * self.passes, 4 * self.passes + 4)
            self.passes += 1
        def state_dict(self): return vars(self)
        def load_state_dict(self, state): vars(self).update(state)

    loader = Loader()
    learner = wl.join(params, carry=[loader])
    for _, batch in zip(learner.steps(24), {}):
        update(learner, batch)
"""


def test_a_stateful_loader_goes_on_at_the_learners_own_place(train):
    with pytest.raises(ScriptError, match=r"Loader.*learner\.batches"):
        train(STATEFUL.format("loader"), **DECOUPLED)
    run = train(STATEFUL.format("learner.batches(loader)"), faults=KILLS, **DECOUPLED)
    steps = [record for record in run.tape.wb.records() if record.kind == Kind.STEP_ENDED]
    assert len({step.incarnation for step in steps}) == 3
    for step in steps:
        assert step.detail["measures"]["example"] == 2 * (step.step - 1) + learner_of(step.process)


CARELESS = """
    import time
    examples = np.random.default_rng({seed}).random(16)
    learner = wl.join(params)
    for batch in learner.batches(examples):
        if learner.n == 1:
            np.savez(wl.folder() / "best.npz", **params)
            time.sleep(0.02)  # a tick of the clock of files
        update(learner, batch)
    if {reloads}:
        np.load(wl.folder() / "best.npz")
"""


def assert_warned_of_data_and_reload(caplog):
    assert sorted(("seed" in line, "best.npz" in line) for line in warnings_in(caplog)) == [(0, 1), (1, 0)]


def test_unseeded_data_and_a_reloaded_checkpoint_are_named(train, caplog):
    train(CARELESS.format(seed=None, reloads=True), **LOCAL_SGD)
    assert_warned_of_data_and_reload(caplog)


EVALUATED = """
    learner = wl.join(params, evaluate=lambda params: 100 - params["a"][0])
    for _, batch in zip(learner.steps(24), learner.batches({})):
        update(learner, batch)
"""


@pytest.mark.usefixtures("one_worker")
def test_each_pair_of_an_effect_has_other_batches(train):
    run = train(EVALUATED.format("range(64)"), **DECOUPLED)
    wb.effect(run.path, outer_learning_rate=1.0, pairs=2, from_round=4, horizon=4)
    (folder,) = (path for path in (run.path / "effects").iterdir() if path.is_dir())
    first, second = (pair["changed"].points for pair in read_pairs(run.path, folder.name).values())
    assert first[0].loss == second[0].loss and abs(first[-1].loss - second[-1].loss) > 0.1


def test_a_learner_that_returns_too_late_for_a_step_does_not_run_the_code_after_the_loop(train, caplog):
    source = """
    counts = dict(updates=0)
    learner = wl.join(params, carry=[counts])
    for step in learner.steps(8):
        counts["updates"] += 1
        update(learner, np.random.rand())
    np.save(wl.folder() / "updates.npy", counts["updates"])
    """
    run = train(source, faults=[{**KILLS[0], "at_merge": 1}], **DECOUPLED | {"sync_interval": 2})
    assert len(set(run.tape["steps"]["incarnation"].values)) == 1
    assert np.load(run.path / "script/final/updates.npy") == 8
    assert not warnings_in(caplog)
