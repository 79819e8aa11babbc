"""The tree that an inner optimiser gets, its context, and its schedules."""

from typing import NamedTuple

import jax
import jax.numpy as jnp
import numpy as np
import optax
import pytest
from flax import nnx

import workbench as wb
from tests.training import author_models as kinds
from tests.training.author_models import dense, keys_of
from tests.training.test_custom_models import config_of, learner_of
from tests.training.test_plain_loop import partitioned, pure, pure_collections, router
from workbench.algorithms.corruption import Corruption
from workbench.config import ConfigError
from workbench.training.optim.optimizer_context import OptimizerInputs, position_of
from workbench.training.optim.optimizer_traits import DEFAULT_TRAITS
from workbench.training.optim.optimizers import optimizer_of, traits_of
from workbench.training.tensors.initial_weights import fragmentation_of


def config_with(optimizer, model=pure, **settings):
    return config_of(
        model, data=dense, **{"fragments": 1, "inner.optimizer": optimizer, "inner.max_grad_norm": 0, **settings}
    )


def traits(config):
    return traits_of(config.model, config.inner, fragmentation_of(config).tensors)


def moved_names(config):
    """Return the params that an update changes."""
    params = {
        spec.name: np.ones(spec.shape, np.float32)
        for spec in fragmentation_of(config).tensors
        if spec.kind != "statistic"
    }
    optimizer = optimizer_of(config.inner, None, traits(config))
    inputs = OptimizerInputs(np.float32(0.1))
    stepped, _ = jax.jit(lambda: optimizer.apply(params, optimizer.init(params), params, inputs))()
    return {name for name in params if (stepped[name] != 1).any()}


def only(selects):
    """Return an optimiser that trains the params whose path a function selects."""

    def labels(params):
        return jax.tree.map_with_path(lambda path, _: bool(selects(path)), params)

    return lambda learning_rate: optax.multi_transform(
        {True: optax.sgd(learning_rate), False: optax.set_to_zero()}, labels
    )


def by_dotted_name(learning_rate):
    """On the model's tree this runs too, as a prefix that selects nothing."""
    groups = {True: optax.sgd(learning_rate), False: optax.set_to_zero()}
    return optax.multi_transform(groups, lambda params: {name: name.endswith(".bias") for name in params})


def labels_of(labels):
    return optax.multi_transform({"free": optax.sgd(0.1), "fixed": optax.set_to_zero()}, labels)


TOP = {"top.kernel", "top.bias"}
AMBIGUOUS = only(lambda path: "top" in keys_of(path) or "trunk.bias" in keys_of(path))


@pytest.mark.parametrize(
    ("model", "optimizer", "moved", "chosen_tree"),
    [
        (pure, only(lambda path: "top" in keys_of(path)), {"top.kernel"}, "model"),
        (pure, by_dotted_name, {"trunk.bias"}, "flat"),
        (pure, only(lambda path: "top" in jax.tree_util.keystr(path)), {"top.kernel"}, ""),
        (pure, only(lambda path: path[-1].key == "bias" or "top" in str(path)), {"top.kernel", "trunk.bias"}, "model"),
        (pure, labels_of({"top": "free", "trunk": "fixed"}), {"top.kernel"}, ""),
        (pure, labels_of({"top.kernel": "fixed", "trunk.kernel": "free", "trunk.bias": "fixed"}), {"trunk.kernel"}, ""),
        (partitioned, only(lambda path: hasattr(path[-1], "name")), {"trunk.kernel"}, "model"),
        (partitioned, labels_of({"params": {"top": "free", "trunk": "fixed", "norm": "fixed"}}), TOP, ""),
        (pure_collections, only(lambda path: path[0].key == "top"), {f"params.{name}" for name in TOP}, "model"),
        (
            router,
            only(lambda path: path[-2].key == "kernel" if len(path) > 1 else False),
            {"trunk.kernel", "top.layer_instance.kernel"},
            "model",
        ),
        (router, labels_of(nnx.State({"bias": "free", "top": "fixed", "trunk": "fixed"})), {"bias"}, ""),
    ],
)
def test_an_optimizer_gets_the_tree_that_it_was_written_for(model, optimizer, moved, chosen_tree):
    config = config_with(optimizer, model)
    assert (moved_names(config), traits(config).chosen_tree) == (moved, chosen_tree)


def test_an_optimizer_that_finds_names_in_both_forms_must_be_told_which():
    with pytest.raises(ConfigError) as refusal:
        traits(config_with(AMBIGUOUS))
    assert refusal.value.key == "inner.optimizer_tree"
    assert moved_names(config_with(AMBIGUOUS, **{"inner.optimizer_tree": "model"})) == {"top.kernel"}
    assert moved_names(config_with(AMBIGUOUS, **{"inner.optimizer_tree": "flat"})) == {"trunk.bias"}


def test_an_optimizer_that_finds_more_in_a_variant_of_the_tree_is_refused():
    def selecting(depth):
        return only(lambda path: path[depth].key == "top" or "bias" in keys_of(path[-1:]))

    with pytest.raises(ConfigError) as refusal:
        traits(config_with(selecting(depth=1), partitioned))
    assert refusal.value.key == "inner.optimizer_tree"
    mended = config_with(selecting(depth=0), partitioned, **{"inner.optimizer_tree": "model"})
    assert moved_names(mended) == {*TOP, "trunk.bias", "norm.bias"}


def test_a_stored_run_keeps_the_flat_dict():
    assert traits(config_with(kinds.frozen_trunk, **{"model.numerics": 3})) == DEFAULT_TRAITS


def test_frozen_tensors_are_not_in_the_tree():
    config = config_with(kinds.rates_by_module, **{"model.frozen": "top.*"})
    assert moved_names(config) == {"trunk.kernel", "trunk.bias"}


class Counted(NamedTuple):
    count: jax.Array


def counting(factor_of):
    def update(updates, state, params=None):
        return optax.tree.scale(factor_of(state.count + 1), updates), Counted(state.count + 1)

    return optax.chain(
        optax.GradientTransformation(lambda params: Counted(jnp.zeros((), jnp.int32)), update), optax.sgd(1.0)
    )


def ignoring(learning_rate):
    return optax.MultiSteps(optax.sgd(0.1), 1)


def without_argument():
    return optax.MultiSteps(optax.sgd(0.1), 1)


@pytest.mark.parametrize(
    ("optimizer", "unfollowed"),
    [
        (counting(lambda count: 1 / (1 - 0.9**count)), ()),
        (optax.adafactor(kinds.SCHEDULE), ()),
        (optax.contrib.prodigy(1.0), ()),
        (optax.contrib.prodigy(kinds.SCHEDULE), ("ProdigyState.count",)),
        (optax.contrib.ademamix(kinds.SCHEDULE), ()),
        (optax.contrib.ademamix(0.1, b3=kinds.SCHEDULE), ("ScaleByAdemamixState.count_m2",)),
        (optax.contrib.ademamix(0.1, alpha=kinds.SCHEDULE), ("ScaleByAdemamixState.count_m2",)),
        (optax.inject_hyperparams(optax.contrib.ademamix)(0.1, b3=kinds.SCHEDULE, alpha=kinds.SCHEDULE), ()),
        (optax.contrib.simplified_ademamix(kinds.SCHEDULE), ()),
        (optax.contrib.simplified_ademamix(0.1, alpha=kinds.SCHEDULE), ("ScaleBySimplifiedAdEMAMixState.t",)),
        (optax.apply_if_finite(optax.MultiSteps(optax.adam(kinds.SCHEDULE), 2), 3), ()),
        (optax.MultiSteps(optax.sgd(0.1), lambda step: 1 + step // 8), ("MultiStepsState.gradient_step",)),
    ],
)
def test_a_count_is_named_only_if_a_schedule_reads_it(optimizer, unfollowed):
    assert traits(config_with(optimizer)).unfollowed_counts == unfollowed


@pytest.mark.parametrize(("optimizer", "is_recorded"), [(without_argument, False), (kinds.adam, True)])
def test_only_a_learning_rate_that_is_used_is_recorded(optimizer, is_recorded):
    learner, _ = learner_of(config_with(optimizer))
    assert ("learning_rate" in learner.step(1, 0).measures) == is_recorded


def rising(count):
    return 1.0 + count


@pytest.mark.parametrize(
    ("optimizer", "expected"),
    [
        (optax.sgd(rising), [101, 103, 105, 107]),
        (optax.inject_hyperparams(optax.sgd)(rising), [101, 103, 105, 107]),
        (optax.MultiSteps(optax.sgd(rising), 2), [0, 51, 0, 53]),
    ],
)
def test_a_schedule_follows_the_global_step_of_a_restarted_slow_learner(optimizer, expected):
    config = config_with(optimizer)
    inner = optimizer_of(config.inner, None, traits(config))
    ones = {spec.name: np.ones(spec.shape, np.float32) for spec in fragmentation_of(config).tensors}
    opt_state = jax.jit(inner.init)(ones)
    apply = jax.jit(inner.apply)
    step_sizes = []
    for n, g in enumerate([100, 102, 104, 106], start=1):
        stepped, opt_state = apply(ones, opt_state, ones, OptimizerInputs(np.float32(1), position_of(0, 0, n, g)))
        step_sizes.append(1 - float(stepped["trunk.bias"][0]))
    assert step_sizes == pytest.approx(expected, rel=1e-4)


def logged_schedule(count):
    wb.log(count=count)
    return 0.01


def reporting(ctx):
    wb.log(learner_of_ctx=ctx.learner, step_of_ctx=ctx.step, draw=jax.random.uniform(ctx.key))
    return optax.adam(logged_schedule)


def test_schedule_and_context_follow_a_run_with_a_kill_and_a_slow_learner(tmp_path):
    config = config_with(reporting, rounds=12, eval_every=0, **{"virtual.slow": "1,2"})
    run = wb.train_virtual(
        config, tmp_path / "run", faults=[{"kind": "kill", "learner": 0, "at_merge": 5, "down_s": 0.1}]
    )
    logged = run.tape.wb.logged(per="step")
    steps = run.tape["steps"].dataset
    np.testing.assert_array_equal(logged["learner_of_ctx"], logged["learner"])
    np.testing.assert_array_equal(logged["count"], logged["step_of_ctx"])
    np.testing.assert_array_equal(logged["count"].values, steps["g"].values)
    assert (steps["g"] > steps["step"]).any()
    assert len(set(logged["draw"].values)) == len(set(zip(steps["learner"].values, steps["step"].values, strict=True)))
    assert wb.replay(tmp_path / "run", trust=True).bit_exact


def branching(learning_rate, ctx):
    return optax.sgd(learning_rate if ctx.learner == 0 else 0.0)


def choosing(learning_rate, ctx):
    return optax.sgd(jnp.where(ctx.learner == 0, learning_rate, 0.0))


def test_a_python_branch_on_the_context_is_refused_with_its_line():
    with pytest.raises(ConfigError, match=f"branching, line {branching.__code__.co_firstlineno + 1}"):
        learner_of(config_with(branching))
    learner, _ = learner_of(config_with(choosing), learner=1)
    before = learner.params.digest()
    learner.step(1, 0)
    assert learner.params.digest() == before


def test_the_loss_is_refused_to_the_syncer_and_reaches_data_parallel():
    with pytest.raises(ConfigError) as refusal:
        learner_of(
            wb.RunConfig().set(
                method="elastic_data_parallel", model=pure, data=dense, inner={"optimizer": kinds.on_plateau}
            )
        )
    assert refusal.value.key == "inner.payload"
    learner, _ = learner_of(
        wb.RunConfig().set(method="data_parallel", model=pure, data=dense, inner={"optimizer": kinds.on_plateau})
    )
    assert np.isfinite(learner.step(1, 0).loss)


def layered():
    def init(key):
        return {"layers": [{"kernel": jnp.eye(4)}, {"kernel": jnp.eye(4)}]}

    def loss(params, batch):
        first, second = params["layers"]
        return kinds.mean_error(batch["x"] @ first["kernel"] @ second["kernel"], batch)

    return init, loss


def test_fold_params_are_refused_to_stages_and_reach_a_delayed_model():
    with pytest.raises(ConfigError) as refusal:
        learner_of(config_with(kinds.proximal, layered, **{"inner.gradient_delay": 1, "inner.delay_per": "stage"}))
    assert refusal.value.key == "inner.delay_per"
    learner, _ = learner_of(config_with(kinds.proximal, layered, **{"inner.gradient_delay": 1}))
    assert np.isfinite([learner.step(n, n).loss for n in (1, 2, 3)]).all()


def test_a_fault_finds_the_opt_state_of_a_fragment_in_the_models_tree():
    learner, program = learner_of(config_with(kinds.frozen_trunk))
    learner.trainer.poison_opt_state(program.fragmentation.layout(0), Corruption("nan"))
    assert not all(np.isfinite(leaf).all() for leaf in learner.state.read_opt_state())
