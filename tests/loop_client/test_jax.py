"""The adapters for JAX pytrees and Flax NNX."""

from typing import Any, NamedTuple

import jax
import jax.numpy as jnp
import numpy as np
import optax
import pytest
from flax import nnx
from flax.training.train_state import TrainState

from tests.loop_client.fake_run import LOOPS, assert_a_joiner_goes_on_as_its_peer, started, write_script
from workbench_loop.carried_state import CarriedState, extract_opt_state
from workbench_loop.jax_state import PytreeState, SplitTrainState
from workbench_loop.nnx_state import NnxState
from workbench_loop.plan import CopyPlan
from workbench_loop.progress import LoopProgress
from workbench_loop.rate_variables import RateVariables
from workbench_loop.state import ALL_ROWS, LoopRefusal, pack_opt_state, unpack_opt_state


class Layer(NamedTuple):
    kernel: Any
    activation: Any


def ones(*shape, dtype=np.float32):
    return jax.device_put(np.ones(shape, dtype))


def code_of(function, *args):
    with pytest.raises(LoopRefusal) as raised:
        function(*args)
    return raised.value.code


def test_leaves_are_named_by_their_paths():
    params = {"params": {"layers": [Layer(ones(4, 2), "relu")]}, "batch_stats": {"mean": ones(2)}}
    listing = PytreeState(params | {"table": ones(3, dtype=np.int32)}, None).listing
    assert listing.shapes == {"batch_stats.mean": [2], "params.layers.0.kernel": [4, 2]}
    assert (listing.statistics, listing.local) == (["batch_stats.mean"], {"table": ([3], "int32")})


def test_a_write_is_a_copy_that_may_be_donated():
    state = PytreeState({"w": ones(4, 2), "b": jax.device_put(ones(2), jax.devices()[0])}, ())
    shared_memory = np.full((2, 2), 5, np.float32)
    state.write_tensor("w", slice(1, 3), shared_memory)
    state.write_tensor("b", ALL_ROWS, shared_memory[0])
    shared_memory[:] = 0
    params, _ = state.get_state()
    assert (params["w"].committed, params["b"].committed) == (False, True)
    state.accept_state((jax.jit(lambda params: jax.tree.map(jnp.negative, params), donate_argnums=0)(params), ()))
    assert state.read_tensor("w", slice(2, 4)).tolist() == [[-5, -5], [-1, -1]]
    assert state.read_tensor("b", ALL_ROWS).tolist() == [-5, -5]


def test_a_leaf_of_the_opt_state_may_be_named_carried():
    def carry(opt_state):
        return CarriedState(PytreeState({"w": ones(2)}, opt_state), LoopProgress(CopyPlan()), RateVariables({}), [])

    description, leaves = carry({"carried": 3 * ones(2), "mu": 5 * ones(2)}).flatten()
    assert extract_opt_state(description, []) == (["carried", "mu"], [])
    joiner = carry({"carried": ones(2), "mu": ones(2)})
    joiner.restore(description, leaves)
    _names, restored = joiner.flatten()
    assert [leaf.tolist() for leaf in restored] == [[3, 3], [5, 5]]


def test_opt_state_of_any_type_travels_and_starts_afresh_after_donation():
    def opt_state(number):
        moments = jax.device_put(np.full(2, number / 3, jnp.bfloat16))
        return {"mu": moments, "key": jax.random.key(number), "count": number, "decay": number + 0.1}

    def plain(state):
        return jax.tree.map(
            lambda leaf: (type(leaf), np.asarray(leaf).dtype, np.asarray(leaf).tolist()),
            state | {"key": jax.random.key_data(state["key"])},
        )

    first = opt_state(0)
    joiner = PytreeState({"w": ones(2)}, first)
    first["mu"].delete()
    joiner.set_opt_state(*unpack_opt_state(pack_opt_state(*PytreeState({"w": ones(2)}, opt_state(7)).get_opt_state())))
    assert plain(joiner.get_state()[1]) == plain(opt_state(7))
    joiner.set_opt_state(None, [])
    assert plain(joiner.get_state()[1]) == plain(opt_state(0))


def test_refusals_of_pytrees(monkeypatch):
    assert code_of(PytreeState, {"w": ones(2, dtype=jnp.complex64)}, ()) == "not_float32"
    assert code_of(PytreeState, {"a.b": ones(2), "a": {"b": ones(2)}}, ()) == "same_name"
    params = {"w": ones(2)}
    state = PytreeState(params, {"mu": ones(2)})
    assert code_of(state.accept_state, None) == "state_missing"
    assert code_of(state.accept_state, ({"v": ones(2)}, {"mu": ones(2)})) == "params_changed"
    for other in ({"nu": ones(2)}, {"mu": ones(3)}):
        assert code_of(state.set_opt_state, *PytreeState(params, other).get_opt_state()) == "other_optimizer"
    params["w"].delete()
    assert code_of(state.accept_state, (params, {"mu": ones(2)})) == "donated"
    monkeypatch.setattr(jax, "process_count", lambda: 2)
    assert code_of(PytreeState, {"w": ones(2)}, ()) == "several_hosts"


def test_moments_among_params_and_weights_among_moments_are_refused():
    params = {"w": ones(2)}
    assert code_of(PytreeState, {"params": params, "adam": optax.adam(0.1).init(params)}, None) == "moments_in_params"
    assert code_of(PytreeState, params, optax.contrib.schedule_free_sgd(0.1).init(params)) == "weights_in_optimizer"


def at_global_step(step):
    progress = LoopProgress(CopyPlan())
    progress.global_step = step
    return progress


def test_a_train_state_is_split_and_its_schedule_follows_the_global_step():
    class WithStatistics(TrainState):
        batch_stats: Any

    optimizer = optax.inject_hyperparams(optax.adam)(lambda count: 1 / (1 + count))
    train_state = WithStatistics.create(
        apply_fn=None, params={"w": ones(2)}, tx=optimizer, batch_stats={"mean": ones(2)}
    )
    state = SplitTrainState(train_state, None)
    rates = []
    assert state.listing == ({"batch_stats.mean": [2], "params.w": [2]}, ["batch_stats.mean"], {}, {})
    for progress in map(at_global_step, (0, 7)):
        state.move_schedules(progress)
        state.accept_state((state.get_state()[0].apply_gradients(grads={"w": ones(2)}), None))
        rates.append(state.observe_step(progress))
    train_state = state.get_state()[0]
    assert (rates, train_state.step, train_state.opt_state.inner_state[0].count) == ([1, 1 / 8], 8, 2)


def test_the_schedule_of_an_nnx_optimizer_follows_the_global_step():
    model = TunedModule()
    optimizer = nnx.Optimizer(model, optax.sgd(lambda count: 0.1), wrt=nnx.LoRAParam)
    NnxState(model, optimizer, CopyPlan(cadences=[1])).move_schedules(at_global_step(7))
    assert optimizer.opt_state[1].count[...] == 7


class TunedModule(nnx.Module):
    def __init__(self):
        self.frozen = nnx.Param(ones(2))
        self.adapter = nnx.LoRAParam(ones(2))
        self.tied = self.adapter
        self.mean = nnx.BatchStat(ones(2))
        self.dropout = nnx.Dropout(0.5, rngs=nnx.Rngs(0))


def test_an_nnx_module_merges_what_its_optimizer_trains():
    model = TunedModule()
    state = NnxState(model, nnx.Optimizer(model, optax.sgd(0.1), wrt=nnx.LoRAParam))
    assert state.listing == ({"adapter": [2], "mean": [2]}, ["mean"], {}, {"frozen": ([2], "float32")})
    assert set(nnx.state(model, nnx.Param)) == {"adapter", "frozen"}
    state.write_tensor("adapter", ALL_ROWS, np.zeros(2, np.float32))
    assert model.tied[...].tolist() == [0, 0]

    masks = []
    for seed in (1, 2, 1):
        state.set_seed(seed)
        masks.append(jax.random.key_data(model.dropout.rngs()).tolist())
    assert masks[0] == masks[2] != masks[1]
    assert (state.evaluate(lambda model: model.dropout.deterministic, 0), model.dropout.deterministic) == (True, False)


@pytest.mark.usefixtures("real_processes")
def test_a_loop_that_ignores_the_weights_of_the_run_is_refused(tmp_path):
    source = """
        import jax
        params, opt_state = [np.zeros(2, "f4")], ()
        learner = wl.join(params, opt_state)
        params, opt_state = learner.state
        for _ in learner.steps(3):
            learner.step(1.0, 8, state=(params, opt_state))
    """
    with started(write_script(tmp_path, source)) as script:
        assert [script.step(n).head.get("code") for n in (1, 2)] == [None, "state_ignored"]


@pytest.mark.usefixtures("real_processes")
def test_rows_of_a_sharded_leaf_are_written_and_keep_its_sharding(tmp_path):
    source = """
        import jax
        mesh = jax.make_mesh((2,), ("data",), (jax.sharding.AxisType.Explicit,))
        sharding = jax.NamedSharding(mesh, jax.P("data"))
        learner = wl.join({"w": jax.device_put(np.ones((4, 1), "f4"), sharding)})
        print(learner.state[0]["w"].sharding == sharding)
    """
    with started(write_script(tmp_path, source), JAX_NUM_CPU_DEVICES="2") as script:
        rows = script.ask("read", {"w[1:2]": np.zeros((1, 1), "f4")}, read=["w[0:3]"]).params
        script.ask("finish")
        assert (rows["w[0:3]"].tolist(), script.output()) == ([[1], [0], [1]], (0, "True\n"))


@pytest.mark.usefixtures("real_processes")
def test_a_joiner_goes_on_as_its_peer():
    script = LOOPS / "train_nnx.py"
    with started(script) as peer, started(script) as joiner:
        assert_a_joiner_goes_on_as_its_peer(peer, joiner)
