"""A loss that draws noise is validated on other noise in each batch, and on the same in each evaluation."""

import jax
import jax.numpy as jnp
import numpy as np
import pytest

from tests.training.author_models import dense
from tests.training.test_custom_models import config_of
from workbench.datasets import open_text
from workbench.training.program import TrainingProgram

BATCHES = 4


def batch_keys(revision=5):
    key = jax.random.key(0)
    return [jax.random.fold_in(key, index) if revision == 5 else key for index in range(BATCHES)]


def noise_level():
    def loss(params, batch, key):
        return jnp.mean(params * batch["x"] ** 2) / jax.random.uniform(key)

    return lambda key: jnp.ones(4), loss


def random_mask():
    def loss(params, batch, key):
        mask = jax.random.bernoulli(key, 0.5, batch["x"].shape)
        return jnp.sum(params * batch["x"] ** 2 * mask) / mask.sum()

    return lambda key: jnp.ones(4), loss


def validate(model, **settings):
    """Return the validation loss, and the squares of each validation batch."""
    config = config_of(model, data=dense, fragments=1, eval_batches=BATCHES, **settings)
    program = TrainingProgram(config, open_text(config.data))
    loss = program.scores([np.ones(4, np.float32)]).loss
    assert program.scores([np.ones(4, np.float32)]).loss == loss
    return loss, [batch["x"] ** 2 for batch in program.heldout]


@pytest.mark.parametrize("revision", [5, 4])
def test_each_batch_has_its_own_noise_level_which_is_not_its_weight(revision):
    loss, squares = validate(noise_level, seed=3, **{"model.numerics": revision})
    keys = batch_keys(revision)
    losses = [square.mean() / jax.random.uniform(key) for square, key in zip(squares, keys, strict=True)]
    assert loss == pytest.approx(np.mean(losses), rel=1e-5)


def test_a_batch_is_weighted_by_its_own_random_mask():
    loss, squares = validate(random_mask)
    masks = np.array([jax.random.bernoulli(key, 0.5, squares[0].shape) for key in batch_keys()])
    assert loss == pytest.approx(np.array(squares)[masks].mean(), rel=1e-5)
