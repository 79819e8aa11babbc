"""Splash attention in Pallas' interpreter against XLA's, and both kernels as their devices get them."""

import json
import os
import re
import subprocess
import sys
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


@pytest.mark.slow_except("decoder-float32-1e-05")
@pytest.mark.parametrize(("kind", "dtype", "error_max"), [("decoder", "float32", 1e-5), ("vit", "bfloat16", 2e-2)])
def test_splash_equals_xlas_attention_with_its_gradients(kind, dtype, error_max, monkeypatch):
    monkeypatch.setattr(flash_attention, "INTERPRET", True)
    model = replace(SPLASH, kind=kind)
    length = 384  # three blocks: skipped, masked and whole ones
    ours = results_and_grads(lambda *inputs: attend(*inputs, model), length, dtype)
    theirs = results_and_grads(lambda *inputs: attend(*inputs, replace(model, attention="xla")), length, dtype)
    for array, expected in zip(ours, theirs, strict=True):
        assert 0 < np.linalg.norm(array - expected) / np.linalg.norm(expected) < error_max


@pytest.mark.slow
def test_splash_with_more_keys_loaded_than_scored_equals_xlas_attention(monkeypatch):
    """Smaller blocks than a TPU gets: 256 keys are loaded, and 128 are scored at a time."""
    monkeypatch.setattr(flash_attention, "INTERPRET", True)
    monkeypatch.setattr(flash_attention, "BLOCK_MAX", 128)
    monkeypatch.setattr(flash_attention, "KEY_BLOCKS", 2)
    assert flash_attention.key_block(512, 256) == 256
    ours = results_and_grads(lambda *inputs: attend(*inputs, SPLASH), 512, "float32")
    for array, expected in zip(ours, results_and_grads(grouped_attention, 512, "float32"), strict=True):
        assert np.linalg.norm(array - expected) / np.linalg.norm(expected) < 1e-5


@pytest.mark.slow_except("decoder")
@pytest.mark.parametrize("kind", ["decoder", "vit"])
def test_plain_products_equal_xlas_attention_and_name_no_dot_algorithm(kind):
    plain, xla = (partial(attend, config=replace(SPLASH, kind=kind, attention=name)) for name in ("plain", "xla"))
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


@pytest.mark.slow
@pytest.mark.parametrize(
    ("policy", "kernels", "products"), [("full", 3, 31), ("keep_attention", 2, 27), ("keep_matmuls", 2, 25)]
)
def test_the_step_lowers_for_a_tpu_and_repeats_only_what_the_policy_drops(policy, kernels, products):
    """Eight matrices have three products each. Splash has one forward call, and one product and one call backward."""
    text = traced("splash", remat_policy=policy).lower(lowering_platforms=("tpu",)).as_text()
    assert text.count("@tpu_custom_call") == kernels
    assert text.count("stablehlo.dot_general") == products


@pytest.mark.slow
def test_a_long_sequence_lowers_for_a_tpu_with_a_partial_grad_for_each_block_of_2048_keys():
    text = traced("splash", context=8192).lower(lowering_platforms=("tpu",)).as_text()
    assert "tensor<2x4x2x8192x64xbf16>" in text  # sequence, block of keys, head, query, feature


@pytest.mark.slow
@pytest.mark.parametrize(("policy", "forward_calls"), [("full", 2), ("keep_attention", 1)])
def test_cudnn_is_called_again_only_under_full_remat(policy, forward_calls, monkeypatch):
    monkeypatch.setattr(fused_attention_stablehlo, "check_cudnn_version", lambda: 91000)
    calls = re.findall(r"dot_product_attention_(fwd|bwd)_wrapper\[", str(traced("cudnn", remat_policy=policy).jaxpr))
    assert sorted(calls) == ["bwd", *["fwd"] * forward_calls]


# A process of its own, since the number of CPU devices is fixed at their first use.
ON_A_MESH = """
import json, re, sys
import jax
import numpy as np
import workbench as wb
from workbench.config.attention import DeviceFacts
from workbench.models import flash_attention
from workbench.models.building import initial_values
from workbench.training.inner_step import attention
from workbench.training.optim.optimizer_context import ZERO_INPUTS
from workbench.training.inner_step.step import TrainStep
from workbench.training.tensors.run_tensors import trained_tensors

jax.config.update("jax_num_cpu_devices", 4)
attention.device_here = lambda: DeviceFacts("TPU v6 lite")
model = json.loads(sys.argv[1]) | {"kv_heads": 2, "remat": True, "remat_policy": "keep_matmuls"}
base = wb.RunConfig().set(model=model, inner={"batch": 4, "accumulation": 2})
params = initial_values(base.model, 0)
batch = np.random.default_rng(0).integers(0, 256, (2, 4, 129))

def step_of(mesh, kernel, reduction="step"):
    config = base.set({"inner.mesh": mesh, "model.attention": kernel, "inner.grad_reduction": reduction})
    return TrainStep(config.model, config.inner, trained_tensors(config.model))

def measure(step):
    compiled = step.halves[0].lower(params, batch if step.shardings[0] is None else step.put_batch(batch), {}).compile()
    (loss, _), grads = compiled(params, batch, {})
    sums = [line for line in compiled.as_text().splitlines() if re.search(r" all-reduce(-start)?\\(", line)]
    in_loops = sum("while/body" in line for line in sums)
    return np.concatenate([[loss], *map(np.ravel, jax.tree.leaves(grads))]), len(sums) - in_loops, in_loops

report = {"kernels": {}, "errors": {}, "sums": {}}
for mesh, reduction in (("data=4", "step"), ("data=2,model=2", "step"), ("data=2,model=2", "micro_batch")):
    step = step_of(mesh, "auto", reduction)
    traced = step.jitted.trace(*step.shapes, step.put_batch(batch), ZERO_INPUTS, {})
    text = traced.lower(lowering_platforms=("tpu",)).as_text()
    calls = [line for line in text.splitlines() if "@tpu_custom_call" in line]
    report["kernels"][f"{mesh} {reduction}"] = [re.search(r"tensor<(\\w+)x128x64xf32>", line)[1] for line in calls]

flash_attention.INTERPRET = True
jax.clear_caches()
expected = measure(step_of("", "xla"))[0]
for case in (("data=4", "xla", "step"), ("data=4", "auto", "micro_batch"), ("data=2,model=2", "auto", "step")):
    values, *report["sums"][" ".join(case)] = measure(step_of(*case))
    report["errors"][" ".join(case)] = float(np.linalg.norm(values[1:] - expected[1:]) / np.linalg.norm(expected[1:]))
    assert abs(values[0] - expected[0]) < 1e-5, case
print(json.dumps(report))
"""


@pytest.fixture(scope="module")
def on_a_mesh(real_processes):
    env = {**os.environ, "XLA_FLAGS": "--xla_backend_optimization_level=0"}  # compiles sooner
    command = [sys.executable, "-c", ON_A_MESH, json.dumps(SMALL)]
    process = subprocess.run(command, capture_output=True, text=True, env=env)
    assert process.returncode == 0, process.stderr[-3000:]
    return json.loads(process.stdout.splitlines()[-1])


@pytest.mark.slow
def test_on_a_mesh_each_kernel_gets_its_own_sequences_and_heads(on_a_mesh):
    assert on_a_mesh["kernels"] == {
        "data=4 step": ["2"] * 2,  # JAX drops the axis of a single sequence
        "data=2,model=2 step": ["2x1"] * 2,
        "data=2,model=2 micro_batch": ["2x1"] * 2,
    }


@pytest.mark.slow
def test_grads_on_a_mesh_are_those_of_one_device(on_a_mesh):
    assert len(on_a_mesh["errors"]) == 3 and max(on_a_mesh["errors"].values()) < 1e-5


@pytest.mark.slow
def test_grads_are_summed_over_devices_after_the_last_micro_batch(on_a_mesh):
    after_loop, in_loop = on_a_mesh["sums"]["data=4 xla step"]
    assert after_loop > 0 and in_loop == 0
    assert on_a_mesh["sums"]["data=4 auto micro_batch"][1] > 0
