"""Evaluation params are found in any opt_state, and equal optax's own."""

from typing import Any, NamedTuple

import jax
import numpy as np
import optax
import pytest
from optax.contrib import schedule_free_eval_params, schedule_free_sgd

from workbench.algorithms.eval_params import compute_eval_params, has_eval_params

PARAMS = {"head": {"bias": np.ones(3, np.float32)}, "trunk": np.full((2, 3), 2, np.float32)}
SCHEDULE_FREE = schedule_free_sgd(0.1)


class AverageState(NamedTuple):
    eval_params: Any


def train(optimizer):
    @jax.jit
    def step(params, opt_state):
        updates, opt_state = optimizer.update(params, opt_state, params)  # the grads of |params|^2 / 2
        return optax.apply_updates(params, updates), opt_state

    params = PARAMS
    opt_state = optimizer.init(PARAMS)
    for _ in range(3):
        params, opt_state = step(params, opt_state)
    return opt_state, params


@pytest.fixture(scope="module")
def expected():
    return schedule_free_eval_params(*train(SCHEDULE_FREE))


@pytest.mark.parametrize(
    "optimizer",
    [
        optax.apply_if_finite(optax.MultiSteps(optax.chain(optax.identity(), SCHEDULE_FREE), 1), 3),
        optax.inject_hyperparams(schedule_free_sgd)(0.1),
        optax.flatten(SCHEDULE_FREE),
        optax.partition({"a": SCHEDULE_FREE, "b": SCHEDULE_FREE}, {"head": "a", "trunk": "b"}),
    ],
)
def test_schedule_free_is_found_inside_wrappers(optimizer, expected):
    eval_params = jax.jit(compute_eval_params)(*train(optimizer))
    jax.tree.map(lambda a, b: np.testing.assert_allclose(a, b, rtol=1e-6), eval_params, expected)


def test_masked_tensors_keep_their_params(expected):
    opt_state, params = train(optax.masked(SCHEDULE_FREE, {"head": False, "trunk": True}))
    eval_params = compute_eval_params(opt_state, params)
    assert eval_params["head"]["bias"] is params["head"]["bias"]
    np.testing.assert_allclose(eval_params["trunk"], expected["trunk"], rtol=1e-6)


@pytest.mark.parametrize("state_of", [AverageState, dict])
def test_a_custom_state_declares_them(state_of):
    halved = jax.tree.map(lambda param: param / 2, PARAMS)
    eval_params = compute_eval_params((optax.EmptyState(), state_of(eval_params=halved)), PARAMS)
    jax.tree.map(np.testing.assert_array_equal, eval_params, halved)


def test_other_optimisers_have_none():
    assert compute_eval_params(optax.adam(0.1).init(PARAMS), PARAMS) is None
    assert has_eval_params(jax.eval_shape(SCHEDULE_FREE.init, PARAMS))


@pytest.mark.parametrize(
    "opt_state",
    [
        AverageState({"trunk": np.zeros(6)}),
        AverageState({"other": np.zeros(3)}),
        AverageState(np.zeros(4)),
        (AverageState(PARAMS), AverageState(PARAMS)),
    ],
)
def test_misshapen_or_ambiguous_ones_are_refused(opt_state):
    with pytest.raises(ValueError, match="params"):
        compute_eval_params(opt_state, PARAMS)
