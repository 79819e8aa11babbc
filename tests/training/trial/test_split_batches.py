"""The weight of a batch, checked by numbers."""

import jax
import jax.numpy as jnp
import numpy as np
import optax
import pytest

from tests.training.test_custom_models import config_of, learner_of
from tests.training.trial.trials import trial_note
from workbench.config import ConfigError

ACCUMULATING = {"inner.gradient_accumulation_steps": 2}
VALIDATING = {"eval_every": 5}


def padded(seed, learner, n, *, rows=4, is_even=False):
    """Every other batch is mostly padding, which only its labels show. In even ones, half of the rows are."""
    lengths = np.full((rows, 1), 8 if n % 2 else 1)
    if is_even:
        lengths = np.roll([[8], [8], [1], [1]], 2 * n, axis=0)
    x = np.random.default_rng([learner + 1, n]).random((rows, 8), np.float32)
    return {"x": x + np.float32(n % 3), "labels": (np.arange(8) < lengths).astype(np.int32)}


def init(key):
    return {"w": jnp.zeros(8)}


def errors_of(params, batch):
    return jnp.square(batch["x"] * params["w"] - batch["x"]) * (batch["labels"] != 0)


def masked_mean(*, form="plain", declares=False):
    def loss(params, batch, key, train):
        count = (batch["labels"] != 0).sum()
        metrics = {"tokens": count} if declares else {}
        errors = errors_of(params, batch)
        if form == "chunked":
            return jax.lax.scan(lambda total, row: (total + row.sum() / count, None), 0.0, errors)[0], metrics
        if form == "capped":
            return jnp.minimum(errors.sum() / count, 100.0), metrics
        if form == "two counts":
            return errors.sum() / count + errors[:, 0].mean(), metrics
        if form == "dropout":
            errors *= jax.random.bernoulli(key, 0.5, errors.shape) if train else 0.5
        if form == "bfloat16":
            return (errors.sum() / count).astype(jnp.bfloat16), metrics
        return errors.sum() / count, metrics

    return init, loss


def note_of(form, declares=False, **settings):
    options = {"model.custom.form": form, "model.custom.declares": declares}
    return trial_note(masked_mean, **{"data": padded, **options, **settings})


@pytest.mark.parametrize("form", ["plain", "dropout", "bfloat16"])
def test_right_weights_pass(form):
    assert note_of(form, **ACCUMULATING, **VALIDATING) is None


@pytest.mark.parametrize(("form", "rows"), [("chunked", 4), ("capped", 4), ("capped", 1)])
def test_a_wrong_weight_of_micro_batches_is_refused_with_the_true_counts(form, rows):
    with pytest.raises(ConfigError, match=f"1 : 1.* {8 * rows} : {rows};") as refusal:
        note_of(form, **ACCUMULATING, **{"data.custom.rows": rows})
    assert refusal.value.key == "model"


def validation_of(form, **settings):
    """Return the trial's note, the first validation loss, and the loss of all validation batches as one."""
    learner, program = learner_of(
        config_of(masked_mean, data=padded, fragments=1, **{"model.custom.form": form}, **settings)
    )
    whole = jax.tree.map(lambda *rows: np.concatenate(rows), *program.heldout)
    expected = np.mean(np.square(whole["x"]), where=whole["labels"] != 0)
    return program.trial_note, program.scores(learner.params.read_fragments()).loss, pytest.approx(expected, rel=1e-5)


@pytest.mark.parametrize("form", ["chunked", "capped"])
def test_validation_batches_get_the_count_that_gives_the_loss_of_the_whole(form):
    note, loss, expected = validation_of(form, eval_batches=5)
    assert (note, loss) == (None, expected)


@pytest.mark.parametrize(
    ("settings", "counts"), [({"model.numerics": 4}, "32 : 4"), ({"data.custom.rows": 1}, "8 : 1")]
)
def test_a_wrong_weight_of_validation_batches_that_stays_is_a_note(settings, counts):
    note, loss, expected = validation_of("chunked", **settings)
    assert counts in note
    assert loss != expected


def test_the_returned_count_gives_the_loss_of_the_whole():
    options = {"model.custom.form": "chunked", "model.custom.declares": True}
    learner, program = learner_of(config_of(masked_mean, data=padded, fragments=1, **options, **ACCUMULATING))
    assert program.trial_note is None
    for loss, stream in [(program.scores(learner.params.read_fragments()).loss, -1), (learner.step(1, 0).loss, 0)]:
        whole = jax.tree.map(lambda *rows: np.concatenate(rows), padded(0, stream, 1), padded(0, stream, 2))
        assert loss == pytest.approx(np.mean(np.square(whole["x"]), where=whole["labels"] != 0), rel=1e-5)


def test_a_wrong_weight_without_effect_passes():
    assert note_of("chunked") is None
    assert note_of("chunked", **ACCUMULATING, **VALIDATING, **{"data.custom.is_even": True}) is None


def contrastive():
    def loss(params, batch):
        similarities = (batch["x"] * (1 + params["w"])) @ batch["x"].T
        return optax.softmax_cross_entropy_with_integer_labels(similarities, jnp.arange(len(similarities))).mean()

    return init, loss


def test_a_loss_that_cannot_be_split_gets_one_note():
    assert trial_note(contrastive, data=padded, **ACCUMULATING, **VALIDATING).count("tokens") == 1


def test_its_note_names_a_validation_batch_of_another_size_until_that_is_set():
    examples = {"x": np.random.default_rng(0).standard_normal((32, 8), np.float32)}
    settings = {"data": examples, "validation": examples, "inner.batch_size": 4, **VALIDATING}
    assert "eval_batch=4" in trial_note(contrastive, **settings, eval_batch=8)
    assert "eval_batch" not in trial_note(contrastive, **settings, eval_batch=4)


def test_a_batch_that_begins_with_shared_times_gets_a_note_until_its_loss_counts():
    def series(seed, learner, n):
        return np.linspace(0, 1, 8, dtype=np.float32), np.ones((32, 8), np.float32)

    def model(*, counts=False):
        def loss(params, batch):
            times, values = batch
            return jnp.mean((params["w"] * times - values) ** 2), {"tokens": len(values)} if counts else {}

        return init, loss

    assert "8 tokens" in trial_note(model, data=series)
    assert trial_note(model, data=series, **{"model.custom.counts": True}) is None


def test_a_time_major_batch_is_weighted_rightly_and_only_its_count_is_noted():
    def sequences(seed, learner, n):
        x = np.random.default_rng([learner + 1, n]).standard_normal((6, 4, 8), np.float32)
        return x, x.sum(axis=(0, 2))

    def model():
        return init, lambda params, batch: jnp.mean((batch[0].mean(axis=0) @ params["w"] - batch[1]) ** 2)

    note = trial_note(model, data=sequences, **ACCUMULATING, **VALIDATING)
    assert "6 tokens" in note
    assert note == trial_note(model, data=sequences)  # which weights no batches


def one_example(*, is_masked=False, declares=False):
    def loss(params, batch):
        count = (batch["labels"] != 0).sum() if is_masked else 8
        errors = jnp.square(batch["x"].reshape(8) - params["w"])
        return errors.sum() / count, {"tokens": count} if declares else {}

    return init, loss


def test_a_loss_of_one_example_gets_a_note_only_if_a_count_varies_and_is_not_returned():
    settings = {"data": padded, "data.custom.rows": 1, **VALIDATING}
    assert trial_note(one_example, **settings, **ACCUMULATING) is None
    settings["model.custom.is_masked"] = True
    assert "tokens" in trial_note(one_example, **settings)
    assert trial_note(one_example, **settings, **{"model.custom.declares": True}) is None


def test_terms_with_different_counts_get_a_note_until_one_is_returned():
    assert "tokens" in note_of("two counts", **ACCUMULATING)
    assert note_of("two counts", declares=True, **ACCUMULATING) is None


def with_levels(seed, learner, n):
    return padded(seed, learner, 1) | {"level": np.float32(1 / n)}


def diffusion(*, source="key", declares=False):
    def loss(params, batch, key):
        level = batch["level"] if source == "batch" else jax.random.uniform(key, minval=0.01)
        errors = errors_of(params, batch)
        metrics = {"tokens": 32} if declares else {}
        if source == "product":
            return errors.sum() / (level * (batch["labels"] != 0).sum()), metrics
        return jnp.mean(errors / level), metrics

    return init, loss


def first_loss_and_levels(**settings):
    learner, program = learner_of(config_of(diffusion, data=with_levels, fragments=1, **ACCUMULATING, **settings))
    keys = program.batch(0, 1).key
    levels = np.array([jax.random.uniform(key, minval=0.01) for key in keys])
    return learner.step(1, 0).loss / np.square(padded(0, 0, 1)["x"]).mean(), levels


def test_a_noise_level_is_no_count():
    loss, levels = first_loss_and_levels(eval_every=0)
    assert loss == pytest.approx(np.mean(1 / levels), rel=1e-5)


@pytest.mark.parametrize("source", ["batch", "product"])
def test_a_divisor_that_may_be_a_noise_level_gets_a_note_until_a_count_is_returned(source):
    settings = {"data": with_levels, "model.custom.source": source, **ACCUMULATING}
    assert "tokens" in trial_note(diffusion, **settings)
    assert trial_note(diffusion, **settings, **{"model.custom.declares": True}) is None
