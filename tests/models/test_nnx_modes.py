"""A layer of an NNX module keeps the mode that its author has fixed."""

import jax
import numpy as np
import pytest
from flax import nnx

from workbench.config import load
from workbench.models.custom import custom_model

BATCH = np.ones((4, 2), np.float32)


class Net(nnx.Module):
    def __init__(self, rngs, use_running_average=False, deterministic=False):
        self.trunk = nnx.Sequential(nnx.BatchNorm(2, use_running_average=use_running_average, rngs=rngs))
        self.dropout = nnx.Dropout(0.5, deterministic=deterministic, rngs=rngs)


def modes(model, batch):
    """Return 10 if the norm is in evaluation mode, and 1 more if the dropout is."""
    return 10.0 * model.trunk.layers[0].use_running_average + model.dropout.deterministic


def fixed_norm(rngs):
    return Net(rngs, use_running_average=True), modes


def fixed_dropout():
    return Net(nnx.Rngs(0), deterministic=True), modes


def without_flags(rngs):
    return Net(rngs, use_running_average=None, deterministic=None), modes


def evaluating_trunk(rngs):
    model = Net(rngs)
    model.trunk.eval()
    return model, modes


def view(rngs):
    return nnx.view(Net(rngs), deterministic=True), modes


def all_fixed():
    return Net(nnx.Rngs(0), use_running_average=True, deterministic=True), modes


def switched_to_training(rngs):
    model, loss = fixed_norm(rngs)
    model.train()
    return model, loss


EVALUATED = Net(nnx.Rngs(0))
EVALUATED.eval()
PARTLY_FIXED = Net(nnx.Rngs(0), use_running_average=True)


def evaluated():
    return EVALUATED, modes


def evaluated_with_fixed_trunk():
    def loss(model, batch):
        model.trunk.eval()
        return modes(model, batch)

    return EVALUATED, loss


def evaluated_and_cloned():
    return nnx.clone(EVALUATED), modes


def partly_fixed():
    return PARTLY_FIXED, modes


def modes_in(model, train, **settings):
    adapter = custom_model(load(model=model, fragments=1, **settings).model).adapter
    key = jax.random.key(0)
    (value, _), _ = adapter.apply(adapter.init(key), BATCH, key, train)
    return value, len(adapter.notes)


@pytest.mark.parametrize(
    ("model", "in_training", "notes"),
    [
        (fixed_norm, 10, 1),
        (fixed_dropout, 1, 1),
        (evaluating_trunk, 10, 1),
        (view, 1, 1),
        (all_fixed, 11, 1),
        (partly_fixed, 10, 1),
        (without_flags, 0, 0),
        (switched_to_training, 0, 0),
        (evaluated, 0, 1),
        (evaluated_and_cloned, 11, 1),
        (evaluated_with_fixed_trunk, 10, 1),
    ],
)
def test_training_keeps_fixed_modes_but_not_a_notebooks_last_eval(model, in_training, notes):
    assert modes_in(model, train=True) == (in_training, notes)
    assert modes_in(model, train=False) == (11, notes)


@pytest.mark.parametrize("numerics", [3, 4])
def test_a_stored_run_trains_every_layer(numerics):
    assert modes_in(fixed_norm, train=True, **{"model.numerics": numerics}) == (0, 0)
