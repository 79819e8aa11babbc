"""An optimiser of optax given as an object is stored as text, and makes the same steps in another process."""

import ast
import inspect
from typing import Any

import numpy as np
import optax
import pytest

from workbench.algorithms.custom_parts import apply_outer
from workbench.config import ConfigError, RunConfig
from workbench.config.custom_code.inspection import lambda_node
from workbench.config.registry import read_part

MADE = {
    "momentum": lambda: optax.sgd(0.5, momentum=0.5, nesterov=True),
    "schedule": lambda: optax.adam(optax.piecewise_constant_schedule(0.1, {2: 0.1})),
    "chain": lambda: optax.chain(optax.clip_by_global_norm(1.0), optax.lion(optax.cosine_decay_schedule(0.1, 9))),
}


@pytest.mark.parametrize("name", MADE)
def test_stored_optimizer_makes_the_steps_of_the_object(name: str) -> None:
    optimizer: Any = MADE[name]()
    outer = RunConfig(outer=optimizer).outer
    assert outer == RunConfig(outer=MADE[name]()).outer  # its text alone counts
    theta = direct = np.ones(4, np.float32)
    memory = b""
    state = optimizer.init(theta)
    for step in range(4):
        delta = np.arange(4, dtype=np.float32) - step
        theta, memory = apply_outer(read_part(outer), theta, delta, memory)
        update, state = optimizer.update(delta, state, direct)
        direct = direct + np.asarray(update)
    assert (theta == direct).all()


def test_an_optimizer_that_holds_an_open_file_is_refused() -> None:
    with open(__file__, encoding="utf-8") as file, pytest.raises(ConfigError, match="an open file"):

        def update(updates: Any, state: Any, params: Any = None) -> Any:
            return updates, file

        RunConfig(outer=optax.GradientTransformation(lambda params: (), update))


def test_storing_a_lambda_keeps_the_text_of_its_defaults_for_the_next_reader() -> None:
    rate = 0.5
    optimizer = optax.stateless(lambda updates, params, rate=rate: -rate * updates)
    scale = inspect.getclosurevars(optimizer.update).nonlocals["f"]
    RunConfig(outer=optimizer)
    assert [ast.unparse(default) for default in lambda_node(scale).args.defaults] == ["rate"]
