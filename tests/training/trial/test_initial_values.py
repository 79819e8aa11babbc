"""A model that ignores its key has the same start in every process, or the trial says that it has not."""

import random

import jax.numpy as jnp
import numpy as np
import pytest
from flax import nnx

import workbench as wb
from tests.training.author_models import dense, mean_error
from tests.training.test_custom_models import config_of
from tests.training.trial.trials import trial_note
from workbench.datasets import open_text
from workbench.models.custom import custom_model, custom_values
from workbench.training.programs import new_program


def loss(params, batch):
    return mean_error(batch["x"] * params["w"], batch)


def draws_in_init():
    return lambda key: {"w": np.random.randn(4).astype(np.float32) + random.random()}, loss


def draws_in_function():
    start = np.random.default_rng(random.randrange(10**9)).standard_normal(4, np.float32)
    return lambda key: {"w": start}, lambda params, batch: jnp.sum((params["w"] - start) ** 2)


def draws_in_nnx(rngs):
    linear = nnx.Linear(4, 4, rngs=rngs)
    linear.kernel.set_value(jnp.asarray(np.random.randn(4, 4), jnp.float32))
    return linear, lambda model, batch: mean_error(model(batch["x"]), batch)


def own_generator(*, is_seeded=False):
    rng = np.random.default_rng(0 if is_seeded else None)
    return lambda key: {"w": rng.standard_normal(4, np.float32)}, loss


def start_of(config, seed):
    return {name: tensor.tolist() for name, tensor in custom_values(config.model, seed).items()}


@pytest.mark.parametrize("model", [draws_in_init, draws_in_nnx])
def test_the_global_generators_follow_the_seed_and_stay_as_they_were(model):
    config = config_of(model, data=dense, fragments=1)
    python_state = random.getstate()
    numpy_state = np.random.get_state()
    start = start_of(config, 1)
    assert random.getstate() == python_state
    np.testing.assert_equal(np.random.get_state(), numpy_state)
    assert start == start_of(config, 1) != start_of(config, 2)


def test_a_loss_holds_the_numbers_with_which_the_params_begin():
    config = config_of(draws_in_function, data=dense, fragments=1)
    adapter = custom_model(config.model).adapter
    (value, _), _ = adapter.apply(custom_values(config.model, 1), dense(0, 0, 1), nnx.Rngs(0)(), False)
    assert value == 0


def test_weights_that_all_seeds_share_by_our_seed_get_a_note():
    def draws_outside_init():
        start = np.random.randn(4).astype(np.float32)
        return lambda key: {"w": start}, loss

    assert "all seeds" in trial_note(draws_outside_init)
    assert trial_note(draws_in_init) is None


def test_an_earlier_revision_draws_from_the_callers_generators():
    config = config_of(draws_in_init, data=dense, fragments=1, **{"model.numerics": 4})
    assert start_of(config, 1) != start_of(config, 1)


def test_an_unseeded_generator_gets_a_note_in_one_process_and_is_refused_in_several():
    assert "initial values of w" in trial_note(own_generator)
    config = config_of(own_generator, data=dense, fragments=1)
    with pytest.raises(wb.ConfigError, match="initial values of w"):
        new_program(config, open_text(config.data), learners=1)
    seeded = config.set({"model.custom.is_seeded": True})
    program, _ = new_program(seeded, open_text(config.data), learners=1)
    assert program.trial_note is None


def test_a_run_of_a_model_that_ignores_its_key_replays(tmp_path):
    run = wb.train_virtual(out=tmp_path / "run", model=draws_in_init, data=dense, learners=2, rounds=12, eval_batches=1)
    assert wb.replay(run, trust=True).bit_exact
