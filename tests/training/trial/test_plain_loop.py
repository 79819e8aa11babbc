"""The trial notices where a run would differ from a plain loop, and lets all else pass."""

from fractions import Fraction

import jax
import jax.numpy as jnp
import numpy as np
import pytest
from flax import linen, nnx

import workbench as wb
from tests.training import author_models as kinds
from tests.training import test_model_state as stateful
from tests.training.author_models import dense, mean_error
from tests.training.devices import test_logical_axes as sharded
from tests.training.trial.trials import trial_note
from workbench.config import ConfigError
from workbench.models import linen_adapter, nnx_adapter, nnx_state, pure_adapter, returned_state
from workbench.models.custom import custom_model
from workbench.training.tensors.written_tensors import written_names
from workbench.training.trial import plain_loop, plain_models, subject


def loss(model, batch):
    return mean_error(model(batch["x"]), batch)


class Net(nnx.Module):
    """A linear layer after a function of the module and its inputs."""

    def __init__(self, rngs, prepare, **attributes):
        self.linear = nnx.Linear(4, 4, rngs=rngs)
        self.prepare = prepare
        for name, value in attributes.items():
            setattr(self, name, value)

    def __call__(self, x):
        return self.linear(self.prepare(self, x))


def shift_once(module, x):
    if not module.is_ready:
        module.shift[...] = -x.mean()
        module.is_ready = True
    return x + module.shift[...]


def center(module, x):
    if not hasattr(module, "center"):
        module.center = nnx.Variable(jnp.zeros(()))
    module.center[...] = (module.center[...] + x.mean()) / 2
    return x - module.center[...]


def first_call_flag(rngs):
    return Net(rngs, shift_once, is_ready=False, shift=nnx.Param(jnp.zeros(()))), loss


def late_variable(rngs):
    return Net(rngs, center), loss


def early_variable(rngs):
    return Net(rngs, center, center=nnx.Variable(jnp.zeros(()))), loss


def test_what_the_first_call_leaves_behind_is_refused_by_name_and_the_advice_works():
    with pytest.raises(ConfigError, match="center") as refusal:
        trial_note(late_variable)
    assert (refusal.value.code, refusal.value.key) == ("conflict", "model")
    assert trial_note(early_variable) is None


class Memory:
    mean = 0.0


def center_by_memory(module, x):
    module.memory.mean = (module.memory.mean + x.mean()) / 2
    return x - module.memory.mean


def test_state_that_flax_does_not_see_is_refused_and_pure_functions_keep_it():
    with pytest.raises(ConfigError, match=r"step 2.*pure functions"):
        trial_note(lambda rngs: (Net(rngs, center_by_memory, memory=Memory()), loss))
    assert trial_note(running_mean) is None


def track_minimum(module, x):
    module.lowest[...] = jnp.minimum(module.lowest[...], x.min())
    return x


def do_everything(module, x):
    module.calls += 1
    return center(module, shift_once(module, track_minimum(module, x)))


def with_all_problems(rngs):
    lowest = nnx.Variable(jnp.float32(jnp.inf))
    return Net(rngs, do_everything, calls=0, is_ready=False, shift=nnx.Param(jnp.zeros(())), lowest=lowest), loss


def test_one_message_has_all_problems():
    with pytest.raises(ConfigError, match=r"lowest.*calls.*is_ready.*center"):
        trial_note(with_all_problems)


# Models that are right


class Penalty(nnx.Variable):
    pass


def sow_both(module, x):
    module.sow(nnx.Intermediate, "inputs", x)
    module.sow(Penalty, "penalty", jnp.square(module.linear.kernel[...]).sum(), jnp.add, lambda: 0.0)
    return x


def sowing(rngs):
    def loss_with_sown(model, batch):
        value, _ = loss(model, batch)
        return value + model.penalty[...] + sum(x.mean() for x in model.inputs.get_value())

    return Net(rngs, sow_both), loss_with_sown


def tied(rngs):
    module = Net(rngs, lambda module, x: module.again(x))
    module.again = module.linear
    return module, loss


def remember(module, x):
    module.was_called = True
    module.width = x.shape[-1]
    module.last_inputs = nnx.Variable(x)
    if module.table is None:
        module.table = jnp.arange(4.0)
    return x + module.table


def harmless_leftovers(rngs):
    return Net(rngs, remember, was_called=False, width=0, table=nnx.data(None)), loss


def fixed_norm(rngs):
    norm = nnx.BatchNorm(4, use_running_average=True, rngs=rngs)
    return Net(rngs, lambda module, x: module.norm(x), norm=norm), loss


EVALUATED = nnx.Sequential(nnx.BatchNorm(4, rngs=nnx.Rngs(0)))
EVALUATED.eval()


def left_in_evaluation():
    return EVALUATED, loss


def frozen_norm(rngs):
    return wb.Model(kinds.Scanned(rngs), kinds.module_loss, frozen="norm.mean,norm.var")


def drop_in_layers(module, x):
    return nnx.scan(lambda x, layer: layer(x), in_axes=(nnx.Carry, 0), out_axes=nnx.Carry)(x, module.layers)


def scanned_dropout(rngs):
    layers = nnx.vmap(lambda key: nnx.Dropout(0.5, rngs=nnx.Rngs(key)))(jax.random.split(rngs(), 2))
    return Net(rngs, drop_in_layers, layers=layers), loss


def noisy():
    def noisy_loss(params, batch, key):
        scale = jax.random.gamma(key, 2.0)
        return kinds.layers_loss(params, batch | {"x": scale * batch["x"]})

    return kinds.init_layers, noisy_loss


def bare_state():
    def init(key):
        return kinds.init_layers(key), {"mean": jnp.zeros(4), "calls": jnp.int32(0), "is_warm": jnp.array(False)}

    def stateful_loss(tree, batch):
        params, state = tree
        value, _ = kinds.layers_loss(params, batch | {"x": batch["x"] - state["is_warm"] * state["mean"]})
        return value, {"mean": batch["x"].mean((0, 1)), "calls": state["calls"] + 1, "is_warm": state["calls"] >= 0}

    return init, stateful_loss


class NamedNoise(linen.Module):
    @linen.compact
    def __call__(self, x, train):
        _, noise = linen.scan(stateful.Noise, split_rngs={"params": False, "noise": True}, length=4)()(None, None)
        return linen.Dense(4)(x + train * noise)


class Paired(linen.Module):
    """A param and a variable that are tuples."""

    @linen.compact
    def __call__(self, x, train):
        kernel, bias = self.param("affine", lambda key: (jnp.eye(4), jnp.zeros(4)))
        moments = self.variable("moments", "inputs", lambda: (jnp.zeros(()), jnp.int32(0)))
        total, count = moments.value
        if train and not self.is_initializing():
            moments.value = (total + x.mean(), count + 1)
        return (x - total / (count + 1)) @ kernel + bias


def linen_model(module):
    return lambda: wb.Model(module, kinds.bound_loss, example=dense(0, 0, 1))


RIGHT_MODELS = {
    model.__name__: (model, dense)
    for model in (
        *(sowing, tied, harmless_leftovers, fixed_norm, left_in_evaluation, frozen_norm, scanned_dropout),
        *(noisy, bare_state, sharded.constrained, sharded.explicit, sharded.device_put),
    )
}
RIGHT_MODELS |= {
    "named_noise": (linen_model(NamedNoise()), dense),
    "late_state": (linen_model(stateful.LateState()), dense),
    "tuple_variables": (linen_model(Paired()), dense),
}


@pytest.mark.filterwarnings("ignore:Using 'Module.sow:DeprecationWarning")
@pytest.mark.parametrize("name", RIGHT_MODELS)
def test_a_right_model_passes_by_its_traces_alone(name, monkeypatch):
    monkeypatch.delattr(plain_loop, "compile_if_fits")
    model, data = RIGHT_MODELS[name]
    assert trial_note(model, data=data) is None


def skip_first_sum(module, x):
    was_called = module.was_called
    module.was_called = True
    return x if was_called else (x + x) / 2


def other_operations(rngs):
    return Net(rngs, skip_first_sum, was_called=False), loss


def test_other_operations_with_the_same_numbers_pass():
    assert trial_note(other_operations) is None


def test_a_check_that_does_not_fit_into_memory_is_a_note(monkeypatch):
    monkeypatch.setattr(subject, "free_memory", lambda: 100)
    assert "MemoryError" in trial_note(first_call_flag)


def random_while_traced():
    def random_loss(params, batch):
        return kinds.layers_loss(params, batch | {"x": batch["x"] + np.random.default_rng().random()})

    return kinds.init_layers, random_loss


def test_a_model_that_differs_from_itself_gets_a_note():
    assert "numpy" in trial_note(random_while_traced)


def test_an_error_in_the_plain_loop_is_a_note(monkeypatch):
    monkeypatch.delattr(plain_models.PlainNnx, "loss")
    assert "AttributeError" in trial_note(tied)


# Adapters that are wrong


def keep_no_state(result, *_, measure=None):
    return returned_state.ReturnedState(result=result[0], arrays={}, notes=[])


def train_every_layer(module, train, _fixed_modes):
    (module.train if train else module.eval)()


def dropout(rngs):
    return Net(rngs, lambda module, x: module.dropout(x), dropout=nnx.Dropout(0.5, rngs=rngs)), loss


def running_mean():
    def init(key):
        return {"params": {"scale": jnp.ones(4)}, "state": {"mean": jnp.zeros(4)}}

    def loss_and_state(variables, batch):
        mean = (variables["state"]["mean"] + batch["x"].mean((0, 1))) / 2
        return jnp.square(variables["params"]["scale"] * (batch["x"] - mean)).mean(), {"mean": mean}

    return init, loss_and_state


def normalised_inside():
    def loss_by_apply(model, batch, train):
        outputs, _ = model.apply(model.variables, batch["x"], not train, mutable=["batch_stats"])
        return mean_error(outputs, batch)

    return wb.Model(linen.BatchNorm(), loss_by_apply, example=dense(0, 0, 1))


MENDS = {
    "new dropout masks": (nnx_adapter, "seed_streams", lambda module, key: key, dropout, "step 1"),
    "fixed modes": (nnx_adapter, "set_mode", train_every_layer, fixed_norm, "norm.mean"),
    "written variables": (nnx_state.ModuleBefore, "changed_arrays", lambda *_: {}, early_variable, "center"),
    "returned state": (pure_adapter, "split_state", keep_no_state, running_mean, "state.mean"),
    "inner apply": (
        linen_adapter,
        "_call_loss",
        lambda loss, _collections, _rngs, *args: loss(*args),
        normalised_inside,
        "batch_stats.mean",
    ),
}


@pytest.fixture
def fresh_adapters():
    for cached in (custom_model, written_names):
        cached.cache_clear()
    yield
    for cached in (custom_model, written_names):
        cached.cache_clear()


@pytest.mark.parametrize("mend", MENDS)
def test_the_trial_alone_notices_a_mend_that_is_switched_off(mend, monkeypatch, fresh_adapters):
    owner, name, unmended, model, named = MENDS[mend]
    monkeypatch.setattr(owner, name, unmended)
    with pytest.raises(ConfigError, match=named):
        trial_note(model)


def test_an_earlier_revision_is_refused_for_the_state_that_it_drops():
    with pytest.raises(ConfigError, match=r"state\.mean.*numerics=6"):
        trial_note(running_mean, **{"model.numerics": 4})
    assert trial_note(running_mean, **{"model.numerics": 5}) is None


def anneal(module, x):
    module.temperature = module.temperature * module.decay
    return x


def anneal_helper(module, x):
    module.memory.mean = module.memory.mean + 1e-6
    return x + module.memory.mean


@pytest.mark.parametrize("kind", [np.float64, Fraction], ids=lambda kind: kind.__name__)
def test_a_number_of_any_type_that_changes_in_each_step_is_refused(kind):
    with pytest.raises(ConfigError, match="temperature") as refusal:
        trial_note(lambda rngs: (Net(rngs, anneal, temperature=1, decay=kind(2)), loss))
    assert (refusal.value.code, refusal.value.key) == ("conflict", "model")


def test_a_number_that_changes_slowly_in_a_helper_object_is_refused():
    with pytest.raises(ConfigError, match=r"memory\.mean"):
        trial_note(lambda rngs: (Net(rngs, anneal_helper, memory=Memory()), loss))


def test_a_numpy_number_that_stays_is_accepted():
    assert trial_note(lambda rngs: (Net(rngs, anneal, temperature=np.float64(2), decay=np.float64(1)), loss)) is None
