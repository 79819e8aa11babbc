"""The state of a custom model beside its params: kept, or refused."""

import jax
import jax.numpy as jnp
import numpy as np
import pytest
from flax import linen, nnx

import workbench as wb
from tests.training import author_models as kinds
from tests.training.author_models import dense, mean_error
from tests.training.test_custom_models import config_of, learner_of
from tests.training.test_plain_loop import fourier, linen_experts
from workbench.config import ConfigError
from workbench.models.variables import from_tensor, to_tensor
from workbench.training.tensors.initial_weights import fragmentation_of, frozen_values


def small(model, **settings):
    return config_of(model, data=dense, **{"fragments": 1, **settings})


def statistics_of(config):
    return [spec.name for spec in fragmentation_of(config).tensors if spec.kind == "statistic"]


@pytest.mark.parametrize(
    ("model", "statistics", "constants"),
    [
        (fourier, ["count", "mean"], ["frequencies", "order"]),
        (linen_experts, ["router.bias", "router.calls"], ["constants.projection"]),
    ],
)
def test_what_is_written_is_sent_and_random_constants_are_frozen_by_seed(model, statistics, constants):
    assert statistics_of(small(model)) == statistics
    first, second = (frozen_values(small(model, seed=seed)) for seed in (0, 1))
    assert list(first) == constants
    assert all((first[name] != second[name]).any() for name in constants)


@pytest.mark.parametrize(
    "variable",
    [
        jax.random.key(3),
        np.uint32([7, 2**32 - 1]),
        np.complex64([1 + 2j]),
        np.array([True, False]),
        np.int32(-5),
    ],
)
def test_a_variable_of_any_dtype_returns_from_its_tensor(variable):
    tensor = to_tensor(variable)
    assert tensor.dtype == np.float32
    assert jnp.all(from_tensor(tensor, variable) == variable)


class Holder(nnx.Module):
    """A linear model with one more attribute, which a function replaces in each call."""

    def __init__(self, rngs, held, replace):
        self.linear = nnx.Linear(4, 4, rngs=rngs)
        self.held = held
        self.replace = replace

    def __call__(self, x):
        self.replace(self, x)
        return self.linear(x)


def loss(model, batch):
    return mean_error(model(batch["x"]), batch)


def holding(make, replace):
    return lambda rngs: (Holder(rngs, make(rngs), replace), loss)


def count_in_python(module, x):
    module.held += 1


def count_in_variable(module, x):
    module.held.set_value(module.held.get_value() + 1)


def add_mean(module, x):
    module.held.set_value(module.held.get_value() + x.mean())


def keep_inputs(module, x):
    module.held.set_value(x)


def split_key(module, x):
    module.held.set_value(jax.random.split(module.held.get_value())[0])


def draw(module, x):
    module.held()


def nothing(module, x):
    pass


def closed_over(rngs):
    scale = jax.random.normal(rngs.params(), (4,))
    return nnx.Linear(4, 4, rngs=rngs), lambda model, batch: mean_error(scale * model(batch["x"]), batch)


def as_attribute(rngs):
    module = Holder(rngs, jax.random.normal(rngs.params(), (4,)), nothing)
    return module, lambda model, batch: mean_error(model.held * model(batch["x"]), batch)


class RunningMean(linen.Module):
    first: float

    @linen.compact
    def __call__(self, x, train):
        mean = self.variable("stats", "mean", lambda: self.first)
        if train and not self.is_initializing():
            mean.value += x.mean()
        return linen.Dense(4)(x)


def running_mean(first):
    return lambda: wb.Model(RunningMean(first), kinds.bound_loss, example=dense(0, 0, 1))


def with_mean(wrap):
    def init(key):
        return {"params": kinds.init_layers(key), "state": wrap(jnp.zeros(()))}

    def loss(variables, batch):
        return kinds.layers_loss(variables["params"], batch)[0], {"state": wrap(batch["x"].mean())}

    return lambda: (init, loss)


class Bare(nnx.Module):
    def __init__(self, rngs, wrap):
        self.held = wrap(jax.random.normal(rngs.params(), (4, 4)))

    def __call__(self, x):
        return x @ self.held[...]


@pytest.mark.parametrize(
    ("refused", "named", "mended"),
    [
        (holding(lambda rngs: 0, count_in_python), "held", holding(lambda rngs: nnx.Variable(0), count_in_variable)),
        (holding(lambda rngs: nnx.Variable(0), add_mean), "held", holding(lambda rngs: nnx.Variable(0.0), add_mean)),
        (
            holding(lambda rngs: nnx.Variable(None), keep_inputs),
            "held",
            holding(lambda rngs: nnx.Intermediate(None), keep_inputs),
        ),
        (holding(lambda rngs: nnx.Variable(rngs()), split_key), "held", holding(lambda rngs: rngs.fork(), draw)),
        (
            holding(lambda rngs: jax.random.randint(rngs(), (9,), 0, 2**30), nothing),
            "held",
            holding(lambda rngs: jax.random.randint(rngs(), (9,), 0, 2**20), nothing),
        ),
        (
            holding(lambda rngs: nnx.BatchStat(jnp.array(0)), add_mean),
            "held",
            holding(lambda rngs: nnx.BatchStat(jnp.array(0.0)), add_mean),
        ),
        (running_mean(0), "mean", running_mean(0.0)),
        (with_mean(lambda mean: mean), "state", with_mean(lambda mean: {"mean": mean})),
        (closed_over, "closed_over", as_attribute),
        (lambda rngs: (Bare(rngs, jnp.asarray), loss), "held", lambda rngs: (Bare(rngs, nnx.Param), loss)),
    ],
)
def test_what_cannot_be_kept_is_refused_and_the_advice_works(refused, named, mended):
    with pytest.raises(ConfigError, match=named):
        learner_of(small(refused))
    learner, _ = learner_of(small(mended))
    assert np.isfinite(learner.step(1, 0).loss)


class Rope(nnx.Module):
    def __init__(self, rngs):
        self.linear = nnx.Linear(4, 4, rngs=rngs)
        self.table = nnx.Variable(jnp.arange(4.0))
        self.mask = nnx.Variable(jnp.arange(4) < 3)

    @nnx.remat
    def __call__(self, x):
        return self.linear(x) * self.table[...] * self.mask[...]


def test_constants_that_a_transformation_assigns_are_not_sent():
    config = small(lambda rngs: (Rope(rngs), loss))
    assert (statistics_of(config), list(frozen_values(config))) == ([], ["table"])


class LateState(linen.Module):
    @linen.compact
    def __call__(self, x, train):
        if train:
            seen = self.variable("counters", "seen", jnp.zeros, ())
            seen.value += 0 if self.is_initializing() else 1
        return linen.Dense(4)(self.perturb("inputs", x))


def test_a_variable_that_exists_only_in_training_is_kept():
    learner, _ = learner_of(small(lambda: wb.Model(LateState(), kinds.bound_loss, example=dense(0, 0, 1))))
    for n in (1, 2, 3):
        learner.step(n, n)
    assert learner.trainer.params["counters.seen"] == 3


class Sowing(linen.Module):
    @linen.jit
    @linen.compact
    def __call__(self, x):
        self.sow("losses", "size", jnp.square(x).mean(), reduce_fn=jnp.add, init_fn=lambda: 0.0)
        return linen.Dense(4)(x)


class Debugged(linen.Module):
    """It sows under nn.jit, and in one branch. Its noise has a stream of its own, which a scan splits."""

    @linen.compact
    def __call__(self, x, train):
        def sowing(module):
            module.sow("intermediates", "x", x)

        linen.cond(x.sum() > 0, sowing, lambda module: None, self)
        draw = linen.scan(Noise, split_rngs={"params": False, "noise": True}, length=2)
        _, noise = draw()(None, None)
        self.sow("losses", "noise", 1e3 * (noise[0] == noise[1]))
        return Sowing()(x)


class Noise(linen.Module):
    def __call__(self, carry, _):
        return carry, jax.random.normal(self.make_rng("noise"))


def test_sowing_under_jit_is_no_state_and_a_named_stream_is_split():
    config = small(lambda: wb.Model(Debugged(), kinds.bound_loss, example=dense(0, 0, 1)))
    assert (statistics_of(config), list(frozen_values(config))) == ([], [])
    learner, _ = learner_of(config)
    assert learner.step(1, 0).loss < 100


def test_a_write_to_a_param_keeps_its_digits_in_bf16():
    def nudge(module, x):
        module.held[...] += 1

    model = holding(lambda rngs: nnx.Param(jnp.float32(1.001)), nudge)
    learner, _ = learner_of(small(model, **{"model.dtype": "bf16", "inner.optimizer": "sgd"}))
    learner.step(1, 0)
    assert learner.trainer.params["held"] == pytest.approx(2.001, abs=1e-6)
