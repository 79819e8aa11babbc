"""A script's opt_state may hold the infinities with which it begins, and no others."""

import sys

import numpy as np

import workbench as wb
from tests.loop_client.fake_run import write_script
from tests.training.optim.test_optax_conformance import adoptions, weights_of
from workbench.protocol.records import RENEWED
from workbench.training.script.opt_state_check import describe_unsound_values, is_healthy
from workbench.training.script.start import load_description

SOURCE = """
    params = dict(w=np.zeros(4, "f4"))
    opt_state = dict(best_loss=np.array(np.inf, "f4"), momentum=np.zeros(4, "f4"))
    learner = wl.join(params, opt_state)
    for step in learner.steps(16):
        error = np.random.default_rng(learner.seed).random() - params["w"]
        opt_state["momentum"] += error - opt_state["momentum"] / 2
        params["w"] += 0.1 * opt_state["momentum"]
        if {is_corrupted}:
            opt_state["unread"] = np.full(4, np.inf, "f4")
        learner.step(np.square(error).mean(), 1)
"""
SETTINGS = {"learners": 2, "fragments": 1, "sync_interval": 2, "overlap": 0}


def train(folder, is_corrupted="False", **settings):
    folder.mkdir()
    script = [sys.executable, str(write_script(folder, SOURCE.format(is_corrupted=is_corrupted)))]
    wb.train_virtual(out=folder / "run", script=script, **SETTINGS, **settings)
    return folder / "run"


def test_a_value_may_occur_in_as_many_leaves_of_its_size_as_at_the_start():
    best_loss = np.array(np.inf, np.float32)
    moments = np.zeros(4, np.float32)
    at_start = list(describe_unsound_values([best_loss]))
    healthy = [[best_loss], [moments, best_loss], [moments, np.array(1, np.float32)]]
    corrupt = [
        [best_loss, best_loss],
        [-best_loss],
        [best_loss, moments + np.nan],
        [moments + np.inf],
        [moments + 1e30],
    ]
    assert all(is_healthy(leaves, at_start) for leaves in healthy)
    assert not any(is_healthy(leaves, at_start) for leaves in corrupt)
    assert not is_healthy([best_loss], unsound_at_start=[])


def test_checkpoints_change_nothing_in_a_script_that_begins_with_an_infinity(tmp_path):
    saved = train(tmp_path / "saved", checkpoint_every=2)
    assert adoptions(saved) == []
    assert load_description(saved).format == 4
    np.testing.assert_array_equal(weights_of(saved), weights_of(train(tmp_path / "plain", checkpoint_every=0)))


def test_only_the_learner_with_a_further_infinity_is_renewed(tmp_path):
    run = train(tmp_path / "run", "learner.index == 1 and step == 5", checkpoint_every=2)
    assert adoptions(run) == [(1, RENEWED), (1, "peer")]
    assert wb.replay(run).bit_exact
