"""A script gives its run the length, on both clocks; and what its trial tells about its device."""

import logging
import sys

import numpy as np
import pytest

import workbench as wb
from tests.loop_client.fake_run import write_script
from tests.scripts.runs import assert_ended_once_on_final_weights
from workbench.config import load
from workbench.protocol.settings import fixed_settings_of
from workbench.replay.audit import audit
from workbench.training.script.errors import ScriptError
from workbench.training.script.length import awaits_length, ending_after, length_warning
from workbench.virtual.resume import resume_virtual
from workbench.virtual.train import prepare_program

JOIN = """
    params, counts = {"w": np.zeros(4, "f4")}, {"updates": 0}
    log = open(wl.folder() / "batches", "a")
    learner = wl.join(params, carry=[counts])

    def update(batch):
        params["w"] += 0.1 * (batch - params["w"])
        counts["updates"] += 1
        print(batch, file=log)
        learner.step(params["w"][0], 1)
"""
EPOCHS = """
    for epoch in learner.epochs(3):
        for batch in learner.batches(np.random.permutation(10)):
            update(batch)
    np.savez(wl.folder() / "final.npz", **params, **counts)
"""
LOCAL_SGD = {"method": "local_sgd", "learners": 2, "sync_interval": 4}


def script_of(folder, source):
    return [sys.executable, str(write_script(folder, source))]


def batches_of(run):
    return np.array([np.loadtxt(run / "script" / label / "batches") for label in ("L0", "L1")])


def assert_three_epochs(run):
    assert [sorted(epoch.flat) for epoch in np.split(batches_of(run), 3, axis=1)] == [list(range(10))] * 3
    assert_ended_once_on_final_weights(run)


@pytest.mark.parametrize("fragments", [1, 5, 12])
@pytest.mark.parametrize("steps", [12, 13, 100])
def test_each_fragment_has_one_round_after_the_scripts_last_step(fragments, steps):
    config = ending_after(load(script=["python"], fragments=fragments, sync_interval=12), steps)
    due = [0]
    for _ in range(config.rounds):
        due.append(fixed_settings_of(config).round_after(due[-1])[0])
    assert due[-fragments - 1] < steps <= due[-fragments] <= steps + 2 * (fragments == 5)
    assert not length_warning(config, steps) and length_warning(config, 2 * steps)


@pytest.mark.parametrize("settings", [{"fragments": 3}, {"method": "diloco"}, LOCAL_SGD | {"sync_interval": 6}])
def test_the_default_length_is_that_of_the_built_in_trainer(settings):
    assert ending_after(load(script=["python"], **settings), 0).rounds == load(**settings).rounds


def test_a_length_that_the_user_sets_stays():
    config = load(script=["python"], method="diloco")
    assert awaits_length(config) and awaits_length(config.ending_at(loss=1.0))
    assert not any(map(awaits_length, (load(), load(script=["python"], rounds=200), config.ending_at(tokens=10))))


def test_epochs_end_the_run_and_go_on_after_a_resume(tmp_path):
    run = wb.train_virtual(
        out=tmp_path / "run", script=script_of(tmp_path, JOIN + EPOCHS), checkpoint_every=2, **LOCAL_SGD
    )
    assert_three_epochs(run.path)
    resume_virtual(run.path, checkpoint=1)
    first, resumed = np.split(batches_of(run.path), [15], axis=1)
    np.testing.assert_array_equal(resumed, first[:, -resumed.shape[1] :])
    with np.load(run.path / "script/final/final.npz") as saved:
        assert saved["updates"] == 15


def test_a_loop_without_a_length_has_the_default_one_and_a_warning(tmp_path, caplog):
    program = prepare_program(
        load(script=script_of(tmp_path, JOIN + "    while not learner.over: update(1)"), fragments=1)
    )
    assert program.config.rounds == load().rounds
    assert [record.levelno for record in caplog.records].count(logging.WARNING) == 1


@pytest.mark.parametrize(
    ("loop", "named"),
    [
        ("[update(batch) for _ in range(2) for batch in learner.batches(range(4))]", "first loop"),
        ("[update(1) for _ in range(10**6)]", "first copy.*learner.steps"),
        ("[update(1) for _ in learner.epochs(2) for _ in learner.steps(4)]", "learner.batches"),
        ("[update(1) for _ in learner.epochs(2) for _ in range(4)]", "learner.steps"),
        ("[update(a) for a, b in zip(learner.batches([1, 2]), learner.batches([3, 4]))]", "two loaders"),
        ("[update(batch) for batch in learner.batches(iter([1]), length=8)]", "length="),
    ],
)
def test_a_loop_whose_length_would_be_wrong_is_refused(tmp_path, monkeypatch, loop, named):
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    with pytest.raises(ScriptError, match=named):
        wb.train_virtual(out=tmp_path / "run", script=script_of(tmp_path, f"{JOIN}    {loop}"), **LOCAL_SGD)


def test_an_audit_does_not_accuse_a_device_whose_kernels_are_not_deterministic(tmp_path):
    on_gpu = '\n    wl.numpy_state.NumpyState.describe_device = lambda state: ("NVIDIA H100", False)'
    loop = "    for _ in learner.steps(4): update(np.random.default_rng().random())"
    run = wb.train_virtual(out=tmp_path / "run", script=script_of(tmp_path, on_gpu + JOIN + loop), **LOCAL_SGD)
    report = audit(run.path)
    assert report.wrong and report.verdict.startswith("cannot tell")
    assert any("deterministic" in line for line in report.environment)
