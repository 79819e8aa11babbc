"""The syncer keeps the evaluation params of an averaging outer optimiser beside Theta, and trains as without them."""

import numpy as np
import optax
import pytest
from optax.contrib import schedule_free_eval_params, schedule_free_sgd

from workbench.algorithms.custom_parts import RuleFailed, outer_step
from workbench.algorithms.eval_memory import prepend_eval_params, split_eval_params
from workbench.algorithms.fragment_slots import RuleMemory, allocate_slots, read_eval_params
from workbench.algorithms.fragment_versions import OUTER_VECTORS
from workbench.algorithms.fragments import Fragmentation, TensorSpec
from workbench.algorithms.merging import MergeRow, MergeSettings
from workbench.algorithms.syncer_arithmetic import SyncerArithmetic
from workbench.config import RunConfig
from workbench.config.registry import read_part

TENSORS = (TensorSpec("kernel", (2, 3), "float32", "matrix"), TensorSpec("mean", (2,), "float32", "statistic"))
FRAGMENTATION = Fragmentation(TENSORS, (0, 0), 1)
THETA = np.linspace(1, 2, 8, dtype=np.float32)
DELTAS = np.random.default_rng(0).standard_normal((4, 2, 8)).astype(np.float32)
"""(merge, learner, n)"""


def outer_of(optimizer):
    return RunConfig().set(outer=optimizer).outer


def clipped_schedule_free(*, rate=0.5):
    return optax.chain(optax.clip(100.0), optax.contrib.schedule_free_sgd(rate))


def misshapen(theta, delta, state):
    return theta - delta, {"eval_params": theta[:2]}


def with_unsortable_keys(theta, delta, state):
    return theta - delta, {0: delta, "count": 1}


BY_NAME = "optax(name='schedule_free_sgd', rate=0.5)"


def merge(syncer, deltas, **settings):
    version = syncer.version(0) + 1
    rows = [MergeRow(m, syncer.params_for(0, m) - delta, 1.0, version - 1) for m, delta in enumerate(deltas)]
    info = syncer.merge(
        0, version, rows, MergeSettings(**{"merge": "mean", "outer": BY_NAME, "shaped": True} | settings)
    )
    syncer.commit(0, version)
    return info


def plain_loop(deltas):
    optimizer = schedule_free_sgd(0.5)
    params = THETA
    opt_state = optimizer.init(params)
    for delta in deltas:
        updates, opt_state = optimizer.update(delta, opt_state, params)
        params = optax.apply_updates(params, updates)
    return np.asarray(params), np.asarray(schedule_free_eval_params(opt_state, params))


@pytest.mark.parametrize("outer", [BY_NAME, schedule_free_sgd(0.5), clipped_schedule_free])
def test_they_are_those_of_a_plain_loop_except_for_statistics(outer):
    syncer = SyncerArithmetic(FRAGMENTATION, [THETA])
    for deltas in DELTAS:
        merge(syncer, deltas, outer=outer_of(outer))
    params, eval_params = plain_loop(DELTAS.mean(axis=1))
    np.testing.assert_allclose(syncer.theta(0)[:6], params[:6], atol=1e-5)
    np.testing.assert_allclose(syncer.copy_params_to_evaluate(0)[:6], eval_params[:6], atol=1e-5)
    np.testing.assert_array_equal(syncer.copy_params_to_evaluate(0)[6:], syncer.theta(0)[6:])


def test_under_gossip_they_are_the_mean_of_the_learners():
    syncer = SyncerArithmetic(FRAGMENTATION, [THETA], has_rows=True)
    unmixed = np.eye(2).tolist()
    for deltas in DELTAS:
        merge(syncer, deltas, mixing=[unmixed, unmixed, 0.0, False])
    expected = np.mean([plain_loop(DELTAS[:, learner])[1] for learner in (0, 1)], axis=0)
    np.testing.assert_allclose(syncer.copy_params_to_evaluate(0)[:6], expected[:6], atol=1e-5)
    np.testing.assert_array_equal(syncer.copy_params_to_evaluate(0)[6:], syncer.theta(0)[6:])


@pytest.mark.parametrize("update_codec", ["f32", "int4"])
def test_training_has_the_digests_and_updates_of_an_old_run(update_codec):
    new, old = (SyncerArithmetic(FRAGMENTATION, [THETA], update_codec=update_codec) for _ in range(2))
    for deltas in DELTAS:
        kept = merge(new, deltas)
        before = merge(old, deltas, keeps_eval_params=False)
        assert (kept.digest, kept.outer_digest) == (before.digest, before.outer_digest)
        assert new.difference(0).tobytes() == old.difference(0).tobytes()
    assert kept.measures.keys() - before.measures.keys() == {"eval_digest"}
    assert old.eval_params(0) is None


def test_another_optimiser_drops_them_and_a_checkpoint_restores_them():
    syncer = SyncerArithmetic(FRAGMENTATION, [THETA])
    for deltas in DELTAS[:2]:
        merge(syncer, deltas)
    theta = syncer.theta(0).copy()
    outer = syncer.outer_state(0)
    judged = syncer.copy_params_to_evaluate(0)
    for deltas in DELTAS[2:]:
        assert not merge(syncer, deltas, outer="nesterov").measures
        assert syncer.eval_params(0) is None and not syncer.outer_state(0).memory
    syncer.install(0, 2, theta, outer)
    np.testing.assert_array_equal(syncer.eval_params(0), judged)


def test_a_reader_gets_nothing_in_place_of_lost_ones(tmp_path):
    slots = allocate_slots(8, 2, OUTER_VECTORS)
    memory = RuleMemory(tmp_path)
    syncer = SyncerArithmetic(FRAGMENTATION, [THETA], [slots], memory=memory)
    merge(syncer, DELTAS[0])
    np.testing.assert_array_equal(read_eval_params(slots, memory, 0, 0), THETA)
    (tmp_path / "0-1").unlink()
    assert read_eval_params(slots, memory, 0, 1) is None


def test_misshapen_ones_fail_the_merge_and_other_states_are_left_alone():
    with pytest.raises(RuleFailed, match="eval_params"):
        outer_step(read_part(outer_of(misshapen)), THETA, THETA, b"")
    assert outer_step(read_part(outer_of(with_unsortable_keys)), THETA, THETA, b"").eval_params is None


def test_format_1_keeps_its_bytes():
    sample = bytes.fromhex("c300000000000000 0200000000000000 0000803f 000000c0") + b"state"
    eval_params, rest = split_eval_params(sample)
    assert (eval_params.tolist(), bytes(rest)) == ([1.0, -2.0], b"state")
    assert prepend_eval_params(eval_params, rest) == sample
