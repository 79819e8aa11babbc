"""The refusal of, and the note on, a random validation loss."""

import logging

import jax
import jax.numpy as jnp
import optax
import pytest
from flax import linen

import workbench as wb
from tests.training.author_models import dense, mean_error
from tests.training.test_custom_models import config_of
from tests.training.trial.test_plain_loop import scanned_dropout
from tests.training.trial.trials import trial_note
from workbench.config import ConfigError
from workbench.sweeps import dispatch
from workbench.training.preflight import checks

VALIDATING = {"eval_every": 5, "eval_batches": 1}
SHORT = {"data": dense, "learners": 1, "fragments": 1, "rounds": 2, "sync_interval": 3, "eval_batches": 1}


def pure(*, passes_mode=False):
    def loss(params, batch, key, train):
        keep = jax.random.bernoulli(key, 0.5, batch["x"].shape) if train or not passes_mode else 0.5
        return mean_error(params * keep * batch["x"], batch)

    return lambda key: jnp.ones(4), loss


class Dropping(linen.Module):
    @linen.compact
    def __call__(self, x, deterministic):
        return linen.Dense(4)(linen.Dropout(0.5)(x, deterministic))


def in_linen(*, passes_mode=False):
    def loss(model, batch, deterministic):
        return mean_error(model(batch["x"], passes_mode and deterministic), batch)

    return wb.Model(Dropping(), loss, example=dense(0, 0, 1))


class DroppingByAttribute(linen.Module):
    deterministic: bool = False

    @linen.compact
    def __call__(self, x):
        return linen.MultiHeadAttention(1, dropout_rate=0.5, deterministic=self.deterministic)(x)


def by_attribute(*, passes_mode=False, is_meant=False):
    def loss(model, batch):
        return mean_error(model(batch["x"]), batch)

    return wb.Model(DroppingByAttribute(passes_mode), loss, example=dense(0, 0, 1), random_validation=is_meant)


def noisy():
    def loss(params, batch, key):
        return mean_error(params * batch["x"] + jax.random.normal(key, batch["x"].shape), batch)

    return lambda key: jnp.ones(4), loss


@pytest.mark.parametrize("model", [pure, in_linen, by_attribute])
def test_dropout_in_validation_is_refused_until_the_mode_is_passed_on(model):
    with pytest.raises(ConfigError, match="random_validation=True"):
        trial_note(model, **VALIDATING)
    assert trial_note(model, **VALIDATING, **{"model.custom.passes_mode": True}) is None


def test_a_model_may_declare_its_validation_random():
    assert trial_note(by_attribute, **VALIDATING, **{"model.custom.is_meant": True}) is None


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

    def with_rngs(params, batch, rngs, deterministic):
        return mean_error(Dropping().apply(params, batch["x"], deterministic, rngs=rngs), batch)

    def with_key(params, batch, key, deterministic):
        return with_rngs(params, batch, {"dropout": key}, deterministic)

    with pytest.raises(ConfigError, match=r'rngs=\{"dropout": key\}'):
        wb.train_virtual(out=tmp_path / "refused", model=(init, with_rngs), **SHORT)
    assert wb.train_virtual(out=tmp_path / "advised", model=(init, with_key), **SHORT).merges == 2


def test_a_run_logs_the_note_once_and_has_the_same_bits_and_batches_without_a_trial(tmp_path, caplog, monkeypatch):
    calls = []

    def next_batch(seed, learner, n):
        calls.append(n)
        return dense(0, 0, len(calls))

    settings = SHORT | {"model": noisy, "data": next_batch, "inner.gradient_accumulation_steps": 2}
    with caplog.at_level(logging.WARNING):
        with_trial = wb.train_virtual(out=tmp_path / "with", **settings)
    assert sum("random key" in message for message in caplog.messages) == 1

    monkeypatch.setattr(checks, "make_trial", lambda *_: None)
    without = wb.train_virtual(out=tmp_path / "without", **settings)
    assert wb.load_weights(with_trial).params[""].tobytes() == wb.load_weights(without).params[""].tobytes()


def with_momentum(learning_rate, *, momentum=0.5):
    return optax.sgd(learning_rate, momentum)


def test_a_real_option_of_an_optimiser_needs_no_other_trial():
    config = config_of(pure, data=dense, optimizer=with_momentum)
    assert dispatch._describe_trial(config) == dispatch._describe_trial(config.set({"inner.optimizer.momentum": 0.9}))
