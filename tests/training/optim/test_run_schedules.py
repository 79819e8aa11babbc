"""Every schedule that optax's optimisers take either follows the global step, or is named in a warning."""

import inspect
from functools import partial

import jax.numpy as jnp
import optax
import pytest

from workbench.models.dataflow import trace
from workbench.training.optim.run_schedules import has_schedule, unfollowed_counts

PARAMS = {"kernel": jnp.ones((2, 2))}
FURTHER_ARGUMENTS = {
    "dpsgd": {"l2_norm_clip": 1.0, "noise_multiplier": 1.0, "key": 0},
    "lbfgs": {"linesearch": None},
    "noisy_sgd": {"key": 0},
    "schedule_free": {"base_optimizer": optax.sgd(0.1)},
}
NEVER_CALLED = {"novograd-weight_decay", "optimistic_gradient_descent-alpha", "optimistic_gradient_descent-beta"}
"""Arguments for which optax fails on a schedule, despite their annotation."""


def list_scheduled_arguments():
    """Return each optimiser of optax with each of its arguments that is annotated to take a schedule."""
    cases = {}
    for module in (optax, optax.contrib):
        for name, function in inspect.getmembers(module, inspect.isfunction):
            parameters = inspect.signature(function).parameters
            for argument, parameter in parameters.items():
                if "learning_rate" in parameters and takes_schedule(parameter.annotation):
                    arguments = {"learning_rate": 0.1, **FURTHER_ARGUMENTS.get(name, {}), argument: schedule}
                    cases[f"{name}-{argument}"] = partial(function, **arguments)
    return [pytest.param(make, id=case) for case, make in cases.items() if not case.startswith(("_", *NEVER_CALLED))]


def schedule(count):
    return 1 / (2 + count)


def takes_schedule(annotation):
    return optax.Schedule in getattr(annotation, "__args__", ())


@pytest.mark.parametrize("make_optimizer", list_scheduled_arguments())
def test_a_schedule_is_followed_or_named(make_optimizer):
    optimizer = optax.with_extra_args_support(make_optimizer())
    opt_state = optimizer.init(PARAMS)

    def update(opt_state):
        return optimizer.update(PARAMS, opt_state, PARAMS, value=1.0, obj_fn=lambda params: params["kernel"].sum())

    (state_nodes,), (updates, next_state_nodes) = trace(update, opt_state)
    assert has_schedule(opt_state) or unfollowed_counts(state_nodes, updates, next_state_nodes)
