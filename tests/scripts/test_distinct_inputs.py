"""Scripts without ``batch=`` whose dropout hides that all copies read the same data."""

import sys

import pytest

import workbench as wb
from tests.loop_client.fake_run import write_script
from workbench.config import ConfigError, load
from workbench.datasets import corpus_of
from workbench.training.programs import new_program

SOURCE = """
    DATA = np.random.default_rng(0).standard_normal((64, 16, 8))
    params = dict(w=np.full(8, 0.1, "f4"))
    decay = np.ones(8)
    rates = np.zeros(6)
    {setup}

    def update(x):
        x = x * (np.random.random(x.shape) > 0.1)
        params["w"] -= 0.01 * x.T @ (x @ params["w"] - 1)
        return np.mean((x @ params["w"] - 1) ** 2)

    learner = wl.join(params)
    for step in learner.steps(6):
        decay *= 0.9
        rates[step] = 1
        learner.step(update({batch}), 16)
"""
SETTINGS = {"learners": 2, "fragments": 1, "sync_interval": 3}


def script_with(folder, batch, setup=""):
    return [sys.executable, str(write_script(folder, SOURCE.format(batch=batch, setup=setup)))]


@pytest.mark.parametrize(
    ("batch", "setup", "named"),
    [
        ("examples := DATA[step]", "", "examples"),
        ("DATA[sampler.randint(64)]", "sampler = np.random.RandomState(0)", "sampler"),
        ("next(loader)", "loader = iter(DATA)", r"next\(loader\)"),
    ],
)
def test_the_same_data_are_refused_before_training(tmp_path, batch, setup, named):
    with pytest.raises(ConfigError, match=named) as refusal:
        wb.train_virtual(out=tmp_path / "run", script=script_with(tmp_path, batch, setup), **SETTINGS)
    assert refusal.value.key == "data.shared"
    assert not (tmp_path / "run").exists()


def test_a_script_that_samples_with_a_global_generator_needs_no_change(tmp_path):
    config = load(script=script_with(tmp_path, "examples := np.random.permutation(DATA)[0]"), **SETTINGS)
    program, _ = new_program(config, corpus_of(config), learners=2)
    assert list(program.input_digests) == ["examples"]


def test_learners_may_share_data_on_purpose(tmp_path):
    script = script_with(tmp_path, "examples := DATA[step]", setup="np.random.random = np.ones")  # equal losses too
    run = wb.train_virtual(out=tmp_path / "run", script=script, data_shared="learners", **SETTINGS)
    assert run.tape["steps"]["g"].max() == 5
