"""A changed learning rate is the one that it says, or it is refused in favour of the factor ``inner.lr_scale``."""

from contextlib import nullcontext

import jax.numpy as jnp
import numpy as np
import optax
import pytest

import workbench as wb
from tests.engine.real_runs import tiny, until
from tests.protocol.syncer_harness import config_of, fixed_of, settings_book_of
from workbench.cli.main import main
from workbench.dashboard.live.settings_form import SettingsForm
from workbench.protocol.settings import check_live_rate, fixed_settings_of

SETTINGS = {"learners": 1, "fragments": 1, "sync_interval": 4, "rounds": 6, "eval_every": 0, "method": "local_sgd"}
FINISHED = {"inner.optimizer": optax.sgd(0.1)}
BUILT_IN = {"inner.optimizer": optax.sgd, "inner.learning_rate": 0.1, "inner.lr_schedule": "constant"}
SCHEDULED = {"inner.optimizer": optax.sgd, "inner.lr_schedule": optax.constant_schedule(0.1)}


def slope():
    """A loss with the gradient 1, which SGD lowers by its learning rate in each step."""
    return (lambda key: {"w": jnp.zeros(1)}), lambda params, batch: params["w"].sum() + 0 * batch.sum()


def zeros(seed, learner, n):
    return np.zeros((2, 1), np.float32)


def steer(ctx, *, key="inner.learning_rate", value=0.001):
    return {key: value} if ctx.merges >= 2 else None


def ignoring(learning_rate):
    return optax.sgd(0.1)


def train(folder, settings):
    return wb.train_virtual(SETTINGS | settings, folder / "run", model=slope, data=zeros, data_shared="all")


def first_and_last_rate(tape):
    """Return the learning rates that the first and the last steps of learner 0 have applied."""
    falls = -np.diff(tape["steps"]["loss"].sel(learner=0).values)
    return np.median(falls[:3]), np.median(falls[-5:])


def rates(first, last):
    return pytest.approx((first, last), rel=1e-3)


@pytest.fixture(scope="module")
def finished(tmp_path_factory):
    """A run of a finished optimiser at a rate of 0.1 x 0.5."""
    return train(tmp_path_factory.mktemp("finished"), FINISHED | {"inner.lr_scale": 0.5})


def test_the_factor_acts_from_the_start_and_replays(finished):
    assert first_and_last_rate(finished.tape) == rates(0.05, 0.05)
    assert wb.replay(finished, trust=True).report.bit_exact


@pytest.mark.parametrize(("from_round", "first"), [(8, 0.05), (None, 0.001)])
def test_a_what_if_replaces_the_factor(from_round, first, finished, tmp_path):
    answer = wb.what_if(finished, {"inner.lr_scale": 0.01}, from_round=from_round, out=tmp_path / "if", trust=True)
    assert first_and_last_rate(answer.tape) == rates(first, 0.001)
    assert wb.replay(answer.path, trust=True).report.bit_exact


@pytest.mark.parametrize("learning_rate", [0.001, wb.RunConfig().inner.learning_rate])
def test_a_what_if_from_a_round_refuses_the_value(learning_rate, finished, tmp_path):
    with pytest.raises(wb.ConfigError, match=r"inner\.lr_scale") as refusal:
        wb.what_if(finished, {"inner.learning_rate": learning_rate}, from_round=8, out=tmp_path / "if", trust=True)
    assert (refusal.value.code, refusal.value.key) == ("conflict", "inner.learning_rate")


def test_an_optimiser_that_ignores_its_argument_is_refused_and_so_is_the_value_in_a_stored_run(tmp_path, monkeypatch):
    with pytest.raises(wb.ConfigError) as refusal:
        train(tmp_path, {"inner.optimizer": ignoring})
    assert refusal.value.key == "inner.optimizer"

    # Earlier releases trained it.
    monkeypatch.setattr("workbench.training.preflight.checks.check_reads_learning_rate", lambda *_: None)
    run = train(tmp_path, {"inner.optimizer": ignoring})
    with pytest.raises(wb.ConfigError, match=r"inner\.lr_scale") as refusal:
        wb.what_if(run, {"inner.learning_rate": 0.001}, from_round=8, out=tmp_path / "if", trust=True)
    assert (refusal.value.code, refusal.value.key) == ("conflict", "inner.learning_rate")


@pytest.mark.parametrize(
    ("settings", "key", "value", "last"),
    [
        pytest.param(FINISHED, "inner.learning_rate", 0.001, None, id="finished-value"),
        pytest.param(FINISHED, "inner.learning_rate", 0.003, None, id="finished-default"),
        pytest.param(FINISHED, "inner.lr_scale", 0.01, 0.001, id="finished-factor"),
        pytest.param(SCHEDULED, "inner.learning_rate", 0.001, None, id="schedule-value"),
        pytest.param(BUILT_IN, "inner.learning_rate", 0.001, 0.001, id="ours-value"),
    ],
)
def test_a_policy_gets_its_rate_or_a_refusal(settings, key, value, last, tmp_path):
    is_refused = last is None
    with pytest.warns(wb.PartFailedWarning, match="inner.lr_scale=") if is_refused else nullcontext():
        run = train(tmp_path, settings | {"work": steer, "work.key": key, "work.value": value})

    assert first_and_last_rate(run.tape) == rates(0.1, 0.1 if is_refused else last)
    assert wb.replay(run, trust=True).report.bit_exact


def outer_sgd(*, learning_rate=1.0):
    return optax.sgd(learning_rate)


def test_an_outer_optimiser_with_its_own_rate_refuses_another_and_takes_its_option(tmp_path):
    settings = BUILT_IN | {"outer": outer_sgd, "work": steer, "work.key": "outer_learning_rate", "work.value": 0.25}
    with pytest.warns(wb.PartFailedWarning, match="outer.learning_rate="):
        run = train(tmp_path, settings)
    assert run.tape["settings"].sizes["setting"] == 0
    assert wb.replay(run, trust=True).report.bit_exact

    with pytest.raises(wb.ConfigError) as refusal:
        wb.what_if(run, outer_learning_rate=0.25, from_round=3, out=tmp_path / "child")
    assert (refusal.value.code, refusal.value.key) == ("conflict", "outer_learning_rate")

    steered = train(tmp_path / "option", settings | {"work.key": "outer.learning_rate"})
    assert steered.tape["settings"]["key"].size > 0
    assert steered.digest != run.digest


@pytest.mark.parametrize("scale_at", ["syncer", "learner"])
def test_the_factor_acts_once_where_the_syncer_makes_the_step(scale_at, tmp_path):
    gradients = {"method": "elastic_data_parallel", "sync_interval": 1, "rounds": 16, "inner.scale_at": scale_at}
    policy = {"work": steer, "work.key": "inner.lr_scale", "work.value": 0.01}
    run = train(tmp_path, BUILT_IN | gradients | policy | {"inner.lr_scale": 0.5})
    falls = -np.diff(run.tape["steps"]["loss"].values)

    assert (falls[0], falls[-1]) == rates(0.05, 0.001)
    assert wb.replay(run, trust=True).report.bit_exact


def test_the_value_and_the_factor_are_kept_apart():
    config = config_of().set({"inner.learning_rate": 0.1, "inner.lr_scale": 0.0})
    book = settings_book_of(config)
    changes = [
        {"inner.learning_rate": 0.05},
        {"inner.lr_scale": 4.0},
        {"inner.learning_rate": 0.025},
        {"inner.lr_scale": 1.0},
    ]
    seen = []
    for values in changes:
        book.apply(values, fixed_of(config))
        seen.append(
            (book.in_force()["inner.learning_rate"], book.in_force()["inner.lr_scale"], book.learner.rate_scale)
        )
    assert seen == [(0.05, 0.0, 0.0), (0.05, 4.0, 2.0), (0.025, 4.0, 1.0), (0.025, 1.0, 0.25)]


def test_a_script_refuses_a_factor_that_looks_like_a_learning_rate():
    fixed = fixed_settings_of(wb.RunConfig().set(script=["python", "train.py"]))
    check_live_rate(fixed, "nesterov", {"inner.learning_rate": 0.5, "inner.lr_scale": 0.001})
    with pytest.raises(wb.ConfigError, match=r"inner\.lr_scale"):
        check_live_rate(fixed, "nesterov", {"inner.learning_rate": 0.001})


@pytest.mark.usefixtures("real_processes")
def test_a_running_run_and_its_resume_refuse_the_value_and_take_the_factor(tmp_path, capsys):
    settings = FINISHED | {
        "model": slope,
        "data": zeros,
        "data.shared": "all",
        "fragments": 1,
        "sync_interval": 8,
        "eval_every": 0,
    }
    with wb.launch(tiny(1), tmp_path / "run", **settings) as run:
        until(lambda: run.status()["merges"] >= 1, "the first merge")
        with pytest.raises(wb.ConfigError, match=r"inner\.lr_scale") as refusal:
            run.set(inner_learning_rate=0.001)
        capsys.readouterr()
        assert main(["control", str(run.path), "set", "inner.learning_rate=0.001"]) == 2
        assert "inner.lr_scale=" in capsys.readouterr().err
        assert main(["control", str(run.path), "set", "inner.lr_scale=0.01"]) == 0
        merges = run.status()["merges"]
        until(lambda: run.status()["merges"] >= merges + 3, "three more merges")
        form = SettingsForm(run.status()["settings"], send=lambda command: None)
        assert form.fields.values["inner.lr_scale"] == "0.01"

    assert (refusal.value.code, refusal.value.key) == ("conflict", "inner.learning_rate")
    assert first_and_last_rate(wb.open_tape(run.path)) == rates(0.1, 0.001)
    assert wb.replay(run, trust=True).report.bit_exact
    with pytest.raises(wb.ConfigError, match=r"inner\.lr_scale"):
        wb.resume(run.path, trust=True, inner_learning_rate=0.001)
