"""Inner optimisers that train, but not as their user expects."""

import jax
import optax
import pytest
from flax import linen

import workbench as wb
from tests.replay.runs import SMALL
from workbench.config import RunConfig
from workbench.datasets import corpus_of
from workbench.training.optim.optimizer_warnings import optimizer_warnings
from workbench.training.program import TrainingProgram


def keeping(initial):
    def update(grads, state, params):
        return optax.tree.add(grads, state), state

    return optax.GradientTransformation(jax.jit(lambda params: jax.tree.map(initial, params)), update)


def with_copy(learning_rate):
    return optax.chain(keeping(lambda param: param.astype("bfloat16")), optax.sgd(learning_rate))


def with_zeros(learning_rate):
    return optax.chain(keeping(lambda param: 0 * param), optax.sgd(learning_rate))


class Bigram(linen.Module):
    @linen.compact
    def __call__(self, tokens):
        return linen.Dense(256)(linen.Embed(256, 8)(tokens))


def without_head():
    return wb.Model(Bigram())


def with_head():
    return wb.Model(Bigram(), kinds={"Dense_0.kernel": "head"})


def warnings_of(optimizer, **settings):
    config = RunConfig(model=SMALL).set({"inner.optimizer": optimizer}, data="workbench_manual", fragments=1)
    config = config.set(settings)
    return optimizer_warnings(TrainingProgram(config, corpus_of(config)))


@pytest.mark.parametrize(
    ("optimizer", "count"), [("schedule_free_adamw", 1), (with_copy, 1), (with_zeros, 0), ("lion", 0), ("muon", 0)]
)
def test_a_copy_of_the_params_in_opt_state_warns(optimizer, count):
    assert len(warnings_of(optimizer)) == count


@pytest.mark.parametrize("method", ["data_parallel", "elastic_data_parallel"])
def test_a_copy_does_no_harm_where_no_merge_moves_the_params(method):
    assert warnings_of("schedule_free_adamw", method=method) == []


def test_muon_names_a_head_that_it_does_not_recognise():
    (warning,) = warnings_of("muon", model=without_head)
    assert '"Dense_0.kernel": "head"' in warning
    assert warnings_of("muon", model=with_head) == []
    assert warnings_of("adamw", model=without_head) == []
