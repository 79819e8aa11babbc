"""Flax modules and custom batches get all that the built-in ones get."""

import math
from pathlib import Path

import jax
import jax.numpy as jnp
import numpy as np
import pytest

import workbench as wb
from tests.replay.runs import live, replayed
from tests.training.custom_models import DEVIATION, MEAN, points
from workbench.config import ConfigError, load
from workbench.config.length.conversions import step_tokens
from workbench.datasets import open_text
from workbench.faults.kinds import Fault
from workbench.models.building import manifest
from workbench.training.learner_arithmetic import LearnerArithmetic
from workbench.training.preflight.checks import checked_weights
from workbench.training.program import TrainingProgram

FILE = Path(__file__).with_name("custom_models.py")
SMALL = {"learners": 2, "rounds": 45, "sync_interval": 3, "fragments": 3, "eval_every": 45, "eval_batches": 2}
SMALL |= {"inner.learning_rate": 0.03, "inner.lr_schedule": "constant"}
DECODER = {"layers": 2, "width": 8, "heads": 2, "kv_heads": 1, "mlp": 8, "context": 8}


def config_of(model, **settings):
    return load(**{**SMALL, **settings}, model=f"{FILE}:{model}" if isinstance(model, str) else model)


def learner_of(config, learner=0):
    program = TrainingProgram(config, open_text(config.data))
    arithmetic = LearnerArithmetic(config, learner, program, program.fragmentation)
    arithmetic.state.load(checked_weights(program, 1))
    return arithmetic, program


def same_points(seed, learner, n):
    return points(0, 0, 1)


def linear():
    def loss(params, batch):
        return jnp.mean((batch["x"] @ params["w"] - batch["y"]) ** 2)

    return lambda key: {"w": jnp.zeros(4)}, loss


def test_batch_statistics_reach_the_merged_model_and_a_run_with_a_kill_replays():
    config = config_of("with_nnx", data=points, outer_learning_rate=0.01, **{"inner.gradient_accumulation_steps": 2})
    run = live(config, [Fault("kill", 10**9, learner=1, for_ns=10**8)])
    replay = replayed(run)
    assert replay.verify().final_digest == run.digest
    weights = replay.weights()  # an outer step of 0.01 would have left the statistics near 0 and 1
    np.testing.assert_allclose(weights["norm.mean"], MEAN, atol=0.1)
    np.testing.assert_allclose(weights["norm.var"], DEVIATION**2, atol=0.06)


def test_dropout_differs_by_step_and_learner_and_is_off_in_validation():
    config = config_of("with_linen", data=same_points, **{"inner.learning_rate": 0.0})
    first, program = learner_of(config)
    second, _ = learner_of(config, 1)
    losses = [first.step(1, 1).loss, first.step(2, 2).loss, second.step(1, 1).loss]
    assert len(set(losses)) == 3 and first.step(1, 1).loss == losses[0]

    names = {name.removeprefix("batch_stats.").replace("layer_0", "layers.0"): name for name in first.trainer.params}
    params = {short: np.asarray(first.trainer.params[name]) for short, name in names.items()}
    batch = points(0, 0, 1)
    normalised = (batch["x"] - params["norm.mean"]) / np.sqrt(params["norm.var"] + 1e-5)
    predicted = np.tanh(normalised @ params["layers.0.kernel"]) @ params["head.kernel"][:, 0]
    assert program.scores(first.params.read_fragments()).loss == pytest.approx(
        np.mean((predicted - batch["y"]) ** 2), rel=1e-4
    )


def test_kinds_and_layers_are_recognised_or_declared():
    def roles(model):
        return {spec.name: (spec.kind, spec.layer) for spec in manifest(config_of(model).model)}

    assert roles("bigram") == {
        "Dense_0.bias": ("vector", 0),
        "Dense_0.kernel": ("head", -1),
        "Embed_0.embedding": ("embedding", -1),
    }
    recognised = {"head.kernel": ("head", -1), "layers.0.kernel": ("matrix", 0), "norm.var": ("statistic", -1)}
    assert recognised.items() <= roles("with_nnx").items()
    with pytest.raises(ConfigError, match="Dnese"):
        manifest(config_of("bigram", **{"model.custom.head": "Dnese*"}).model)


@pytest.mark.parametrize(
    ("settings", "drawn"),
    [
        ({"inner.gradient_accumulation_steps": 3}, [(0, 4), (0, 5), (0, 6)]),
        ({"method": "data_parallel"}, [(0, 2), (1, 2)]),
    ],
)
def test_a_step_trains_on_all_micro_batches_and_streams_and_counts_their_rows(settings, drawn):
    sgd = {"inner.optimizer": "sgd", "inner.max_grad_norm": 0.0, "inner.learning_rate": 1.0}
    learner, _ = learner_of(config_of(linear, data=points, fragments=1, **sgd).set(settings))
    assert learner.step(2, 2).tokens == 64 * len(drawn)
    x, y = (np.concatenate([points(0, *index)[name] for index in drawn]) for name in "xy")
    np.testing.assert_allclose(learner.params.read_fragments()[0], 2 * x.T @ y / len(y), rtol=1e-4, atol=1e-5)


def test_a_loss_may_count_its_tokens_and_take_key_and_mode():
    def counting():
        def loss(params, batch, key, train):
            return params.sum() + train * (1 + jax.random.uniform(key)), {"tokens": (batch["y"] > 0).sum()}

        return lambda key: jnp.zeros(2), loss

    learner, program = learner_of(
        config_of(counting, data=points, fragments=1, **{"inner.gradient_accumulation_steps": 2})
    )
    assert program.scores(learner.params.read_fragments()).loss == 0
    result = learner.step(1, 1)
    assert 1 < result.loss < 2 and result.tokens == sum((points(0, 0, n)["y"] > 0).sum() for n in (1, 2))


def test_the_guessed_horizon_of_a_stored_run_is_corrected_by_the_counted_tokens():
    config = config_of(linear, data=points, fragments=1, **{"inner.lr_schedule": "cosine", "inner.warmup_steps": 0})
    tokens = 2 * 64 * 100
    stored = config.ending_at(tokens=tokens).set({"inner.decay_steps": math.ceil(tokens / step_tokens(config))})
    learner, _ = learner_of(stored)
    assert [learner.step(1, g).measures["learning_rate"] for g in (50, 100)] == pytest.approx([0.55 * 0.03, 0.1 * 0.03])


def large_ids(seed, learner, n):
    return np.full((2, 9), 300)


def third_argument():
    return lambda key: jnp.zeros(2), lambda params, batch, temperature: params.sum()


@pytest.mark.parametrize(
    ("model", "data", "named"),
    [(DECODER, large_ids, "300"), (third_argument, points, "temperature")],
)
def test_a_model_or_data_that_would_train_wrongly_is_refused_by_name(model, data, named, tmp_path):
    with pytest.raises(ConfigError, match=named):
        wb.train_virtual(config_of(model, data=data, fragments=1), tmp_path / "run")
    assert not (tmp_path / "run").exists()


def test_one_token_beyond_the_embedding_of_a_custom_model_is_refused(tmp_path):
    np.save(tmp_path / "ids.npy", np.r_[256, np.arange(2000) % 256])
    with pytest.raises(ConfigError, match=r"ids\.npy .* 256") as refusal:
        learner_of(config_of("bigram", data=str(tmp_path / "ids.npy")))
    assert refusal.value.key == "model"
