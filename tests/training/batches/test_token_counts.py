"""Lengths that rest on counted tokens: epochs, sweeps, baselines, random faults, and the smallest budget."""

import re

import jax.numpy as jnp
import numpy as np
import pytest

import workbench as wb
from tests.virtual.worlds import SECOND, of_kind, world_of
from workbench.config import ConfigError, load
from workbench.config.length.conversions import step_tokens
from workbench.config.length.smallest_budget import check_token_budget
from workbench.faults.plan import decode_plan, encode_plan, number_faults
from workbench.protocol.records import Kind
from workbench.run_plan import plan_run
from workbench.sweeps.planning import plan_sweep
from workbench.sweeps.training import faults_of
from workbench.training.batches.example_batches import ExampleBatches
from workbench.training.batches.token_counts import counting_tokens, estimate_seconds, resolve_epochs

SMALL = {
    "learners": 2,
    "fragments": 1,
    "sync_interval": 4,
    "inner.batch_size": 4,
    "inner.warmup_steps": 2,
    "eval_batches": 1,
}
X = np.random.default_rng(0).standard_normal((100, 4), np.float32)
MASK = np.arange(4) <= np.random.default_rng(1).integers(0, 4, (100, 1))
PADDED = {"x": X, "loss_mask": MASK}


def line():
    def init(key):
        return {"kernel": jnp.ones(4)}

    def loss(params, batch):
        return jnp.mean((batch["x"] @ params["kernel"]) ** 2)

    return init, loss


def wide_line():
    def init(key):
        return {"kernel": jnp.ones((4, 25_000))}

    def loss(params, batch):
        return jnp.mean((batch["x"] @ params["kernel"]) ** 2)

    return init, loss


def counting_line():
    def init(key):
        return {"kernel": jnp.ones(4)}

    def loss(params, batch):
        return jnp.mean((batch["x"] @ params["kernel"]) ** 2), {"tokens": jnp.sum(batch["x"] > 0)}

    return init, loss


def half_of_each_sequence():
    def init(key):
        return {"bias": jnp.ones(4)}

    def loss(params, batch):
        return jnp.mean(params["bias"] ** 2) * jnp.mean(batch), {"tokens": batch[:, 1:].size // 2}

    return init, loss


def unequal_batches(seed, learner, n):
    return {"x": np.full((3 + 2 * max(learner, 0), 4), learner, np.float32)}


class Rows:
    def __len__(self):
        return 100

    def __getitem__(self, index):
        return {"x": np.full(4, index, np.float32), "loss_mask": np.arange(4) <= index % 4}


@pytest.fixture(autouse=True)
def _backend():
    """With a backend the tokens are counted in this process."""
    jnp.zeros(1)


def custom(model=line, data=PADDED, **settings):
    return load(model=model, data=data, **SMALL | settings)


def count_step(config):
    with counting_tokens() as counter:
        return counter.count_step(config)


def training_rows(config):
    batches = ExampleBatches(config, np.arange(100)).iterate_training_set(100)
    return np.concatenate([rows for rows, _ in batches])


@pytest.mark.parametrize(
    ("model", "data", "tokens_by_example"),
    [
        (line, {"x": X}, np.ones(100)),
        (line, [{"x": row} for row in X], np.ones(100)),
        (line, PADDED, MASK.sum(axis=1)),
        (line, Rows(), np.arange(100) % 4 + 1),
        (counting_line, PADDED, (X > 0).sum(axis=1)),
    ],
    ids=["arrays", "list", "padded", "data set", "counted by the loss"],
)
def test_an_epoch_has_the_tokens_of_all_training_examples(model, data, tokens_by_example):
    config = custom(model, data)
    rows = training_rows(config)
    assert len(set(rows)) == len(rows) == 100 - 100 // config.data.holdout_every
    resolved = resolve_epochs(config.ending_at(epochs=3))
    assert (resolved.until.tokens, resolved.inner.decay_steps) == (3 * tokens_by_example[rows].sum(), 0)


@pytest.mark.parametrize(("tokens", "warnings"), [(50, 1), (5000, 0), (0, 0)])
def test_epochs_that_tokens_cut_short_are_named(tokens, warnings, caplog):
    resolve_epochs(custom(data={"x": X}).ending_at(epochs=3, tokens=tokens))
    assert caplog.text.count("until.epochs") == warnings


def test_a_data_function_has_no_epochs():
    with pytest.raises(ConfigError) as refusal:
        resolve_epochs(custom(data=unequal_batches).ending_at(epochs=1))
    assert refusal.value.key == "until.epochs"


@pytest.mark.parametrize(
    "settings",
    [
        {"model": line, "data": unequal_batches, "inner.gradient_accumulation_steps": 2},
        {"model": half_of_each_sequence},
    ],
    ids=["function", "corpus counted by the loss"],
)
def test_the_count_is_that_of_recorded_steps(settings, tmp_path):
    config = load(**SMALL | settings, rounds=2)
    steps = wb.train_virtual(config, out=tmp_path / "run").tape["steps"].to_dataset()
    assert count_step(config) == steps.tokens.groupby(steps.learner).mean().sum()


def test_total_steps_of_a_sweep_are_counted_in_its_data():
    arms = {"two": {}, "joint": {"method": "data_parallel"}, "long": {"data": np.ones((100, 257), np.int32)}}
    settings = SMALL | {"data": np.ones((100, 17), np.int32), "eval_every": 16}
    cells = plan_sweep(arms=arms, seeds=1, total_steps=200, **settings).cells
    assert [cell.config.until.tokens for cell in cells] == [200 * 8 * 16, 200 * 8 * 16, 200 * 8 * 256]
    assert [cell.eval_every for cell in cells] == [16, 64, 1]


@pytest.mark.parametrize(
    "settings",
    [
        {"until.epochs": 8, "virtual.slow": (1, 3)},
        {"data": {"x": X}, "until.tokens": 800, "method": "fedbuff"},
    ],
    ids=["padded epochs with a straggler", "asynchronous"],
)
def test_a_baseline_has_the_tokens_and_the_schedule_of_its_run(settings, tmp_path):
    config = custom(**settings)
    run = wb.train_virtual(config, out=tmp_path / "run").tape
    baseline = wb.train_virtual(wb.baseline(run), out=tmp_path / "baseline").tape
    tokens = [tape.wb.summary()["tokens_processed"] for tape in (run, baseline)]
    assert abs(tokens[0] - tokens[1]) <= baseline["steps"]["tokens"].max()

    global_batches = wb.compare(run, baseline).held["joint_batch"]["values"]
    assert global_batches == pytest.approx([float(baseline["steps"]["tokens"].mean())] * 2, abs=1)

    rates = baseline["steps"]["learning_rate"].values / config.inner.learning_rate
    floor = config.inner.min_lr_ratio
    assert rates[-1] == pytest.approx(floor, abs=0.01) and rates[int(0.85 * len(rates))] > floor + 0.01
    if config.until.epochs:
        assert run.wb.summary()["epochs"] == pytest.approx(8, abs=0.2)


def test_random_faults_span_the_counted_steps_and_are_stored_as_drawn():
    config = custom(data={"x": X}).ending_at(tokens=8 * 500)
    assert estimate_seconds(config) == pytest.approx(500 * config.virtual.step_s)
    plan = faults_of(config, "mtbi=5s,kinds=stall")
    assert 35 * SECOND < plan.faults[-1].at_ns < 50 * SECOND
    assert decode_plan(encode_plan(plan, config, "virtual"), config, "virtual").faults == number_faults(plan).faults


def advice_of(refused_call, *arguments, **settings):
    """Return the setting that a refusal advises."""
    with pytest.raises(ConfigError) as refusal:
        refused_call(*arguments, **settings)
    key = refusal.value.key
    number = re.search(rf"{key}=([\d.]+)", str(refusal.value))[1]
    return {key: int(number) if key == "until.tokens" else float(number)}


def count_merges(config):
    world = world_of(config)
    world.run(until_ns=100 * SECOND)
    return len(of_kind(world, Kind.MERGED))


@pytest.mark.parametrize("method", ["decoupled", "fedasync", "fedbuff"])
def test_the_advised_tokens_are_the_fewest_that_give_a_merge(method):
    config = load(method=method, learners=4)
    advice = advice_of(plan_run, config.ending_at(tokens=1), "real")
    assert count_merges(plan_run(config.set(advice), "real").config) >= 1
    assert count_merges(config.ending_at(tokens=advice["until.tokens"] - 1)) == 0


@pytest.mark.parametrize("settings", [{"method": "diloco"}, {"method": "elastic_data_parallel"}, {"lead": 2}])
def test_learners_in_lock_step_merge_after_one_step(settings):
    config = load(learners=4, **settings).ending_at(tokens=1)
    advice = advice_of(check_token_budget, config, step_tokens(config))
    assert advice == {"until.tokens": step_tokens(config)}
    assert count_merges(plan_run(config.set(advice), "real").config) >= 1


@pytest.mark.parametrize("links", [{}, {"virtual.bandwidth": 1e6, "virtual.far_s": (0.5, 0.5)}])
@pytest.mark.parametrize("budget", [{"tokens": 1}, {"seconds": 0.01}])
def test_a_run_on_padded_data_merges_with_the_advised_budget(budget, links, tmp_path):
    config = custom(wide_line, **links).ending_at(**budget)
    advice = advice_of(wb.train_virtual, config, out=tmp_path / "run")
    assert not (tmp_path / "run").exists()
    assert wb.train_virtual(config.set(advice), out=tmp_path / "run").tape.wb.summary()["merges"] >= 1


def test_the_tokens_that_are_advised_in_place_of_epochs_give_a_merge(tmp_path):
    config = custom(data={"x": X})
    advice = advice_of(wb.train_virtual, config.ending_at(epochs=0.01), out=tmp_path / "run")
    assert wb.train_virtual(config.set(advice), out=tmp_path / "run").merges >= 1


def test_stored_code_is_not_executed_without_trust():
    config = custom().set({"data.custom": "examples_in_memory@0123456789abcdef"})
    with pytest.raises(ConfigError, match="trust"):
        count_step(config)
