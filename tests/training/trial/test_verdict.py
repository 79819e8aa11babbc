"""The note on a random validation loss, and who makes a trial."""

import logging

import jax
import jax.numpy as jnp
import optax
import pytest
from flax import linen, nnx

import workbench as wb
from tests.training.author_models import dense, mean_error
from tests.training.test_custom_models import DECODER, config_of
from tests.training.trial.test_plain_loop import first_call_flag, scanned_dropout
from tests.training.trial.trials import trial_note
from workbench.config import ConfigError
from workbench.datasets import open_text
from workbench.engine.run import RunEnded
from workbench.sweeps import dispatch, tuning
from workbench.training.preflight import checks
from workbench.training.programs import new_program

VALIDATING = {"eval_every": 5, "eval_batches": 1}
SHORT = {"data": dense, "learners": 1, "fragments": 1, "rounds": 2, "sync_interval": 3, "eval_batches": 1}


def pure(*, passes_mode=False):
    def loss(params, batch, key, train):
        keep = jax.random.bernoulli(key, 0.5, batch["x"].shape) if train or not passes_mode else 0.5
        return mean_error(params * keep * batch["x"], batch)

    return lambda key: jnp.ones(4), loss


def in_nnx(rngs, *, passes_mode=False):
    def loss(model, batch, deterministic):
        linear, dropout = model.layers
        return mean_error(linear(dropout(batch["x"], deterministic=passes_mode and deterministic)), batch)

    return nnx.Sequential(nnx.Linear(4, 4, rngs=rngs), nnx.Dropout(0.5, rngs=rngs)), loss


class Dropping(linen.Module):
    @linen.compact
    def __call__(self, x, deterministic):
        return linen.Dense(4)(linen.Dropout(0.5)(x, deterministic))


def in_linen(*, passes_mode=False):
    def loss(model, batch, deterministic):
        return mean_error(model(batch["x"], passes_mode and deterministic), batch)

    return wb.Model(Dropping(), loss, example=dense(0, 0, 1))


@pytest.mark.slow_except("in_linen")
@pytest.mark.parametrize("model", [pure, in_nnx, in_linen])
def test_dropout_in_validation_gets_a_note_until_the_mode_is_passed_on(model):
    assert "deterministic" in trial_note(model, **VALIDATING)
    assert trial_note(model, **VALIDATING, **{"model.custom.passes_mode": True}) is None


@pytest.mark.slow
def test_a_key_that_only_passes_through_a_loop_gets_none():
    assert trial_note(scanned_dropout, **VALIDATING) is None


def test_a_loss_of_outside_params_gets_a_note_until_it_uses_its_argument():
    def model(*, uses_argument=False):
        outside = jnp.ones(4)

        def loss(params, batch):
            return mean_error((params if uses_argument else outside) * batch["x"], batch)

        return lambda key: outside, loss

    assert "grads" in trial_note(model)
    assert trial_note(model, **{"model.custom.uses_argument": True}) is None


def test_linen_without_its_key_is_advised_to_take_one(tmp_path):
    def init(key):
        return Dropping().init(key, jnp.ones((1, 4)), True)

    def with_rngs(params, batch, rngs):
        return mean_error(Dropping().apply(params, batch["x"], False, rngs=rngs), batch)

    def with_key(params, batch, key):
        return with_rngs(params, batch, {"dropout": key})

    with pytest.raises(ConfigError, match=r'rngs=\{"dropout": key\}'):
        wb.train_virtual(out=tmp_path / "refused", model=(init, with_rngs), **SHORT)
    assert wb.train_virtual(out=tmp_path / "advised", model=(init, with_key), **SHORT).merges == 2


def test_a_run_logs_the_note_once_and_has_the_same_bits_and_batches_without_a_trial(tmp_path, caplog, monkeypatch):
    calls = []

    def next_batch(seed, learner, n):
        calls.append(n)
        return dense(0, 0, len(calls))

    settings = SHORT | {"model": pure, "data": next_batch, "inner.gradient_accumulation_steps": 2}
    with caplog.at_level(logging.WARNING):
        with_trial = wb.train_virtual(out=tmp_path / "with", **settings)
    assert sum("random key" in message for message in caplog.messages) == 1

    monkeypatch.setattr(checks, "make_trial", lambda *_: None)
    without = wb.train_virtual(out=tmp_path / "without", **settings)
    assert wb.load_weights(with_trial).params[""].tobytes() == wb.load_weights(without).params[""].tobytes()


@pytest.mark.slow
def test_built_in_models_replays_and_resumes_make_none(tmp_path, monkeypatch):
    run = wb.train_virtual(out=tmp_path / "run", model=pure, **SHORT | {"rounds": 4, "checkpoint_every": 2})
    monkeypatch.delattr(checks, "make_trial")
    assert wb.replay(run, trust=True).bit_exact
    wb.resume(run.path, checkpoint=1, trust=True)
    config = config_of(DECODER)
    program, _ = new_program(config, open_text(config.data), learners=1)
    assert program.trial_note is None


@pytest.fixture
def checked(monkeypatch, one_worker):
    """For each configuration that a sweep checks, whether it makes a trial."""
    checked = []
    check = dispatch._checked

    def record(workers, order, cell, on_ray, run_checks):
        checked.append(run_checks.has_trial)
        return check(workers, order, cell, on_ray, run_checks)

    monkeypatch.setattr(dispatch, "_checked", record)
    return checked


@pytest.mark.slow
def test_a_sweep_makes_one_trial_for_each_model(tmp_path, checked):
    axes = {"model.custom.passes_mode": [False, True], "inner.learning_rate": [0.1, 0.2]}
    wb.sweep(axes, seeds=2, out=tmp_path / "sweep", model=pure, **SHORT)
    assert sorted(checked) == [False, False, True, True]
    with pytest.raises(ConfigError, match="is_ready"):
        wb.sweep({"inner.learning_rate": [0.1, 0.2]}, out=tmp_path / "refused", model=first_call_flag, **SHORT)


def with_momentum(learning_rate, *, momentum=0.5):
    return optax.sgd(learning_rate, momentum)


@pytest.mark.slow
def test_a_tuned_sweep_makes_one_trial_for_each_optimiser(tmp_path, checked, monkeypatch):
    monkeypatch.setattr(tuning, "WIDENINGS_MAX", 1)
    monkeypatch.setattr(tuning, "SEEDS", 1)
    axes = {"inner.optimizer": ["sgd", with_momentum]}
    wb.sweep(axes, seeds=1, tune={"inner.learning_rate": [0.1, 0.2]}, out=tmp_path, model=pure, **SHORT)
    assert len(checked) == 4 + 2 + 2  # two rounds of tuning, and the runs themselves
    assert sum(checked) == 2


def test_a_real_option_of_an_optimiser_needs_no_other_trial():
    config = config_of(pure, data=dense, optimizer=with_momentum)
    assert dispatch._describe_trial(config) == dispatch._describe_trial(config.set({"inner.optimizer.momentum": 0.9}))


@pytest.mark.slow
def test_a_run_of_real_processes_is_refused(tmp_path, real_processes):
    with (
        pytest.raises(RunEnded, match="is_ready"),
        wb.launch(out=tmp_path / "run", model=first_call_flag, **SHORT) as run,
    ):
        run.wait()
