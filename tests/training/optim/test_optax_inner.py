"""Optimisers and schedules of optax as the inner ones, against a plain optax loop."""

import jax
import numpy as np
import optax
import pytest

import workbench as wb
from tests.training.custom_models import points
from tests.training.test_custom_models import config_of, learner_of, linear
from workbench.config import ConfigError, InnerConfig, from_toml, load, to_toml
from workbench.config.idle_settings import idle_in
from workbench.training.optim.schedules import learning_rate_factor

COSINE = optax.warmup_cosine_decay_schedule(0.01, 0.1, 2, 6)


def heavy_ball(learning_rate, *, momentum=0.5):
    return optax.sgd(learning_rate, momentum)


def inverse(step):
    return 0.1 / (1 + step)


def small(**inner):
    return config_of(linear, data=points, fragments=1, **{f"inner.{key}": value for key, value in inner.items()})


@pytest.mark.parametrize(
    ("inner", "optimizer"),
    [
        ({"optimizer": "lion"}, optax.lion(0.03)),
        ({"optimizer": "sgd(momentum=0.9)"}, optax.sgd(0.03, 0.9)),
        ({"optimizer": optax.nadam, "lr_schedule": inverse}, optax.nadam(inverse)),
        ({"optimizer": "adam", "optimizer.b1": 0.5, "lr_schedule": COSINE}, optax.adam(COSINE, 0.5)),
        ({"optimizer": heavy_ball, "optimizer.momentum": 0.8}, optax.sgd(0.03, 0.8)),
        ({"optimizer": optax.adamw(COSINE)}, optax.adamw(COSINE)),
    ],
)
def test_steps_and_gradient_norms_are_those_of_a_plain_loop(inner, optimizer):
    learner, _ = learner_of(from_toml(to_toml(small(**inner))))
    init, loss = linear()
    params = init(None)
    opt_state = optimizer.init(params)
    for g in range(5):
        grads = jax.grad(loss)(params, points(0, 0, g + 1))
        updates, opt_state = optimizer.update(grads, opt_state, params)
        params = optax.apply_updates(params, updates)
        assert learner.step(g + 1, g).measures["grad_norm"] == pytest.approx(np.linalg.norm(grads["w"]), rel=1e-4)
    np.testing.assert_allclose(learner.params.read_fragments()[0], params["w"], rtol=1e-4, atol=1e-6)


def test_warmup_stable_decay():
    inner = InnerConfig(lr_schedule="wsd", warmup_steps=10, decay_fraction=0.2, min_lr_ratio=0.1)
    assert [learning_rate_factor(inner, 100, g) for g in (5, 10, 80, 90, 100, 200)] == pytest.approx(
        [0.5, 1, 1, 0.55, 0.1, 0.1]
    )


def test_the_tape_has_learning_rate_and_gradient_norm_and_replays(tmp_path):
    wb.train_virtual(small(optimizer="lion", lr_schedule=inverse).set(rounds=4), tmp_path / "run")
    steps = wb.open_tape(tmp_path / "run")["steps"]
    np.testing.assert_allclose(steps["learning_rate"], inverse(steps["g"]), rtol=1e-6)
    batch = points(0, int(steps["learner"][0]), 1)
    assert float(steps["grad_norm"][0]) == pytest.approx(np.linalg.norm(batch["x"].T @ batch["y"]) / 32, rel=1e-5)
    assert wb.replay(tmp_path / "run").bit_exact


def test_a_learning_rate_beside_one_that_replaces_it_is_noted():
    for inner in ({"lr_schedule": inverse}, {"optimizer": optax.adam(0.1)}):
        assert any("inner.learning_rate" in note for note in idle_in(small(**inner), "virtual"))


@pytest.mark.parametrize(("typed", "code"), [("lino", "unknown_word"), ("lion(beta=0.1)", "unknown_key")])
def test_an_unknown_optimizer_or_option_is_refused(typed, code):
    with pytest.raises(ConfigError) as refusal:
        load(sets=[f"inner.optimizer={typed}"])
    assert (refusal.value.code, refusal.value.key) == (code, "inner.optimizer")


def test_an_optimizer_that_needs_the_loss_function_is_refused_before_training():
    with pytest.raises(ConfigError, match="lbfgs"):
        learner_of(small(optimizer="lbfgs"))
