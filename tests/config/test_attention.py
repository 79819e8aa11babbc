"""Which attention kernel a model gets on which device, and what runs of earlier releases keep."""

import re

import pytest

import workbench as wb
from workbench.config import ModelConfig, diff, from_toml, to_toml
from workbench.config.attention import DeviceFacts, choose_kernel
from workbench.config.differences import starting_point
from workbench.engine.remote.handshake import claims_of

CPU = DeviceFacts("cpu")
V3 = DeviceFacts("TPU v3")
V6E = DeviceFacts("TPU v6 lite")
V100 = DeviceFacts("V100", 7.0)
A100 = DeviceFacts("A100", 8.0)
H100 = DeviceFacts("H100", 9.0)
AMD = DeviceFacts("MI300")
B200 = DeviceFacts("B200", 10.0, cudnn_version=91002, deterministic=True)
FITTING = {"width": 256, "context": 256, "dtype": "bf16"}


@pytest.mark.parametrize(
    ("device", "changes", "kernel", "names"),
    [
        (V6E, {}, "splash", ""),
        (V6E, {"dtype": "float32"}, "splash", ""),
        (A100, {"context": 100}, "cudnn", ""),
        (H100, {"head_dim": 256}, "cudnn", ""),
        *((device, {}, "xla", "") for device in (CPU, V3, AMD)),
        (V100, {}, "plain", "V100"),
        (V100, {"attention": "xla"}, "plain", "7.0"),
        (V100, {"dtype": "float32"}, "xla", ""),
        (V100, {"numerics": 1}, "xla", ""),
        (B200, {}, "xla", "9.10"),
        (B200._replace(cudnn_version=91800), {}, "cudnn", ""),
        (B200._replace(deterministic=False), {}, "cudnn", ""),
        (B200._replace(compute_capability=12.0), {}, "cudnn", ""),
        (V6E, {"attention": "xla"}, "xla", ""),
        (V6E, {"numerics": 1}, "xla", ""),
        (V6E, {"own": "custom"}, "xla", ""),
        (V6E, {"context": 100}, "xla", "model.seq_len"),
        (V6E, {"head_dim": 48}, "xla", "48"),
        (V6E, {"precision": "high"}, "xla", "model.precision"),
        (A100, {"dtype": "float32"}, "xla", "model.dtype"),
        (A100, {"head_dim": 256}, "xla", "256"),
        (H100, {"head_dim": 20}, "xla", "20"),
        (CPU, {"attention": "cudnn"}, "xla", "cpu"),
        (H100, {"attention": "splash"}, "xla", "H100"),
    ],
)
def test_a_model_gets_the_kernel_of_its_device_or_learns_why_not(device, changes, kernel, names):
    choice = choose_kernel(ModelConfig(**FITTING | changes), device)
    assert choice.kernel == kernel
    assert names in choice.note and bool(choice.note) == bool(names)


def as_released(config):
    """Return a configuration as it loads from the file of a release that had neither ``auto`` nor the later keys."""
    text = re.sub(r"(?m)^(remat_policy|grad_reduction) = .*\n", "", to_toml(config))
    return from_toml(text.replace('attention = "auto"', 'attention = "xla"'))


def test_a_stored_run_keeps_its_kernel_its_remat_and_its_sums():
    config = wb.preset("llama-1b").set({"inner.mesh": "data=4"})
    assert diff(config, as_released(config)) == {
        "model.attention": ("auto", "xla"),
        "model.remat_policy": ("keep_matmuls", "full"),
        "inner.grad_reduction": ("step", "micro_batch"),
    }


@pytest.mark.parametrize(("name", "matters"), [("tiny-4", False), ("llama-20m", True)])
def test_the_earlier_default_is_a_difference_only_where_a_kernel_could_run(name, matters):
    config = wb.preset(name)
    stored = as_released(config)
    assert bool(diff(starting_point(stored), stored)) == matters
    assert (claims_of(stored) != claims_of(config)) == matters


def test_a_stored_run_of_a_script_loads():
    assert as_released(wb.RunConfig().set(script=["python", "train.py"])).model.attention == "xla"
