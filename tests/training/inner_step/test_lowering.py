"""The step as accelerators get it: it lowers, has the precision that was asked for, and no serial scatter."""

import re

import jax
import numpy as np
import pytest

import workbench as wb
from tests.training.test_custom_models import DECODER, config_of
from workbench.analysis.utilisation import flops_per_token
from workbench.models.gathers import sorted_scatter_add
from workbench.training.inner_step.step import get_train_step
from workbench.training.optim.optimizer_context import ZERO_INPUTS
from workbench.training.tensors.initial_weights import fragmentation_of


def lowered(config, *platforms):
    step = get_train_step(config.model, config.inner, fragmentation_of(config).tensors)
    inner = config.inner
    shape = (inner.gradient_accumulation_steps, inner.batch_size, config.model.seq_len + 1)[
        inner.gradient_accumulation_steps == 1 :
    ]
    arguments = (*step.shapes, jax.ShapeDtypeStruct(shape, np.int32), ZERO_INPUTS)
    return jax.jit(step.function).trace(*arguments).lower(lowering_platforms=platforms)


def serial_scatters(text):
    return sum("unique_indices = true" not in line for line in text.splitlines() if '"stablehlo.scatter"' in line)


@pytest.mark.parametrize("name", ["llama-20m", "lab-4"])
def test_the_step_of_a_preset_lowers_for_cuda_and_tpu(name):
    config = wb.preset(name)
    for_cuda, for_tpu = (lowered(config, platform).as_text() for platform in ("cuda", "tpu"))
    assert ("bf16" in for_cuda) == ("bf16" in for_tpu) == (config.model.dtype == "bf16")
    assert (serial_scatters(for_cuda), serial_scatters(for_tpu)) == (0, 1), "a TPU keeps the embedding's own scatter"


def test_experts_have_no_serial_scatter_and_all_products_have_the_precision():
    text = lowered(config_of(DECODER | {"kind": "moe", "precision": "highest"}), "rocm").as_text()
    assert serial_scatters(text) == 0
    assert set(re.findall(r"dot_general .*precision = \[(\w+)", text)) == {"HIGHEST"}


@pytest.mark.parametrize(("shape", "vocab"), [((1, 1), 3), ((3, 11), 5), ((4, 16), 1), ((2, 9), 300)])
def test_the_sorted_scatter_adds_what_numpy_does(shape, vocab):
    rng = np.random.default_rng(0)
    tokens = rng.integers(0, vocab, shape)
    rows = rng.integers(-9, 9, (*shape, 3)).astype(np.float32)
    expected = np.zeros((vocab, 3), np.float32)
    np.add.at(expected, tokens, rows)
    np.testing.assert_array_equal(jax.jit(sorted_scatter_add)(np.zeros_like(expected), tokens, rows), expected)


def test_model_flops_are_those_that_the_compiler_counts():
    config = wb.preset("tiny-4")
    counted = lowered(config, "cpu").cost_analysis()["flops"] / (config.inner.batch_size * config.model.seq_len)
    assert 0.9 * counted < flops_per_token(config.model) < counted, "the compiler adds norms, softmax and optimiser"
