"""Tensors beside ``params`` are state or params by what the trace shows, and any doubt gets a warning."""

from functools import partial

import jax
import jax.numpy as jnp
import numpy as np
import pytest
from flax import linen

import workbench as wb
from tests.training.test_custom_models import config_of
from workbench.config import ConfigError
from workbench.models.custom import custom_model
from workbench.training.optim.optimizer_warnings import optimizer_warnings
from workbench.virtual.train import prepare_program


def rows(seed, learner, n):
    return np.random.default_rng([learner + 1, n]).standard_normal((4, 3), np.float32)


def moments():
    return {"mean": jnp.zeros(3), "std": jnp.ones(3)}


def init(key):
    return {"params": jnp.ones(3), "state": moments()}


def measure(x):
    return {"mean": x.mean(0), "std": x.std(0)}


def carry(state, x):
    return jax.tree.map(lambda old, new: (old + new) / 2, state, measure(x))


def normalized_error(params, state, x):
    return jnp.mean(jnp.square((params * x - state["mean"]) / state["std"]))


def with_loss(*, case="named"):
    def loss(tree, x):
        params, state = tree["params"], tree["state"]
        with_grads = normalized_error(params, state, x)
        without_grads = normalized_error(params, jax.lax.stop_gradient(state), x)
        wb.log(size=x.mean())
        return {
            "running mean": (without_grads, carry(state, x)),
            "running mean with grads": (with_grads, carry(state, x)),
            "last batch": (without_grads, measure(x)),
            "learned prior": (with_grads, measure(params * x)),
            "named": (with_grads, {"state": measure(x)}),
            "not returned": with_grads,
            "partly returned": (with_grads, {"mean": carry(state, x)["mean"]}),
        }[case]

    return init, loss


def roles_and_warnings(model, **settings):
    """Return the names of a new run's trained tensors and of its statistics, and its number of warnings."""
    program = prepare_program(config_of(model, data=rows, fragments=1, **settings))
    kinds = {spec.name: spec.kind for spec in program.fragmentation.tensors}
    statistics = {name for name, kind in kinds.items() if kind == "statistic"}
    return kinds.keys() - statistics, statistics, len(optimizer_warnings(program))


STATE = {"state.mean", "state.std"}


@pytest.mark.parametrize(
    ("case", "statistics", "warnings"),
    [
        ("running mean", STATE, 0),
        ("running mean with grads", STATE, 1),
        ("last batch", STATE, 1),
        ("learned prior", set(), 1),
        ("named", STATE, 0),
        ("not returned", set(), 1),
        ("partly returned", set(), 1),
    ],
)
def test_only_sure_state_is_kept_without_a_warning(case, statistics, warnings):
    expected = ({"params", *STATE} - statistics, statistics, warnings)
    assert roles_and_warnings(with_loss, **{"model.custom.case": case}) == expected


def test_freezing_or_moving_state_that_is_not_returned_ends_the_warning():
    def moved():
        _, loss = with_loss(case="not returned")
        return lambda key: {"params": init(key)}, lambda tree, x: loss(tree["params"], x)

    frozen = {"model.custom.case": "not returned", "model.frozen": "state.*"}
    assert roles_and_warnings(with_loss, **frozen) == ({"params"}, set(), 0)
    assert roles_and_warnings(moved)[1:] == (set(), 0)


def test_an_error_for_each_output_does_not_replace_a_learned_deviation():
    def model():
        def loss(tree, x):
            errors = jnp.mean(jnp.square(tree["params"] * x) / jnp.exp(tree["log_std"]), axis=0)
            return errors.sum() + tree["log_std"].sum(), errors

        return lambda key: {"params": jnp.ones(3), "log_std": jnp.zeros(3)}, loss

    assert roles_and_warnings(model) == ({"params", "log_std"}, set(), 1)


def test_a_tree_without_params_is_refused_only_for_values_of_what_has_no_grads():
    def model(*, has_grads=True):
        def loss(tree, x):
            state = tree["stats"] if has_grads else jax.lax.stop_gradient(tree["stats"])
            return normalized_error(tree["w"], state, x), {"hidden": carry(state, x)}

        return lambda key: {"w": jnp.ones(3), "stats": moments()}, loss

    assert roles_and_warnings(model) == ({"w", "stats.mean", "stats.std"}, set(), 1)
    with pytest.raises(ConfigError, match="stats"):
        roles_and_warnings(model, **{"model.custom.has_grads": False})


@pytest.mark.parametrize("is_fixed", [True, False])
def test_the_batch_stats_of_a_wrapped_linen_module_are_never_trained(is_fixed):
    def model():
        norm = linen.BatchNorm(use_running_average=is_fixed)

        def loss(variables, x):
            if is_fixed:
                return jnp.mean(norm.apply(variables, x) ** 3)
            y, updates = norm.apply(variables, x, mutable="batch_stats")
            return jnp.mean(y**3), updates

        return lambda key: norm.init(key, jnp.ones((1, 3))), loss

    trained, statistics, _ = roles_and_warnings(model)
    assert trained == {"params.bias", "params.scale"}
    assert statistics == (set() if is_fixed else {"batch_stats.mean", "batch_stats.var"})


@pytest.mark.parametrize(
    ("bound", "numerics", "in_training", "in_validation"),
    [(False, 5, 0, 0), (True, 5, 1, 0), (False, 4, 1, 0)],
)
def test_an_evaluation_mode_that_a_partial_has_bound_stays(bound, numerics, in_training, in_validation):
    def loss(params, x, train):
        return 0 * params.sum() + train

    def model():
        return lambda key: jnp.ones(3), partial(loss, train=bound)

    adapter = custom_model(config_of(model, data=rows, fragments=1, **{"model.numerics": numerics}).model).adapter
    key = jax.random.key(0)
    losses = [adapter.apply(adapter.init(key), rows(0, 0, 1), key, train)[0][0] for train in (True, False)]
    assert losses == [in_training, in_validation]


def test_a_bound_key_of_none_and_a_bound_mode_of_an_earlier_revision_pass_the_trial():
    def loss(params, x, key, train):
        return jnp.mean(params * x) * (1 + train) + train * jax.random.normal(key)

    def model():
        return lambda key: jnp.ones(3), partial(loss, key=None, train=False)

    for numerics in (4, 5):
        assert roles_and_warnings(model, **{"model.numerics": numerics})[2] == 0


def test_one_carried_array_that_is_called_state_is_kept():
    def model():
        def loss(tree, x):
            hidden = jnp.tanh(tree["state"] + tree["params"] * x.mean(0))
            return hidden.sum(), hidden

        return lambda key: {"params": jnp.ones(3), "state": jnp.zeros(3)}, loss

    assert roles_and_warnings(model) == ({"params"}, {"state"}, 1)
