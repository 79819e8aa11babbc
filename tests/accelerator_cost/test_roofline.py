"""The estimate of a traced program, against programs that can be counted by hand and against the TPU compiler."""

import jax
import jax.numpy as jnp
import pytest

import workbench as wb
from tests.benchmarks.published_tpu_runs import PUBLISHED
from workbench.accelerator_cost.roofline import KERNELS, OTHER, PRODUCTS, Chip, program_cost
from workbench.accelerator_cost.step_estimate import GIB, TARGETS, estimate_step
from workbench.analysis.utilisation import datasheet_peak, flops_per_token
from workbench.models.flash_attention import causal_share, flash_attention

SIDE = 256
MATRIX = jax.ShapeDtypeStruct((SIDE, SIDE), jnp.float32)
MATRIX_BYTES = 4 * SIDE**2
PRODUCT_FLOPS = 2 * SIDE**3
SLOW_UNIT = Chip("", 0, 1e30, 1, 128)
"""A chip whose seconds are FLOPs."""
SLOW_MEMORY = Chip("", 0, 1, 1e30, 128)
"""A chip whose seconds are bytes."""


def cost(chip, function, *arguments, kernel_share=1.0):
    return program_cost(jax.make_jaxpr(function)(*arguments), chip, kernel_share)


def test_elementwise_work_joins_the_pass_of_a_product_and_dead_work_is_free():
    def layer(x, weight, offset):
        jnp.exp(x @ x)
        return jax.nn.relu((2 * x) @ weight + offset)

    arguments = (layer, MATRIX, MATRIX, MATRIX)
    assert cost(SLOW_UNIT, *arguments).seconds == {PRODUCTS: PRODUCT_FLOPS, KERNELS: 0, OTHER: 0}
    assert cost(SLOW_MEMORY, *arguments)[1:] == (4 * MATRIX_BYTES, 0)


def test_a_short_side_pays_for_a_whole_tile_and_full_precision_for_six_passes():
    tall = jax.ShapeDtypeStruct((SIDE, 8), jnp.float32)
    assert cost(SLOW_UNIT, lambda x: x @ x.T, tall).seconds[PRODUCTS] == 2 * SIDE * 128 * SIDE
    assert cost(SLOW_UNIT, lambda x: jnp.dot(x, x, precision="highest"), MATRIX).seconds[PRODUCTS] == 6 * PRODUCT_FLOPS


def test_a_scan_repeats_its_time_but_not_its_memory():
    def chain(x, weights):
        return jax.lax.scan(lambda x, weight: (x @ weight @ weight, None), x, weights)[0]

    counted = cost(SLOW_UNIT, chain, MATRIX, jax.ShapeDtypeStruct((5, SIDE, SIDE), jnp.float32))
    assert counted.seconds[PRODUCTS] == 10 * PRODUCT_FLOPS
    assert counted.temporaries == 2 * MATRIX_BYTES  # the carry, and what lies between the two products


def test_a_kernel_that_the_learner_would_refuse_gets_no_estimate():
    with pytest.raises(wb.ConfigError) as refused:
        estimate_step(wb.preset("tiny-4").set({"model.attention": "cudnn"}), TARGETS["v6e"])
    assert (refused.value.code, refused.value.key) == ("conflict", "model.attention")


def test_a_loop_of_unknown_length_is_refused():
    with pytest.raises(ValueError, match="while"):
        cost(SLOW_UNIT, lambda x: jax.lax.while_loop(lambda x: x.sum() < 1, jnp.exp, x), MATRIX)


def test_the_attention_kernel_costs_seven_products_in_each_block_that_it_visits():
    def loss(*inputs):
        return flash_attention(*inputs, "splash", causal=True).sum()

    heads = jax.ShapeDtypeStruct((3, 1024, 2, 64), jnp.bfloat16)
    counted = cost(SLOW_UNIT, jax.grad(loss, (0, 1, 2)), heads, heads, heads, kernel_share=causal_share(1024, 128))
    sequences = 3
    head_count = 2
    blocks = 3
    padded_size = 128
    assert counted.seconds[KERNELS] == sequences * head_count * blocks * 7 * 2 * 512 * 512 * padded_size


@pytest.mark.parametrize(("target", "mesh", "compiled_gib"), [("v6e", "", 25.9), ("v5e", "data=4", 14.0)])
def test_memory_is_near_that_which_the_tpu_compiler_assigned(target, mesh, compiled_gib):
    """docs/results/benchmarks.md says where the compiler's figures come from."""
    config = wb.preset("llama-1b").set({"model.attention": "xla", "model.remat_policy": "full", "inner.mesh": mesh})
    assert estimate_step(config, TARGETS[target]).memory / GIB == pytest.approx(compiled_gib, rel=0.12)


@pytest.mark.parametrize("published", PUBLISHED.values(), ids=PUBLISHED)
def test_the_range_of_utilisation_contains_what_google_measured(published):
    model = published.config.model
    flops = flops_per_token(model) * published.sequences * model.seq_len
    assert flops / published.step_s == pytest.approx(published.flops_per_s, rel=1e-3), "both count the same FLOPs"
    low, high = estimate_step(published.config, TARGETS["v6e"]).utilisation_range
    assert low < published.utilisation < high


@pytest.mark.parametrize(
    ("kind", "peak"),
    [
        ("NVIDIA RTX A1000", None),
        ("NVIDIA A100-SXM4-40GB", 312e12),
        ("NVIDIA H100 PCIe", 756e12),
        ("TPU v5e", 197e12),
        ("TPU v5p", 459e12),
    ],
)
def test_a_peak_is_found_by_whole_words(kind, peak):
    assert datasheet_peak(kind, "bf16") == peak
