"""Stale contributions in a merge: kept bases, discounts, corrections, and the context of parts."""

from typing import Any

import jax
import numpy as np
import optax
import pytest

from workbench.algorithms import buffer_size
from workbench.algorithms.custom_parts import merge_rule, staleness_discount, weight_rule
from workbench.algorithms.fragments import Fragmentation, TensorSpec
from workbench.algorithms.merging import MergeRow, MergeSettings
from workbench.algorithms.packed_states import split_states, unpack
from workbench.algorithms.part_loading import load_parts
from workbench.algorithms.syncer_arithmetic import SyncerArithmetic
from workbench.config import ConfigError, RunConfig
from workbench.protocol.settings import fixed_settings_of, settings_book_of

TENSORS = (TensorSpec("bias", (4,), "float32", "vector"), TensorSpec("kernel", (3, 4), "float32", "matrix"))
FIRST, SECOND = np.random.default_rng(0).normal(size=(2, 16)).astype(np.float32)
PLAIN = MergeSettings("mean", "sgd", 1.0, anchor="base")


def new_syncer() -> SyncerArithmetic:
    syncer = SyncerArithmetic(Fragmentation(TENSORS, (0, 0), 1), [np.zeros(16, np.float32)])
    syncer.keep_bases(0, [0])
    return syncer


def merge(syncer: SyncerArithmetic, v: np.ndarray, learner: int = 0, **settings: Any) -> np.ndarray:
    """Merge one difference to version 0; return the outer step."""
    before = syncer.theta(0).copy()
    version = syncer.version(0) + 1
    syncer.merge(0, version, [MergeRow(learner, -v, 3.0, 0, 7)], PLAIN._replace(**settings))
    syncer.commit(0, version)
    return before - syncer.theta(0)


def test_a_kept_base_outlives_its_slot_until_it_is_released() -> None:
    syncer = new_syncer()
    for _ in range(5):
        assert merge(syncer, FIRST) == pytest.approx(FIRST, abs=1e-5)
    assert syncer.check(0, -FIRST, base_version=0).norm == pytest.approx(np.linalg.norm(FIRST))
    syncer.keep_bases(0, [])
    with pytest.raises(LookupError):
        merge(syncer, FIRST)


def test_fedasync_mixes_the_model_in_by_its_discounted_rate() -> None:
    config = RunConfig().set(method="fedasync")
    syncer = new_syncer()
    for _ in range(3):
        merge(syncer, FIRST)
    before = syncer.theta(0).copy()
    scale = staleness_discount([weight_rule(config.weights)(7, 70, 3)], [weight_rule(config.weights)(7, 70, 0)])
    merge(syncer, SECOND, correct=config.correct, scale=scale, outer_learning_rate=0.6)
    alpha = 0.6 * (1 + 3) ** -0.5
    assert syncer.theta(0) == pytest.approx((1 - alpha) * before + alpha * -SECOND, abs=1e-5)


def halving(steps, tokens, age):
    return tokens * 0.5**age


def by_steps(steps, tokens, age):
    return steps


@pytest.mark.parametrize(("function", "scale"), [(halving, (10 + 30 / 4) / 40), (by_steps, 1.0)])
def test_a_custom_discount_shrinks_the_step_like_the_built_in_one(function: Any, scale: float) -> None:
    weights = [function(1, 10, 0), function(3, 30, 2)]
    rule = weight_rule(RunConfig(weights=function).weights)
    assert staleness_discount(weights, [rule(1, 10, 0), rule(3, 30, 0)]) == scale


def test_heloco_keeps_its_promises_for_each_tensor() -> None:
    nesterov = {"outer": "nesterov", "outer_momentum": 0.0, "correct": RunConfig(correct="heloco").correct}
    zones = set()
    for momentum, v in np.random.default_rng(1).normal(size=(60, 2, 16)).astype(np.float32):
        syncer = new_syncer()
        assert merge(syncer, momentum, **nesterov) == pytest.approx(momentum), "no momentum, no correction"
        corrected = merge(syncer, v, **nesterov)
        for tensor in (slice(0, 4), slice(4, 16)):
            old = v[tensor]
            new = corrected[tensor]
            heading = momentum[tensor] / np.linalg.norm(momentum[tensor])
            cosine = old @ heading / np.linalg.norm(old)
            zones.add(int(np.digitize(cosine, [0.0, 0.2])))
            if cosine < 0:
                assert old @ heading - 1e-6 < new @ heading <= old @ heading / 2
                assert new - (new @ heading) * heading == pytest.approx(old - (old @ heading) * heading, abs=1e-5)
            elif cosine < 0.2:
                assert np.linalg.norm(new) == pytest.approx(np.linalg.norm(old), rel=1e-5)
                assert new @ heading > old @ heading
            else:
                assert new == pytest.approx(old, abs=1e-5)
    assert zones == {0, 1, 2}


@pytest.mark.parametrize(("name", "optimizer"), [("muon", optax.contrib.muon(0.01)), ("nadam", optax.nadam(0.01))])
def test_an_optax_optimiser_steps_as_on_shaped_tensors(name: str, optimizer: Any) -> None:
    grads = {"bias": FIRST[:4], "kernel": FIRST[4:].reshape(3, 4)}
    params = jax.tree.map(np.zeros_like, grads)
    updates, _ = optimizer.update(grads, optimizer.init(params), params)
    step = merge(new_syncer(), FIRST, outer=RunConfig(outer=f"optax(name='{name}')").outer, shaped=True)
    assert -step == pytest.approx(np.append(updates["bias"], updates["kernel"]), rel=1e-5)


def reporting(v, w, state, ctx):
    shapes = {name: tensor.shape for name, tensor in ctx.unflatten(v).items()}
    return v[0], (shapes, [ctx.learners, ctx.ages, ctx.steps, ctx.weights], ctx.momentum, ctx.key)


def counting(v, state, *, ctx):
    count = (state or 0) + 1
    return np.full_like(v, 10 * ctx.learners[ctx.index] + count), count


def test_a_rule_sees_its_context() -> None:
    rule = RunConfig(merge=merge_rule(reporting)).merge
    keys = []
    for seed in (0, 0, 1):
        syncer = new_syncer()
        for v in (FIRST, SECOND):
            merge(syncer, v, learner=5, merge=rule, outer="nesterov", seed=seed)
            shapes, by_learner, momentum, key = unpack(split_states(syncer.outer_state(0).memory)[0])[1]
            keys.append(tuple(key))
    assert shapes == {"bias": (1, 4), "kernel": (1, 3, 4)}
    assert np.ravel(by_learner).tolist() == [5, 1, 7, 3.0]
    assert momentum == pytest.approx(FIRST)
    assert keys[:2] == keys[2:4] and len(set(keys)) == 4
    assert jax.random.split(key).shape == (2, 2)


def test_a_correction_keeps_a_state_for_each_learner_beside_those_of_other_parts() -> None:
    config = RunConfig(correct=counting, merge=reporting, outer="delayed_nesterov(rate=1.0, momentum=0.0, every=1)")
    syncer = new_syncer()
    parts = {key: getattr(config, key) for key in ("correct", "merge", "outer")}
    assert [merge(syncer, FIRST, learner, **parts)[0] for learner in (1, 2, 1, 1)] == [11, 21, 12, 13]


def fresh_only(v, w, state, *, accepts_stale=False):
    return w @ v


@pytest.mark.parametrize(
    ("start", "change", "key"),
    [
        ({"merge": fresh_only, "max_staleness": 0}, {"max_staleness": 2}, "merge"),
        ({"anchor": "base", "max_staleness": 0}, {"merge": fresh_only}, "merge"),
        ({"correct": "heloco"}, {"outer": "sgd"}, "correct"),
        ({"pace": "arrivals"}, {"lead": 2}, "lead"),
    ],
)
def test_conflicts_are_refused_at_launch_and_live(start: dict[str, Any], change: dict[str, Any], key: str) -> None:
    config = RunConfig(**start)
    with pytest.raises(ConfigError) as at_launch:
        config.set(change)
    with pytest.raises(ConfigError) as live:
        settings_book_of(config).apply(change, fixed_settings_of(config))
    assert at_launch.value.key == live.value.key == key


def test_bad_options_of_a_correction_are_refused() -> None:
    with pytest.raises(ConfigError) as error:
        load_parts({"correct": "heloco(beta_max=2.0)"})
    assert error.value.key == "correct"


def test_a_bound_that_does_not_fit_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(buffer_size, "physical_memory", lambda: 48 * 10**9)
    buffer_size.check_buffer_fits(4, learners=8, params=10**9)
    with pytest.raises(ConfigError) as error:
        buffer_size.check_buffer_fits(5, learners=8, params=10**9)
    assert error.value.key == "max_staleness"
