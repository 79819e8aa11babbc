"""Idioms of public Flax models and optax recipes."""

import json
from functools import partial

import jax
import jax.numpy as jnp
import numpy as np
import optax
import pytest
from flax import linen, nnx

from workbench.config import ConfigError, InnerConfig, load
from workbench.models.adapters import with_mode
from workbench.models.building import initial_values, manifest, measured_loss
from workbench.models.linen_adapter import from_linen
from workbench.models.recognition import kind_of
from workbench.training.batches.custom_data import CustomLoader
from workbench.training.optim.optimizers import inner_optimizer, optimizer_of
from workbench.training.optim.schedules import schedule_of
from workbench.training.tensors.written_tensors import written_names

TOKENS = np.arange(8, dtype=np.int32).reshape(2, 4)
BUFFER = np.zeros((2, 4), np.int32)
MODEL_FILE = """
import dataclasses, functools
from flax import linen

halves = linen.initializers.constant(0.5)

@dataclasses.dataclass
class Config:
    width: int = 2

CONFIG = Config()
CONFIG.width = 3

class Net(linen.Module):
    config: Config

    @linen.compact
    def __call__(self, tokens):
        x = linen.Embed(8, self.config.width, embedding_init=halves, name="wte")(tokens)
        return linen.Dense(8, use_bias=False, kernel_init=halves, name="0")(x), None

    def init(self, rng):
        raise NotImplementedError

Small = functools.partial(Net, config=CONFIG)

def model():
    return Small()
"""


def test_a_model_file_with_a_config_a_partial_an_initializer_and_its_own_init(tmp_path):
    (tmp_path / "net.py").write_text(MODEL_FILE)
    model = load(model=f"{tmp_path}/net.py:model", fragments=1).model
    assert {spec.name: spec.layer for spec in manifest(model)} == {"0.kernel": 0, "wte.embedding": -1}
    np.testing.assert_array_equal(initial_values(model, 0)["0.kernel"], np.full((3, 8), 0.5))


class Scaled(nnx.Module):
    def __init__(self, rngs):
        self.gain = nnx.Param(jnp.ones(4), out_sharding=("model",))
        self.table = nnx.Variable(jnp.arange(4.0))

    @nnx.remat
    def __call__(self, x):
        return x * self.gain[...] * self.table[...]


def scaled(rngs):
    return Scaled(rngs), lambda model, rngs, batch: model(batch).sum()


def test_a_buffer_under_remat_a_sharding_annotation_and_the_batch_as_third_argument():
    config = load(model=scaled, fragments=1, **{"model.seq_len": 3})
    model = config.model
    params = initial_values(model, 0)
    assert not written_names(config)
    assert measured_loss(model)(params, TOKENS)[0] == (TOKENS * np.arange(4)).sum()


class ShortContext(linen.Module):
    @linen.compact
    def __call__(self, tokens):
        positions = self.param("positions", linen.initializers.zeros, (3, 8))
        return linen.Embed(8, 8)(tokens) + positions[: tokens.shape[1]]


def test_a_module_for_shorter_sequences_than_the_default_needs_no_example():
    model = load(model=lambda: ShortContext(), fragments=1).model
    assert np.isfinite(measured_loss(model)(initial_values(model, 0), TOKENS)[0])


def test_batch_norm_written_for_pmap_sees_the_whole_batch():
    batch = TOKENS.astype(np.float32)
    key = jax.random.key(0)
    loss = with_mode(lambda model, batch, train: model(batch, not train).sum())
    adapter = from_linen(linen.BatchNorm(momentum=0.0, axis_name="batch"), loss, batch)
    _, statistics = jax.jit(lambda: adapter.apply(adapter.init(key), batch, key, True))()
    np.testing.assert_allclose(statistics["batch_stats.mean"], batch.mean(axis=0))


def test_logits_of_one_position_are_refused():
    def validate(key):
        adapter = from_linen(linen.Sequential([linen.Embed(8, 8), lambda x: x[:, -1:]]), with_mode(None), TOKENS)
        return adapter.apply(adapter.init(key), TOKENS, key, False)

    with pytest.raises(ConfigError, match="2, 1, 8"):
        jax.eval_shape(validate, jax.random.key(0))


def test_muon_joins_the_heads_of_a_kernel_and_treats_their_bias_as_a_vector():
    values = np.random.default_rng(0).standard_normal((2, 2, 4), np.float32)
    params = {"out_proj.kernel": values, "flat.kernel": values.reshape(4, 4)}
    params |= {"query.bias": values[0], "flat.bias": values[0].ravel()}
    kinds = {name: kind_of(name, value.ndim, 0) for name, value in params.items()}
    muon = inner_optimizer(InnerConfig(optimizer="muon", weight_decay=0.1), kinds)
    updates, _ = jax.jit(lambda params: muon.update(params, muon.init(params), params))(params)
    # Newton-Schulz amplifies float32 rounding, which differs between the two layouts.
    np.testing.assert_allclose(updates["out_proj.kernel"].reshape(4, 4), updates["flat.kernel"], atol=1e-3)
    np.testing.assert_allclose(updates["query.bias"].ravel(), updates["flat.bias"], atol=1e-5)


def injected(learning_rate):
    return optax.inject_hyperparams(optax.adam)(learning_rate)


def opt_state_shapes(optimizer):
    return jax.eval_shape(optimizer_of(load(inner={"optimizer": optimizer}).inner, None).init, {"w": np.zeros(2)})


@pytest.mark.parametrize("optimizer", ["rprop", "scale_by_rprop", injected])
def test_an_optimizer_that_would_miss_the_learning_rate_is_refused(optimizer):
    with pytest.raises(ConfigError) as refusal:
        opt_state_shapes(optimizer)
    assert refusal.value.key == "inner.optimizer"


def test_an_optimizer_keeps_its_dtype_and_mask():
    optimizer = optax.adamw(0.1, mu_dtype=jnp.bfloat16, mask=partial(jax.tree.map, lambda value: value.ndim > 1))
    assert optax.tree.get(opt_state_shapes(optimizer), "mu")["w"].dtype == jnp.bfloat16


@pytest.mark.parametrize(
    "schedule",
    [
        optax.exponential_decay(0.1, 3, 0.5),
        optax.join_schedules([lambda step: 0.1 * step, lambda step: 0.5], [2]),
        optax.join_schedules([lambda step, rate=rate: rate for rate in (0.1, 0.2)], [2]),
    ],
)
def test_a_stored_schedule_gives_the_values_of_the_original(schedule):
    stored = schedule_of(load(inner={"schedule": schedule}).inner, 9)
    assert [stored(1), stored(4)] == [float(schedule(1)), float(schedule(4))]


def refilled(seed, learner, n):
    BUFFER[:] = n
    return BUFFER


def test_prefetching_leaves_the_batch_of_a_reused_buffer_alone():
    loader = CustomLoader(load(data=refilled))
    current = loader.batch(0, 1)
    prefetched = loader.batch(0, 2)
    assert (current.max(), prefetched.max()) == (1, 2)


def test_a_llama_config_without_a_vocabulary_has_that_of_transformers(tmp_path):
    sizes = {"hidden_size": 8, "intermediate_size": 8, "num_attention_heads": 2, "num_hidden_layers": 4}
    (tmp_path / "config.json").write_text(json.dumps({"model_type": "llama", **sizes}))
    assert load(model={"pretrained": str(tmp_path), "from_scratch": True}).model.vocab == 32_000
    with pytest.raises(ConfigError, match="folder"):
        load(model={"pretrained": str(tmp_path / "config.json")})
