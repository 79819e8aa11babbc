"""Splash attention in Pallas' interpreter against XLA's, and both kernels as their devices get them."""

import re
from copy import replace
from functools import partial

import jax
import numpy as np
import pytest
from jax._src.cudnn import fused_attention_stablehlo

import workbench as wb
from workbench.models import flash_attention
from workbench.models.layers import attend, grouped_attention
from workbench.training.inner_step.step import TrainStep
from workbench.training.optim.optimizer_context import ZERO_INPUTS
from workbench.training.tensors.run_tensors import trained_tensors

SMALL = {"layers": 1, "width": 16, "heads": 2, "kv_heads": 1, "head_dim": 64, "mlp": 16, "context": 128}
SPLASH = wb.RunConfig().set(model=SMALL | {"attention": "splash"}).model


def results_and_grads(attention, length, dtype):
    generator = np.random.default_rng(0)
    query, key, value, cotangent = (
        generator.standard_normal((2, length, heads, 64)).astype(dtype) for heads in (4, 2, 2, 4)
    )

    def both(*inputs):
        result, pull_back = jax.vjp(attention, *inputs)
        return result, *pull_back(cotangent)

    return [np.asarray(array, np.float32) for array in jax.jit(both)(query, key, value)]


def test_splash_equals_xlas_attention_with_its_gradients(monkeypatch):
    monkeypatch.setattr(flash_attention, "INTERPRET", True)
    length = 384  # three blocks: skipped, masked and whole ones
    ours = results_and_grads(lambda *inputs: attend(*inputs, SPLASH), length, "float32")
    theirs = results_and_grads(lambda *inputs: attend(*inputs, replace(SPLASH, attention="xla")), length, "float32")
    for array, expected in zip(ours, theirs, strict=True):
        assert 0 < np.linalg.norm(array - expected) / np.linalg.norm(expected) < 1e-5


def test_plain_products_equal_xlas_attention_and_name_no_dot_algorithm():
    plain, xla = (partial(attend, config=replace(SPLASH, attention=name)) for name in ("plain", "xla"))
    ours, theirs = (results_and_grads(attention, 16, "bfloat16") for attention in (plain, xla))
    for array, expected in zip(ours, theirs, strict=True):
        assert np.linalg.norm(array - expected) / np.linalg.norm(expected) < 1e-2
    heads = [jax.ShapeDtypeStruct((1, 16, 2, 64), "bfloat16")] * 3
    lowered = [jax.jit(attention).trace(*heads).lower(lowering_platforms=("cuda",)) for attention in (plain, xla)]
    assert ["algorithm =" in program.as_text() for program in lowered] == [False, True]
    assert lowered[0].out_info.dtype == "bfloat16"


def test_a_batch_of_another_length_falls_back_and_says_so(caplog):
    flash_attention._warn_of_length.cache_clear()
    ours = results_and_grads(lambda *inputs: attend(*inputs, SPLASH), 5, "float32")
    np.testing.assert_allclose(ours[0], results_and_grads(grouped_attention, 5, "float32")[0], atol=1e-5)
    assert [record.levelname for record in caplog.records if record.name == flash_attention.__name__] == ["WARNING"]


def traced(kernel, **model):
    config = wb.RunConfig().set(model=SMALL | {"dtype": "bf16", "remat": True} | model)
    step = TrainStep(config.model, config.inner, trained_tensors(config.model))
    batch = jax.ShapeDtypeStruct((2, config.model.seq_len + 1), np.int32)
    return jax.jit(step.get_function(kernel)).trace(*step.shapes, batch, ZERO_INPUTS)


@pytest.mark.parametrize(
    ("policy", "kernels", "products"), [("full", 3, 31), ("keep_attention", 2, 27), ("keep_matmuls", 2, 25)]
)
def test_the_step_lowers_for_a_tpu_and_repeats_only_what_the_policy_drops(policy, kernels, products):
    """Eight matrices have three products each. Splash has one forward call, and one product and one call backward."""
    text = traced("splash", remat_policy=policy).lower(lowering_platforms=("tpu",)).as_text()
    assert text.count("@tpu_custom_call") == kernels
    assert text.count("stablehlo.dot_general") == products


def test_a_long_sequence_lowers_for_a_tpu_with_a_partial_grad_for_each_block_of_2048_keys():
    text = traced("splash", context=8192).lower(lowering_platforms=("tpu",)).as_text()
    assert "tensor<2x4x2x8192x64xbf16>" in text  # sequence, block of keys, head, query, feature


@pytest.mark.parametrize(("policy", "forward_calls"), [("full", 2), ("keep_attention", 1)])
def test_cudnn_is_called_again_only_under_full_remat(policy, forward_calls, monkeypatch):
    monkeypatch.setattr(fused_attention_stablehlo, "check_cudnn_version", lambda: 91000)
    calls = re.findall(r"dot_product_attention_(fwd|bwd)_wrapper\[", str(traced("cudnn", remat_policy=policy).jaxpr))
    assert sorted(calls) == ["bwd", *["fwd"] * forward_calls]
