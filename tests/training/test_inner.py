"""Inner optimisers and the schedule, against values worked out by hand."""

import jax.numpy as jnp
import numpy as np
import pytest

from workbench.config import InnerConfig, RunConfig
from workbench.config.keys import CHOICES
from workbench.config.length.conversions import horizon_of
from workbench.training.optim.optimizers import INNER_OPTIMIZERS, inner_optimizer
from workbench.training.optim.schedules import learning_rate_factor


@pytest.mark.parametrize(
    ("g", "expected"),
    [(0, 0.0), (1, 0.1), (5, 0.5), (10, 1.0), (60, 0.55), (110, 0.1), (10_000, 0.1), (35, 0.1 + 0.45 * (1 + 0.5**0.5))],
)
def test_cosine_with_warm_up(g: int, expected: float) -> None:
    inner = InnerConfig(warmup_steps=10, min_lr_ratio=0.1)
    assert learning_rate_factor(inner, 110, g) == pytest.approx(expected)


def test_constant_schedule_has_no_warm_up() -> None:
    assert {learning_rate_factor(InnerConfig(lr_schedule="constant"), 100, g) for g in (0, 1, 50, 1000)} == {1.0}


def test_run_shorter_than_its_warm_up_never_leaves_it() -> None:
    assert learning_rate_factor(InnerConfig(warmup_steps=30), 20, 20) == pytest.approx(2 / 3)


def test_horizon_is_the_length_of_the_run_unless_set() -> None:
    assert horizon_of(RunConfig(rounds=900)) == 900
    assert horizon_of(RunConfig(rounds=100, sync_interval=24, fragments=12)) == 200
    assert horizon_of(RunConfig(inner=InnerConfig(decay_steps=77))) == 77


def test_every_configured_name_has_an_optimizer() -> None:
    assert set(INNER_OPTIMIZERS) == set(CHOICES["inner.optimizer"])


def test_sgd_gives_the_gradient_itself() -> None:
    gradients = {"a": jnp.array([3.0, -4.0]), "b": jnp.ones((2, 2))}
    parameters = {name: value * 7 for name, value in gradients.items()}
    transformation = inner_optimizer(InnerConfig(optimizer="sgd", max_grad_norm=0.0))
    directions, _ = transformation.update(gradients, transformation.init(parameters), parameters)
    assert all(np.array_equal(directions[name], gradients[name]) for name in gradients)


@pytest.mark.parametrize(("length", "expected"), [(10.0, 1.0), (0.5, 0.5)])
def test_clip_bounds_the_global_norm(length: float, expected: float) -> None:
    gradients = {"a": jnp.array([0.6 * length]), "b": jnp.array([[0.8 * length]])}
    transformation = inner_optimizer(InnerConfig(optimizer="sgd", max_grad_norm=1.0))
    directions, _ = transformation.update(gradients, transformation.init(gradients), gradients)
    assert float(jnp.hypot(directions["a"][0], directions["b"][0, 0])) == pytest.approx(expected, rel=1e-5)
    assert float(directions["a"][0] / directions["b"][0, 0]) == pytest.approx(0.75)


def test_adamw_decays_matrices_only_and_moves_by_the_sign_at_first() -> None:
    parameters = {"matrix": jnp.full((2, 2), 5.0), "scale": jnp.full((2,), 5.0)}
    gradients = {"matrix": jnp.full((2, 2), 0.3), "scale": jnp.full((2,), -0.2)}
    transformation = inner_optimizer(InnerConfig(weight_decay=0.1, max_grad_norm=0.0))
    directions, _ = transformation.update(gradients, transformation.init(parameters), parameters)
    np.testing.assert_allclose(directions["matrix"], 1.0 + 0.1 * 5.0, rtol=1e-5)
    np.testing.assert_allclose(directions["scale"], -1.0, rtol=1e-5)


def test_adamw_second_step_follows_the_published_recursion() -> None:
    inner = InnerConfig(weight_decay=0.0, max_grad_norm=0.0, beta1=0.9, beta2=0.95)
    transformation = inner_optimizer(inner)
    parameters = {"x": jnp.array([1.0])}
    state = transformation.init(parameters)
    for gradient in (0.5, -0.1):
        directions, state = transformation.update({"x": jnp.array([gradient])}, state, parameters)
    mean = (0.9 * 0.1 * 0.5 + 0.1 * -0.1) / (1 - 0.9**2)
    square = (0.95 * 0.05 * 0.25 + 0.05 * 0.01) / (1 - 0.95**2)
    assert float(directions["x"][0]) == pytest.approx(mean / (square**0.5 + 1e-8), rel=1e-5)


def test_muon_turns_the_matrices_within_the_model_and_leaves_the_rest_to_adamw() -> None:
    shapes = {"embedding": (8, 6), "head": (6, 8), "layers.0.mlp.up": (6, 4), "norm.scale": (6,)}
    drawn = np.random.default_rng(0)
    parameters, gradients = ({n: drawn.standard_normal(s, np.float32) for n, s in shapes.items()} for _ in range(2))
    updates = {}
    for name in ("muon", "adamw"):
        transformation = inner_optimizer(InnerConfig(optimizer=name, max_grad_norm=0.0, weight_decay=0.0))
        updates[name], _ = transformation.update(gradients, transformation.init(parameters), parameters)
    for name in ("embedding", "head", "norm.scale"):
        ratio = updates["muon"][name] / updates["adamw"][name]
        assert ratio == pytest.approx(float(ratio.mean()), rel=1e-3) and ratio.min() > 0
    turned = np.asarray(updates["muon"]["layers.0.mlp.up"])
    assert np.sum(turned * gradients["layers.0.mlp.up"]) > 0
    lengths = np.linalg.svd(turned)[1] / (0.2 * 6**0.5)
    assert lengths.min() > 0.6 and lengths.max() < 1.3


def test_muon_turns_each_expert_by_itself() -> None:
    drawn = np.random.default_rng(0)
    parameters, gradients = ({"layers.0.mlp.up": drawn.standard_normal((3, 6, 4), np.float32)} for _ in range(2))
    transformation = inner_optimizer(InnerConfig(optimizer="muon", max_grad_norm=0.0, weight_decay=0.0))
    directions, _ = transformation.update(gradients, transformation.init(parameters), parameters)
    lengths = np.linalg.svd(np.asarray(directions["layers.0.mlp.up"]))[1] / (0.2 * 6**0.5)
    assert lengths.shape == (3, 4) and lengths.min() > 0.6 and lengths.max() < 1.3
