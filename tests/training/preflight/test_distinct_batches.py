"""Data functions that repeat data between learners, or in validation."""

import sys

import jax
import jax.numpy as jnp
import numpy as np
import pytest

import workbench as wb
from workbench.config import ConfigError, load
from workbench.training.batches.custom_data import CustomLoader
from workbench.training.preflight.distinct_batches import check_distinct_batches

SHARDS = np.random.default_rng(0).standard_normal((4, 100, 2), np.float32)
CALLS = []


def normal(*seed):
    return np.random.default_rng(seed).standard_normal((8, 2), np.float32)


def distinct(seed, learner, n):
    return normal(seed, learner + 1, n)


def without_learner(seed, learner, n):
    return {"x": normal(seed, n), "key": jax.random.key(n), "level": 1.0}


def one_training_stream(seed, learner, n):
    return normal(seed, learner == -1, n)


def two_shards(seed, learner, n):
    return normal(seed, 2 if learner == -1 else learner % 2, n)


def summed_seed(seed, learner, n):
    return normal(seed + learner + n)


def shard_in_order(seed, learner, n):
    return SHARDS[learner][8 * (n - 1) : 8 * n]


def shard_at_random(seed, learner, n):
    return np.random.default_rng([seed, learner + 1, n]).choice(SHARDS[learner], 16)


def one_shard_for_training(seed, learner, n):
    """Learners may well sample from one pool."""
    return np.random.default_rng([seed, learner + 1, n]).choice(SHARDS[int(learner == -1)], 16)


def padded(seed, learner, n):
    return distinct(seed, learner, n) * (np.arange(8)[:, None] < 2)


def common_grid(seed, learner, n):
    return np.arange(20.0), distinct(seed, learner, n)


def one_batch_only(seed, learner, n):
    return {1: distinct(seed, learner, n)}[n]


def next_batch(seed, learner, n):
    CALLS.append(n)
    return normal(len(CALLS))


def global_generator(seed, learner, n):
    return np.random.rand(8, 2)


def advised_value(data, in_one_process=True, **settings):
    """Return the value of ``data.shared`` that the refusal names; None without a refusal."""
    try:
        check_distinct_batches(load(data=data, **{"learners": 4, "eval_batches": 4, **settings}), in_one_process)
    except ConfigError as refusal:
        return str(refusal).partition(f"{refusal.key}=")[2]
    return None


@pytest.mark.parametrize("in_one_process", [True, False])
@pytest.mark.parametrize(
    ("data", "value"),
    [
        (without_learner, "all"),
        (summed_seed, "all"),
        (one_training_stream, "learners"),
        (two_shards, "learners"),
        (shard_in_order, "validation"),
        (shard_at_random, "validation"),
        *((data, None) for data in (distinct, one_shard_for_training, padded, common_grid, one_batch_only)),
    ],
)
def test_shared_data_are_refused_with_the_one_value_that_allows_them(data, value, in_one_process):
    assert advised_value(data, in_one_process) == value
    if value:
        assert advised_value(data, in_one_process, data_shared=value) is None
        assert (
            advised_value(data, in_one_process, data_shared="validation" if value == "learners" else "learners")
            == "all"
        )


def test_the_streams_of_a_baseline_count_as_learners_and_one_learner_has_only_validation():
    assert advised_value(one_training_stream, method="data_parallel") == "learners"
    assert advised_value(one_training_stream, learners=1) is None
    assert advised_value(without_learner, learners=1) == "validation"


def test_a_position_of_its_own_is_refused_where_each_process_has_its_own():
    assert advised_value(next_batch, in_one_process=True) is None
    assert advised_value(next_batch, in_one_process=False) == "all"


def test_the_check_leaves_the_state_of_a_function_and_the_global_generator_alone():
    config = load(model=line, data=next_batch)
    loader = CustomLoader(config)
    batches = [loader.batch(0, 1)]
    check_distinct_batches(config, in_one_process=True)
    batches.append(loader.batch(0, 2))
    np.testing.assert_array_equal(batches, [normal(1), normal(2)])

    before = np.random.get_state()
    assert advised_value(global_generator) is None
    np.testing.assert_equal(np.random.get_state(), before)


def test_a_loader_in_a_module_of_the_user_is_checked_and_keeps_its_position(tmp_path, monkeypatch):
    (tmp_path / "shared_loader.py").write_text(
        "batches = ([position // 4 % 2, position % 4] for position in range(99))"
    )
    (tmp_path / "data.py").write_text(
        "import shared_loader\ndef draw(seed, learner, n): return next(shared_loader.batches)"
    )
    monkeypatch.syspath_prepend(tmp_path)
    assert advised_value(f"{tmp_path}/data.py:draw", eval_batches=1) == "all"
    assert next(sys.modules.pop("shared_loader").batches) == [0, 0]


def line():
    return lambda key: jnp.ones(2), lambda params, batch: jnp.mean((batch @ params) ** 2)


def test_only_a_new_run_is_refused(tmp_path, monkeypatch):
    settings = {"model": line, "data": summed_seed, "learners": 2, "rounds": 4, "sync_interval": 3, "eval_batches": 2}
    with pytest.raises(ConfigError) as refusal:
        wb.train_virtual(out=tmp_path / "run", **settings)
    assert refusal.value.key == "data.shared"
    assert not (tmp_path / "run").exists()

    with monkeypatch.context() as earlier_release:
        earlier_release.setattr("workbench.training.programs.check_distinct_batches", lambda *_: None)
        run = wb.train_virtual(out=tmp_path / "run", checkpoint_every=2, **settings)
    assert wb.replay(run).bit_exact
    wb.what_if(run, {"quorum": 2})
    assert wb.resume(run.path, checkpoint=1).merges == 4
