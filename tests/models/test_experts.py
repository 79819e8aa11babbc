"""Mixture of experts against a loop over its tokens."""

from copy import replace

import jax
import jax.numpy as jnp
import numpy as np
import pytest

from tests.models.reference_modules import build as build_model
from workbench.config import ConfigError, ModelConfig, RunConfig, load
from workbench.models.building import initial_values, measured_loss

SOON = {"xla_backend_optimization_level": 0}
"""Compiles in a third of the time."""
SMALL = ModelConfig(kind="moe", layers=1, width=16, heads=2, kv_heads=1, mlp=32, seq_len=16, experts=4, capacity=0.75)


def test_each_token_gets_the_experts_that_have_room() -> None:
    experts = build_model(SMALL, 3).layers[0].mlp
    x = np.random.default_rng(0).standard_normal((2, 8, 16)).astype(np.float32)
    output, measured = experts(jnp.asarray(x))
    tokens = x.reshape(16, 16)
    room = 6  # 0.75 x 16 tokens x 2 choices / 4 experts
    probabilities = np.asarray(jax.nn.softmax(tokens @ experts.router[...]))
    expected = np.zeros_like(tokens)
    taken = np.zeros(4, int)
    dropped = 0
    for token, chances in enumerate(probabilities):
        for e in np.argsort(-chances)[:2]:
            taken[e] += 1
            if taken[e] > room:
                dropped += 1
                continue
            hidden = jax.nn.silu(tokens[token] @ experts.gate[...][e]) * (tokens[token] @ experts.up[...][e])
            expected[token] += chances[e] * np.asarray(hidden @ experts.down[...][e])
    assert dropped > 0
    np.testing.assert_allclose(np.asarray(output).reshape(16, 16), expected, rtol=1e-4, atol=1e-5)
    np.testing.assert_allclose(measured["load"], taken / 32, rtol=1e-6)
    assert float(measured["dropped"]) == pytest.approx(dropped / 32)
    assert float(measured["balance"]) == pytest.approx(4 * (taken / 32 @ probabilities.mean(0)), rel=1e-5)


def test_later_tokens_never_change_earlier_logits() -> None:
    model = build_model(SMALL, 3)
    tokens = np.random.default_rng(0).integers(0, 256, (1, 16))
    changed = tokens.copy()
    changed[0, 9] = (changed[0, 9] + 1) % 256
    before = np.asarray(model(jnp.asarray(tokens)))
    after = np.asarray(model(jnp.asarray(changed)))
    assert np.array_equal(before[0, :9], after[0, :9])


def test_the_balance_loss_is_in_the_gradient_alone() -> None:
    batch = jnp.asarray(np.random.default_rng(0).integers(0, 256, (2, 17)))
    losses = []
    gradients = []
    for balance in (0.0, 10.0):
        config = replace(SMALL, aux_loss_weight=balance)
        parameters = {name: jnp.asarray(value) for name, value in initial_values(config, 3).items()}
        (loss, _), gradient = jax.jit(jax.value_and_grad(measured_loss(config), has_aux=True), compiler_options=SOON)(
            parameters, batch
        )
        losses.append(float(loss))
        gradients.append(np.asarray(gradient["layers.0.mlp.router"]))
    assert losses[0] == losses[1]
    assert np.abs(gradients[0] - gradients[1]).max() > 1e-3


def test_a_word_chooses_the_model_and_sizes_are_checked() -> None:
    assert load(**{"model": "moe", "model.experts": 3}).model == ModelConfig(kind="moe", experts=3)
    with pytest.raises(ConfigError, match=r"model.experts = 1") as refused:
        RunConfig(model=ModelConfig(kind="moe", experts=1))
    assert (refused.value.code, refused.value.key) == ("conflict", "model.moe_top_k")
