"""bf16, rematerialisation, scan, donation, split embeddings and the chunked loss, against the plain step."""

import functools

import jax
import numpy as np
import optax
import pytest

import workbench as wb
from tests.training.test_custom_models import DECODER, config_of, learner_of
from workbench.algorithms import flat_tensors, fragments
from workbench.config import ConfigError
from workbench.config.footprint import LEARNER_BYTES
from workbench.datasets import open_text
from workbench.models import losses
from workbench.models.building import initial_values, measured_loss
from workbench.training.preflight import memory
from workbench.training.program import TrainingProgram
from workbench.training.tensors.initial_weights import fragmentation_of

BATCH = np.random.default_rng(0).integers(0, 256, (4, 9))


@functools.cache
def loss_and_grads(**model):
    config = config_of(DECODER | model).model
    (loss, _), grads = jax.jit(jax.value_and_grad(measured_loss(config), has_aux=True))(
        initial_values(config, 0), BATCH
    )
    return float(loss), np.concatenate([np.ravel(leaf) for leaf in jax.tree.leaves(grads)])


@pytest.mark.parametrize(
    ("kind", "model", "least", "most"),
    [
        ("decoder", {"remat": True}, 0, 1e-5),
        ("moe", {"remat": True, "scan": "always"}, 0, 1e-5),
        ("decoder", {"dtype": "bf16", "scan": "always"}, 1e-3, 1e-1),
    ],
    ids=["remat", "scanned experts", "bf16"],
)
def test_gradients_are_those_of_the_released_step_within_rounding(kind, model, least, most):
    loss, grads = loss_and_grads(kind=kind, **model)
    plain_loss, plain_grads = loss_and_grads(kind=kind, numerics=1)
    assert loss == pytest.approx(plain_loss, rel=most / 10) and grads.dtype == np.float32
    assert least <= np.linalg.norm(grads - plain_grads) / np.linalg.norm(plain_grads) < most


def test_the_chunked_loss_is_that_of_optax(monkeypatch):
    monkeypatch.setattr(losses, "LOGITS_AT_ONCE", 1)
    generator = np.random.default_rng(0)
    targets = BATCH[:, 1:]
    inputs = generator.standard_normal((4, 8, 6), np.float32), generator.standard_normal((6, 256), np.float32)

    def ours(inputs):
        return 3 * losses.head_loss(*inputs, targets)

    def theirs(inputs):
        return 3 * optax.softmax_cross_entropy_with_integer_labels(inputs[0] @ inputs[1], targets).mean()

    assert "scan" in str(jax.make_jaxpr(ours)(inputs))
    results = [jax.tree.leaves(jax.jit(jax.value_and_grad(function))(inputs)) for function in (ours, theirs)]
    for value, expected in zip(*results, strict=True):
        np.testing.assert_allclose(value, expected, rtol=1e-4, atol=1e-5)
    assert jax.jit(ours)(inputs) == pytest.approx(float(results[1][0]), rel=1e-5)


def test_a_split_embedding_trains_as_a_whole_one(monkeypatch):
    monkeypatch.setattr(fragments, "SPLIT_SIZE_MIN", 0)
    trained = []
    for rule in ("balanced", "tensor"):
        learner, _ = learner_of(config_of(DECODER | {"layers": 1, "mlp": 6}, fragmentation=rule))
        learner.step(1, 1)
        assert ("embedding" in learner.trainer.params) == (rule == "tensor")
        trained.append(flat_tensors.tensors_by_name(learner.fragmentation, learner.params.read_fragments()))
    for name, expected in trained[1].items():
        np.testing.assert_allclose(trained[0][name], expected, atol=1e-6)


def test_donation_spares_a_state_that_a_checkpoint_holds():
    learner, _ = learner_of(config_of(DECODER, **{"inner.donate": "always"}))
    donated = jax.tree.leaves(learner.trainer._opt_state)
    learner.step(1, 1)
    assert all(leaf.is_deleted() for leaf in donated)
    held = learner.state.hold()
    weights = learner.params.read_fragments()
    learner.publisher.publish()
    learner.step(2, 2)
    assert held.arrays(learner.fragmentation).opt_state[0] == 1  # Adam's count
    np.testing.assert_array_equal(learner.contributions.capture(0, 1, "f32").payload, weights[0])


@pytest.mark.parametrize(("name", "params"), [("llama-20m", 20e6), ("llama-150m", 150e6), ("llama-1b", 1e9)])
def test_a_preset_has_its_size_and_even_fragments(name, params):
    config = wb.preset(name)
    fragmentation = fragmentation_of(config)
    assert sum(fragmentation.sizes) == pytest.approx(params, rel=0.08)
    assert max(fragmentation.sizes) < 1.15 * np.mean(fragmentation.sizes)


def test_the_rows_of_gossip_count_as_memory(monkeypatch):
    config = config_of(DECODER | {"width": 512, "mlp": 2048, "context": 4}).set(method="diloco")
    star, gossip = (TrainingProgram(each, open_text(each.data)) for each in (config, config.set(method="noloco")))
    copy_bytes = 4 * sum(star.fragmentation.sizes)
    monkeypatch.setattr(star.train_step, "measure_memory", lambda batch: 4 * copy_bytes)
    monkeypatch.setattr(memory, "total_memory", lambda: config.learners * (6 * copy_bytes + LEARNER_BYTES))
    memory.check_memory(star, config.learners)
    with pytest.raises(ConfigError):
        memory.check_memory(gossip, config.learners)


def test_params_beyond_the_memory_are_refused(monkeypatch, tmp_path):
    monkeypatch.setattr(memory, "total_memory", lambda: 10**9)
    with pytest.raises(ConfigError) as refusal:
        wb.train_virtual(config_of(DECODER | {"width": 8192, "mlp": 32768}), tmp_path / "run")
    assert (refusal.value.code, refusal.value.key) == ("conflict", "model")
