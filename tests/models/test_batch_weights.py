"""The count by which a loss divides, as people write it."""

import jax
import jax.numpy as jnp
import numpy as np
import optax
import pytest
from flax import traverse_util

import workbench as wb
from tests.training import author_models as kinds
from tests.training.test_custom_models import config_of, learner_of
from tests.training.test_plain_loop import pure
from workbench.algorithms.logged.entries import read_value
from workbench.models.batch_weights import read_count
from workbench.training.optim.optimizer_warnings import optimizer_warnings

X = np.ones((2, 5), np.float32)
KEEP = np.arange(5) < np.array([[2], [4]])


def in_loop(errors, keep):
    def add(totals, row):
        return (totals[0] + (row[0] * row[1]).sum(), totals[1] + row[1].sum()), None

    (total, count), _ = jax.lax.scan(add, (0.0, 0), (errors, keep))
    return total / count


@pytest.mark.parametrize(
    ("reduce", "mask_name", "weight"),
    [
        (lambda errors, keep: errors.mean(), "loss_mask", 10),
        (lambda errors, keep: (errors * keep).mean(), "loss_mask", 10),
        (lambda errors, keep: jnp.average(errors, axis=1, weights=keep).mean(), "attention_mask", 2),
        (lambda errors, keep: (errors * keep)[:, 1:].sum() / keep[:, 1:].sum(), "attention_mask", 4),
        (lambda errors, keep: errors.mean(where=keep), "keep", 6),
        (lambda errors, keep: (errors * (keep / (keep.sum() + 1e-8))).sum(), "keep", 6),
        (lambda errors, keep: (errors * keep).sum() * (1 / keep.sum().clip(1)), "keep", 6),
        (lambda errors, keep: jnp.where(keep.any(), errors.mean(where=keep), 0.0), "keep", 6),
        (lambda errors, keep: errors.mean(where=keep) + 0.1 * jnp.exp(errors).mean(where=keep), "keep", 6),
        (lambda errors, keep: errors.mean(where=keep) + 0.1 * errors.mean(), "loss_mask", 6),
        (lambda errors, keep: errors.mean(where=keep) + 0.1 * errors.mean(), "keep", 6),
        (lambda errors, keep: errors.mean(where=keep) + errors.mean(where=~keep), "keep", 1),
        (
            lambda errors, keep: jnp.stack([errors.mean(where=keep), (-errors).mean(where=keep)]).mean(),
            "keep",
            6,
        ),
        (lambda errors, keep: jnp.dot(errors.ravel(), keep.ravel() / keep.sum()), "keep", 6),
        (lambda errors, keep: (errors * keep).sum() * jnp.reciprocal(keep.sum()), "keep", 6),
        (in_loop, "loss_mask", 6),
        (in_loop, "keep", 1),
    ],
)
def test_the_weight_of_a_batch_is_the_count_that_divides_its_loss(reduce, mask_name, weight):
    def loss(params, batch, key):
        return reduce(jnp.square(params * batch["x"]), batch[mask_name]) + params**2, {}

    batch = {"x": X, mask_name: KEEP}
    count = read_count(loss, np.float32(1), batch, None)
    assert jax.jit(count.weight_of)(batch, None) == weight


def test_a_count_may_come_from_a_shard_map():
    mesh = jax.sharding.Mesh(np.array(jax.devices()[:1]), ("data",))
    count_tokens = jax.shard_map(
        lambda keep: jax.lax.psum(keep.sum(), "data"), mesh=mesh, in_specs=jax.P("data"), out_specs=jax.P()
    )

    def loss(params, batch, key):
        return (jnp.square(params * batch["x"]) * batch["keep"]).sum() / count_tokens(batch["keep"]), {}

    batch = {"x": X, "keep": KEEP}
    count = read_count(loss, np.float32(1), batch, None)
    assert jax.jit(count.weight_of)(batch, None) == 6
    assert 6 in jax.jit(count.numbers_of)(batch, None).values


def sometimes_empty(seed, learner, n):
    batch = kinds.masked(seed, learner, n)
    return batch | {"loss_mask": batch["loss_mask"] * np.float32(n % 2)}


def test_a_batch_without_tokens_counts_for_nothing():
    learner, program = learner_of(
        config_of(pure, data=sometimes_empty, fragments=1, **{"inner.gradient_accumulation_steps": 2})
    )
    params = traverse_util.unflatten_dict(learner.trainer.params, sep=".")
    validation_loss, _ = kinds.layers_loss(params, kinds.masked(0, -1, 1))
    training_loss, _ = kinds.layers_loss(params, kinds.masked(0, 0, 1))
    assert program.scores(learner.params.read_fragments()).loss == pytest.approx(float(validation_loss), rel=1e-6)
    assert learner.step(1, 0).loss == pytest.approx(float(training_loss), rel=1e-6)


def with_metrics():
    def loss(params, batch):
        value, _ = kinds.layers_loss(params, batch)
        return value, {"mean": 2 * value, "count": batch["loss_mask"].sum()}

    return kinds.init_layers, loss


def test_a_metric_that_is_a_mean_over_tokens_is_weighted_and_a_sum_is_not():
    learner, program = learner_of(
        config_of(with_metrics, data=kinds.masked, fragments=1, **{"inner.gradient_accumulation_steps": 2})
    )
    scores = program.scores(learner.params.read_fragments())
    step = learner.step(1, 0)
    for loss, entries, stream in [(scores.loss, scores.logged, -1), (step.loss, step.measures["logged"], 0)]:
        count, mean = map(read_value, entries)
        assert mean == pytest.approx(2 * loss, rel=1e-6)
        assert count == np.mean([kinds.mask_of(stream, n).sum() for n in (1, 2)])


def test_both_data_parallel_methods_equal_one_large_batch(tmp_path):
    def joined(seed, learner, n):
        return jax.tree.map(lambda *rows: np.concatenate(rows), kinds.masked(0, 0, n), kinds.masked(0, 1, n))

    settings = {"model": pure, "inner": {"optimizer": optax.sgd(0.1)}, "rounds": 4, "eval_every": 0}
    runs = [
        ("data_parallel", 1, joined),
        ("data_parallel", 2, kinds.masked),
        ("elastic_data_parallel", 2, kinds.masked),
    ]
    settings["data.shared"] = "validation"
    weights = []
    for method, learners, data in runs:
        run = wb.train_virtual(
            out=tmp_path / f"{method}{learners}", method=method, learners=learners, data=data, **settings
        )
        weights.append(wb.load_weights(run).params["top.kernel"])
    np.testing.assert_allclose(weights[1:], [weights[0]] * 2, atol=1e-6)


@pytest.mark.parametrize(("data", "warnings"), [(kinds.ignored_labels, 1), (kinds.declared, 0), (kinds.masked, 0)])
def test_gradients_that_are_weighted_by_another_count_warn_until_it_is_returned(data, warnings):
    _, program = learner_of(wb.RunConfig().set(method="elastic_data_parallel", model=pure, data=data))
    assert len(optimizer_warnings(program)) == warnings
