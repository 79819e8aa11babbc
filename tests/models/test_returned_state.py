"""State in the result of a loss is kept or refused, and what only looks like it is left alone."""

from typing import Any, NamedTuple

import jax
import jax.numpy as jnp
import numpy as np
import pytest
from flax import core, linen

import workbench as wb
from tests.training.test_custom_models import config_of, learner_of
from workbench.config import ConfigError
from workbench.models.custom import custom_model
from workbench.models.returned_state import split_state
from workbench.training.optim.optimizer_warnings import optimizer_warnings
from workbench.training.tensors.initial_weights import fragmentation_of, frozen_values

LOSS = np.float32(1)
ACCURACY = {"accuracy": np.float32(0.5)}


def vector():
    return np.zeros(3, np.float32)


def number():
    return np.zeros((), np.float32)


def layer():
    return {"kernel": np.zeros((3, 3), np.float32), "bias": vector()}


def moments():
    return {"mean": vector(), "var": vector()}


def counters():
    return {"steps": np.zeros((), np.int32), "is_first": np.zeros((), bool)}


class Variables(NamedTuple):
    params: Any
    state: Any


@pytest.mark.parametrize("make_state", [moments, counters, lambda: (vector(), [number()]), vector])
@pytest.mark.parametrize(
    ("form", "rest"),
    [
        (lambda new: (LOSS, new), LOSS),
        (lambda new: (LOSS, {"state": new}), LOSS),
        (lambda new: (LOSS, core.freeze({"state": new})), LOSS),
        (lambda new: (LOSS, {"state": new, **ACCURACY}), (LOSS, ACCURACY)),
        (lambda new: (LOSS, {"new_state": new, **ACCURACY}), (LOSS, ACCURACY)),
        (lambda new: (LOSS, ACCURACY, new), (LOSS, ACCURACY)),
        (lambda new: (LOSS, (new, ACCURACY)), (LOSS, ACCURACY)),
        (lambda new: ((LOSS, ACCURACY), new), (LOSS, ACCURACY)),
        (lambda new: (LOSS, Variables(layer(), new)), LOSS),
    ],
)
def test_state_is_taken_from_any_place_and_the_metrics_stay(make_state, form, rest):
    new_state = make_state()
    returned = split_state(form(new_state), {"params": layer(), "state": make_state()})
    assert returned.result == rest
    assert sorted(map(id, returned.arrays.values())) == sorted(map(id, jax.tree.leaves(new_state)))
    assert all(name.startswith("state") for name in returned.arrays)
    assert not returned.notes


@pytest.mark.parametrize(
    ("tree", "aux", "kept"),
    [
        ((layer(), moments()), moments(), ["1.mean", "1.var"]),
        (Variables(layer(), moments()), moments() | ACCURACY, ["state.mean", "state.var"]),
        ({"params": layer(), "ema": layer()}, layer(), ["ema.bias", "ema.kernel"]),
        ({"params": layer(), "s": {"a": moments(), "b": moments()}}, {"b": moments()}, ["s.b.mean", "s.b.var"]),
        ({"params": layer(), "s": moments()}, {"s": moments(), "of_batch": moments()}, ["s.mean", "s.var"]),
        ({"params": layer(), "step": np.int32(0)}, {"step": np.int32(1)}, ["step"]),
        ({"params": layer(), "s": moments()}, {"s": {}}, []),
    ],
)
def test_a_value_finds_its_part(tree, aux, kept):
    assert sorted(split_state((LOSS, aux), tree).arrays) == kept


@pytest.mark.parametrize(
    ("tree", "aux", "notes"),
    [
        ({"w": vector(), "b": number()}, number(), 0),
        ({"w": vector(), "b": number()}, {"b": number()}, 0),
        ({"w": vector(), "weights": {"a": number(), "b": number()}}, {"a": number(), "b": number()}, 0),
        ({"params": layer(), "temperature": number()}, ACCURACY, 0),
        ({"params": layer()}, layer(), 0),
        ({"params": layer(), "temperature": number()}, number(), 1),
        ({"params": layer(), "class_bias": vector()}, {"class_accuracy": vector()}, 1),
        ((vector(), vector()), vector(), 1),
        ({"w": vector(), "mean": vector()}, {"mean": vector()}, 1),
    ],
)
def test_an_output_or_a_metric_in_the_shape_of_a_param_is_no_state(tree, aux, notes):
    returned = split_state((LOSS, aux), tree)
    assert (returned.arrays, len(returned.notes)) == ({}, notes)
    assert jax.tree.structure(returned.result) == jax.tree.structure((LOSS, aux))


@pytest.mark.parametrize(
    ("tree", "aux", "mended_tree", "mended_aux"),
    [
        ({"net": layer(), "s": moments()}, moments(), {"params": layer(), "state": moments()}, {"state": moments()}),
        ({"params": layer(), "a": moments(), "b": moments()}, moments(), None, {"a": moments()}),
        ({"params": layer(), "s": moments()}, (moments(), moments()), None, {"s": moments()}),
        ({"params": layer(), "s": {"ema": number()}}, {"ema": number()}, None, {"s": {"ema": number()}}),
        ({"params": layer(), "step": np.int32(0)}, np.int32(1), None, {"step": np.int32(1)}),
        ({"params": layer(), "s": moments()}, {"s": {"mean": vector()}}, None, {"s": moments()}),
    ],
)
def test_state_without_a_clear_place_is_refused_and_the_advice_works(tree, aux, mended_tree, mended_aux):
    with pytest.raises(ConfigError) as refusal:
        split_state((LOSS, aux), tree)
    assert (refusal.value.code, refusal.value.key) == ("conflict", "model")
    assert len(split_state((LOSS, mended_aux), mended_tree or tree).arrays) == len(jax.tree.leaves(mended_aux))


def rows(seed, learner, n):
    return np.full((2, 3), n + 0.001, np.float32)


def next_state(state, batch):
    mean = jnp.where(state["is_first"], batch.mean(0), (state["mean"] + batch.mean(0)) / 2)
    return state | {"mean": mean, "steps": state["steps"] + 1, "is_first": False}


def first_state():
    return {"mean": jnp.zeros(3), "steps": 0, "is_first": True, "order": jnp.array([2, 0, 1])}


def in_dict():
    def loss(variables, batch):
        error = jnp.square(batch - variables["state"]["mean"]) @ variables["params"]["w"]
        return error.mean(), next_state(variables["state"], batch)

    return lambda key: {"params": {"w": jnp.ones(3)}, "state": first_state()}, loss


def in_pair():
    _, loss = in_dict()
    return lambda key: ({"w": jnp.ones(3)}, first_state()), lambda pair, batch: loss(Variables(*pair)._asdict(), batch)


class Centered(linen.Module):
    @linen.compact
    def __call__(self, x):
        for name, value in first_state().items():
            self.variable("state", name, jnp.asarray, value)
        return linen.Dense(1)(x - self.get_variable("state", "mean"))


def in_linen():
    def loss(model, batch):
        return model(batch).mean(), next_state(model.variables["state"], batch)

    return wb.Model(Centered(), loss, example=rows(0, 0, 1))


@pytest.mark.parametrize(("model", "prefix"), [(in_dict, "state"), (in_pair, "1"), (in_linen, "state")])
def test_bare_state_with_a_bool_and_integers_lasts_through_micro_batches_and_steps(model, prefix):
    config = config_of(model, data=rows, fragments=1, **{"inner.gradient_accumulation_steps": 2})
    learner, _ = learner_of(config)
    expected = first_state()
    for n in (1, 2):
        learner.step(n, n)
        expected = next_state(next_state(expected, rows(0, 0, 2 * n - 1)), rows(0, 0, 2 * n))
    for name in ("mean", "steps", "is_first"):
        np.testing.assert_allclose(learner.trainer.params[f"{prefix}.{name}"], expected[name], rtol=1e-6)
    statistics = [spec.name for spec in fragmentation_of(config).tensors if spec.kind == "statistic"]
    assert (len(statistics), list(frozen_values(config))) == (3, [f"{prefix}.order"])


def test_in_bf16_the_second_of_a_pair_is_cast_unless_it_is_state():
    def pair(*, is_state=True):
        def loss(pair, batch):
            first, second = pair
            size = (first["w"] * 0).sum() + second["v"].dtype.itemsize
            return (size, {"v": second["v"] + 1}) if is_state else size

        return lambda key: ({"w": jnp.ones(2)}, {"v": jnp.ones(3)}), loss

    for is_state, itemsize in ((True, 4), (False, 2)):
        settings = {"model.dtype": "bf16", "model.custom.is_state": is_state}
        learner, _ = learner_of(config_of(pair, data=rows, fragments=1, **settings))
        assert learner.step(1, 1).loss == itemsize


def test_a_run_warns_of_a_value_that_may_be_state():
    def model():
        return lambda key: {"params": jnp.ones(3), "ema": 0.0}, lambda tree, batch: (tree["params"].sum(), batch.mean())

    config = config_of(model, data=rows, fragments=1)
    _, program = learner_of(config)
    (note,) = custom_model(config.model).adapter.notes
    assert [warning.endswith(note) for warning in optimizer_warnings(program)] == [True]
