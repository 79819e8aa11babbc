"""A healthy opt_state is never called corrupt, and an injected fault still is."""

from typing import Any, NamedTuple

import jax
import jax.numpy as jnp
import numpy as np
import optax
import pytest

from tests.training.optim.test_optax_conformance import KILL, adoptions, line, points, train, weights_of
from tests.training.test_custom_models import config_of, learner_of
from workbench.algorithms.corruption import Corruption
from workbench.errors import ConfigError
from workbench.faults.active import OPT_STATE
from workbench.protocol.records import RENEWED
from workbench.training.learner.opt_state_check import SECOND_MOMENTS, OptStateCheck
from workbench.training.optim.unsupported_optimizers import FAILING_STATES, MISREADING_STATES


class Extremes(NamedTuple):
    nu: Any
    lowest: Any
    largest: Any
    last: Any


def adam_on_plateau(learning_rate):
    return optax.chain(optax.adam(learning_rate), optax.contrib.reduce_on_plateau(accumulation_size=200))


def stepped_learner(optimizer, **settings):
    learner, _ = learner_of(config_of(line, data=points, fragments=1, optimizer=optimizer, **settings))
    for n in (1, 2):
        learner.step(n, n)
    return learner


def is_sound(learner):
    return learner.state.is_sound(learner.state.hold().arrays(learner.fragmentation))


@pytest.mark.parametrize("optimizer", [optax.sm3, adam_on_plateau])
@pytest.mark.parametrize("fault", [Corruption("nan"), Corruption("inf"), Corruption("scale", 1e30), Corruption("flip")])
def test_a_fault_in_opt_state_is_caught_before_any_step(optimizer, fault):
    learner = stepped_learner(optimizer)
    assert is_sound(learner)
    learner.faults.poison(0, fault, OPT_STATE)
    assert not is_sound(learner)


@pytest.mark.parametrize("optimizer", [optax.sm3, adam_on_plateau])
def test_an_earlier_revision_keeps_its_verdict(optimizer):
    assert not is_sound(stepped_learner(optimizer, **{"model.numerics": 4}))


def test_a_leaf_may_hold_the_unsound_values_with_which_it_begins_and_no_others():
    def init(params):
        return Extremes(
            nu=jnp.zeros_like(params),
            lowest=jnp.full_like(params, jnp.inf, jnp.float16),
            largest=jnp.full_like(params, jnp.finfo(jnp.float32).min),
            last=jnp.full_like(params, jnp.nan, jnp.bfloat16),
        )

    params = jax.ShapeDtypeStruct((2,), np.float32)
    check = OptStateCheck(init, params)

    def accepts(field, value):
        state = jax.tree.map(np.array, init(np.zeros(2, np.float32)))
        getattr(state, field)[0] = value
        return check.accepts(state)

    assert all(accepts(field, -1.0) for field in Extremes._fields)
    corrupt = [("nu", np.inf), ("nu", np.nan), ("lowest", -np.inf), ("lowest", np.nan), ("largest", 1e30)]
    assert not any(accepts(field, value) for field, value in [*corrupt, ("last", np.inf)])


def test_only_the_learner_with_the_fault_is_renewed(tmp_path):
    fault = 'fault = [{ kind = "inf", part = "moments", learner = 1, at_merge = 3 }]'
    run = train(tmp_path / "run", adam_on_plateau, fault, checkpoint_every=2)
    assert adoptions(run) == [(1, RENEWED), (1, "peer")]
    assert np.isfinite(weights_of(run)).all()


def test_an_optimiser_in_the_syncer_passes_checkpoints(tmp_path):
    plain = train(tmp_path / "plain", optax.sm3, KILL, checkpoint_every=0, method="elastic_data_parallel")
    saved = train(tmp_path / "saved", optax.sm3, KILL, checkpoint_every=2, method="elastic_data_parallel")
    assert adoptions(saved) == adoptions(plain) and (1, RENEWED) not in adoptions(saved)
    np.testing.assert_array_equal(weights_of(saved), weights_of(plain))


def test_an_opt_state_that_grows_is_refused_only_in_the_syncer(tmp_path):
    monitored = optax.chain(optax.monitor({"norm": optax.tree.norm}), optax.sgd(0.02))
    with pytest.raises(ConfigError) as refusal:
        train(tmp_path / "refused", monitored, method="elastic_data_parallel")
    assert refusal.value.key == "inner.payload"
    assert np.isfinite(weights_of(train(tmp_path / "run", monitored, method="data_parallel"))).all()


def test_an_optimiser_with_a_key_draws_as_in_a_plain_loop():
    optimizer = optax.noisy_sgd(0.1, eta=1.0, key=7)
    learner, _ = learner_of(config_of(line, data=points, fragments=1, optimizer=optimizer))
    init, loss = line()
    params = init(None)
    opt_state = optimizer.init(params)
    for g in range(3):
        updates, opt_state = optimizer.update(jax.grad(loss)(params, points(0, 0, g + 1)), opt_state)
        params = optax.apply_updates(params, updates)
        learner.step(g + 1, g)
        learner.state.load_opt_state(learner.state.read_opt_state())
    np.testing.assert_allclose(learner.trainer.params["kernel"], params["kernel"], rtol=1e-5)


def test_the_tables_name_states_and_fields_of_optax():
    fields = {kind.__name__: kind._fields for kind in tuple.__subclasses__() if kind.__module__.startswith("optax.")}
    assert {*FAILING_STATES, *MISREADING_STATES} <= fields.keys()
    assert [name for name, moments in SECOND_MOMENTS.items() if not set(moments) <= set(fields[name])] == []
