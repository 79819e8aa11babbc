"""A run that starts from another run names the flags that restore what it has not inherited."""

import shlex

import pytest

from workbench.cli import options
from workbench.config import load, to_toml
from workbench.config.continuation import continuation_warnings, restoring_flags
from workbench.config.differences import diff
from workbench.config.methods import METHODS
from workbench.sweeps.planning import plan_sweep


@pytest.fixture
def corpus(tmp_path):
    (tmp_path / "my text.txt").write_text("tale " * 1000)
    return str(tmp_path / "my text.txt")


def continued(parent, folder, *flags):
    (folder / "config.toml").write_text(to_toml(parent))
    parser = options.Parser()
    options.add_config(parser)
    return options.build_config(parser.parse_args(["--model", str(folder), *flags]))


@pytest.mark.parametrize("method", METHODS)
def test_the_flags_of_the_warning_restore_the_parents_training(method, corpus, tmp_path):
    settings = {"model.frozen": "embedding,layers.0.*", "inner.batch_size": 2, "learners": 8, "seed": 3}
    parent = load(data=corpus, **settings).set(method=method)
    (warning,) = continuation_warnings(continued(parent, tmp_path))
    restored = continued(parent, tmp_path, *shlex.split(warning[warning.index(" --") :]))
    assert diff(restored, parent).keys() <= {"model.pretrained", "seed", "rounds", "eval_every", "inner.decay_steps"}
    assert continuation_warnings(restored) == []


def test_what_the_user_has_chosen_is_not_named(corpus, tmp_path):
    parent = load(data="workbench_manual", method="diloco", **{"data.holdout_every": 5, "model.frozen": "embedding"})
    config = continued(parent, tmp_path, "--data", corpus, "--method", "local_sgd")
    assert restoring_flags(config, parent) == ["--set", "model.frozen=embedding"]
    assert continuation_warnings(continued(parent, tmp_path, "--set", "model.from_scratch=true")) == []


def test_a_continuation_reads_the_data_in_another_order(tmp_path):
    config = continued(load(seed=4), tmp_path)
    assert (config.seed, load().set(model=str(tmp_path)).seed, continuation_warnings(config)) == (5, 5, [])
    assert continued(load(seed=4), tmp_path, "--set", "model.from_scratch=true").seed == 0
    plan = plan_sweep({"merge": ["rda", "mean"]}, seeds=2, model=str(tmp_path))
    assert {cell.config.seed for cell in plan.released.cells} == {5, 6} and not plan.list_warnings()


def test_the_parents_seed_given_on_purpose_warns_of_repeated_data_once_in_a_sweep(tmp_path):
    (warning,) = continuation_warnings(continued(load(), tmp_path, "--seed", "0"))
    assert warning.endswith("--seed 1")
    assert plan_sweep({"merge": ["rda", "mean"]}, seeds=[0, 1], model=str(tmp_path)).list_warnings() == [warning]
