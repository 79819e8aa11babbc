from typing import Any

import numpy as np
import optax
import optax.contrib
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.algorithms import oracle
from workbench.algorithms.custom_parts import apply_outer
from workbench.algorithms.interfaces import OuterGradient, OuterStep
from workbench.algorithms.outer import OUTER_OPTIMIZERS
from workbench.algorithms.part_loading import load_parts
from workbench.config import ConfigError, RunConfig, flatten
from workbench.config.keys import CHOICES
from workbench.config.registry import complete, read_part

RULES = sorted(OUTER_OPTIMIZERS)


def step(
    rule: str, theta: Any, delta: Any, state: Any, eta: float, mu: float, factor: float = 1.0
) -> tuple[np.ndarray, np.ndarray]:
    member = OUTER_OPTIMIZERS[rule]
    theta = np.asarray(theta, np.float32)
    before = np.zeros((member.vectors, theta.size), np.float32) if state is None else state
    gradient = OuterGradient(np.asarray(delta, np.float32), factor)
    made = OuterStep(eta, mu, gradient, theta, np.empty_like(theta), before, np.empty_like(before))
    member.apply(made)
    return made.theta_out, made.state_out


def test_outer_optimizer_table_matches_the_config_choices() -> None:
    assert {*OUTER_OPTIMIZERS, "delayed_nesterov", "optax"} == set(CHOICES["outer"])


def stepped(value: str, turns: int) -> list[np.ndarray]:
    """Return Theta after each of some merges by an outer optimiser that is a plain function."""
    part = read_part(complete("outer", "outer", value))
    theta = np.zeros(40, np.float32)
    memory = b""
    seen = []
    for turn in range(turns):
        delta = np.random.default_rng(turn).standard_normal(40).astype(np.float32)
        theta, memory = apply_outer(part, theta, delta, memory)
        seen.append(theta)
    return seen


def test_delayed_nesterov_is_nesterov_at_every_merge_and_follows_the_published_recursion() -> None:
    theta = np.zeros(40)
    state = None
    for turn, actual in enumerate(stepped("delayed_nesterov(every=1, rate=0.7, momentum=0.9)", 5)):
        delta = np.random.default_rng(turn).standard_normal(40)
        theta, state = step("nesterov", theta, delta, state, 0.7, 0.9)
        assert np.allclose(actual, theta, atol=1e-5)
    b = 0.0
    total = 0.0
    theta = np.zeros(40)
    n = 3
    c = 0.2
    eta = 0.7
    mu = 0.9
    for turn, actual in enumerate(stepped("delayed_nesterov(every=3, spread=0.2, rate=0.7, momentum=0.9)", 7)):
        g = np.random.default_rng(turn).standard_normal(40)
        total = total + g
        if (turn + 1) % n:
            theta = theta - eta * (c * mu * b + g / n)
        else:
            b = mu * b + total / n
            total = 0.0
            theta = theta - eta * ((1 - c * n + c) * mu * b + g / n)
        assert np.allclose(actual, theta, atol=1e-5)


@pytest.mark.parametrize(
    ("value", "same"),
    [
        ("optax(name='adam', rate=0.1, more='b1=0.5,b2=0.8')", optax.adam(0.1, b1=0.5, b2=0.8)),
        ("optax(name='scale_by_lion', rate=0.1)", optax.lion(0.1, weight_decay=0)),
        ("optax(name='schedule_free_sgd', rate=0.1)", optax.contrib.schedule_free_sgd(0.1)),
    ],
)
def test_an_optimizer_of_optax_by_name(value: str, same: Any) -> None:
    theta = np.zeros(40, np.float32)
    state = same.init(theta)
    for turn, actual in enumerate(stepped(value, 3)):
        updates, state = same.update(np.random.default_rng(turn).standard_normal(40).astype(np.float32), state, theta)
        theta = theta + np.asarray(updates)
        assert np.allclose(actual, theta, atol=1e-6)


@pytest.mark.parametrize(
    ("value", "message"),
    [
        ("optax(name='nadir')", r"'nadir'.*optax"),
        ("optax(more='speed=3')", "unexpected keyword argument 'speed'"),
        ("optax(name='polyak_sgd')", "value"),
        ("delayed_nesterov(every=0)", "every from 1"),
    ],
)
def test_an_optimizer_that_cannot_step_is_refused_before_a_run(value: str, message: str) -> None:
    with pytest.raises(ConfigError, match=message):
        load_parts({"outer": value})


def test_the_default_parts_are_not_tried_while_a_run_waits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("workbench.algorithms.part_loading.apply_rule", None)
    load_parts(flatten(RunConfig()))


def test_published_nesterov_vector() -> None:
    theta = np.array([1.0])
    state = None
    seen = []
    for _ in range(3):
        theta, state = step("nesterov", theta, [0.1], state, 0.7, 0.9)
        seen.append(float(theta[0]))
    assert seen == pytest.approx([0.867, 0.6773, 0.43657], abs=1e-6)


@pytest.mark.parametrize("size", [1, 15, 16, 1000])
@given(eta=st.floats(0, 2), mu=st.floats(0, 0.99), seed=st.integers(0, 99))
@settings(max_examples=20)
def test_nesterov_against_oracle(size: int, eta: float, mu: float, seed: int) -> None:
    theta, delta, b = np.random.default_rng(seed).standard_normal((3, size)).astype(np.float32)
    expected = oracle.nesterov(theta, delta, b, float(np.float32(eta)), float(np.float32(mu)))
    got = step("nesterov", theta, delta, b[None], eta, mu)
    scale = np.abs(theta) + 2 * eta * (np.abs(delta) + np.abs(b))
    assert oracle.ulps(got[0], expected[0], scale) <= 4
    assert oracle.ulps(got[1][0], expected[1], np.abs(b) + np.abs(delta)) <= 4


@pytest.mark.parametrize("rule", ["nesterov", "sgd"])
def test_state_and_interface_are_those_of_optax(rule: str) -> None:
    reference = optax.sgd(0.7, momentum=0.9, nesterov=True) if rule == "nesterov" else optax.sgd(0.7)
    theta = np.random.default_rng(0).standard_normal(50).astype(np.float32)
    expected = theta
    expected_state = reference.init(theta)
    state: Any = None
    for turn in range(5):
        delta = np.random.default_rng(turn + 1).standard_normal(50).astype(np.float32)
        updates, expected_state = reference.update(delta, expected_state, expected)
        expected = np.asarray(optax.apply_updates(expected, updates))
        theta, state = step(rule, theta, delta, state, 0.7, 0.9)
    assert theta == pytest.approx(expected, abs=1e-5)
    assert state.shape == (OUTER_OPTIMIZERS[rule].vectors, 50)
    if rule == "nesterov":
        assert state[0] == pytest.approx(np.asarray(expected_state[0].trace), abs=1e-5)


@pytest.mark.parametrize("rule", RULES)
def test_without_momentum_each_rule_is_a_plain_step(rule: str) -> None:
    theta, delta = np.random.default_rng(3).standard_normal((2, 40)).astype(np.float32)
    assert step(rule, theta, delta, None, 1.0, 0.0)[0] == pytest.approx(theta - delta, abs=1e-7)


@pytest.mark.parametrize("rule", RULES)
def test_pieces_give_the_bits_of_the_whole(rule: str) -> None:
    theta, delta = np.random.default_rng(4).standard_normal((2, 1000)).astype(np.float32)
    whole = step(rule, theta, delta, None, 0.5, 0.9)[0]
    parts = [step(rule, theta[a:b], delta[a:b], None, 0.5, 0.9)[0] for a, b in ((0, 17), (17, 500), (500, 1000))]
    assert np.concatenate(parts).tobytes() == whole.tobytes()


@pytest.mark.parametrize("rule", RULES)
def test_factor_scales_the_gradient(rule: str) -> None:
    theta, delta = np.random.default_rng(5).standard_normal((2, 40)).astype(np.float32)
    scaled = step(rule, theta, delta, None, 0.5, 0.9, factor=4.0)
    plain = step(rule, theta, 4 * delta, None, 0.5, 0.9)
    assert all(np.array_equal(a, b) for a, b in zip(scaled, plain, strict=True))
