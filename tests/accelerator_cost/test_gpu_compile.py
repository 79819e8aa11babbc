"""The steps that GPUs get, lowered without the plugin; ``make test-gpu-compile`` compiles them."""

import json
import re
import subprocess
import sys

import jax
import pytest
from jax._src.cudnn import fused_attention_stablehlo

from tests.gpu_compile import SELFTEST, cases
from workbench.accelerator_cost.gpu_compile import learners_that_fit, lower_step
from workbench.accelerator_cost.gpu_facts import GPUS, target_config
from workbench.config.presets import PRESETS
from workbench.host.cores import size_of


def lowered_steps():
    """Return facts of the steps in bf16, cut to one layer; `test_lowering` has those in float32."""
    jax.config.update("jax_num_cpu_devices", 4)
    fused_attention_stablehlo.check_cudnn_version = lambda: 91000
    steps = []
    for name, config in cases():
        if config.model.dtype != "bf16":
            continue
        devices = jax.devices()[: size_of(config.inner.mesh)]
        for target in GPUS if name == SELFTEST else ("t4", "h100"):
            text = lower_step(config.set({"model.layers": 1}), GPUS[target], devices).as_text()
            steps.append(
                {
                    "target": target,
                    "devices": len(devices),
                    "partitions": int(re.search(r"mhlo.num_partitions = (\d+)", text)[1]),
                    "names_algorithm": "algorithm =" in text,
                    "calls_cudnn": "__cudnn$fmha" in text or "dot_product_attention_fwd" in text,
                    "donates": "tf.aliasing_output" in text or "jax.buffer_donor" in text,
                }
            )
    return steps


@pytest.fixture(scope="module")
def steps(real_processes):
    """A process of its own, since the number of CPU devices is fixed at their first use."""
    code = "import json, tests.accelerator_cost.test_gpu_compile as test; print(json.dumps(test.lowered_steps()))"
    process = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True)
    assert process.returncode == 0, process.stderr[-3000:]
    return json.loads(process.stdout.splitlines()[-1])


def test_the_make_target_has_every_preset_alone_and_on_a_mesh():
    listed = [(name, bool(config.inner.mesh)) for names, config in cases() for name in names.split(", ")]
    assert sorted(listed) == sorted((name, mesh) for name in (SELFTEST, *PRESETS) for mesh in (False, True))


def test_the_description_for_xla_has_the_capability_and_the_version_of_cudnn():
    numbers = {name: re.findall(r"(?:major|minor|patch): (\d+)", target_config(GPUS[name], 91002)) for name in GPUS}
    assert numbers["t4"] == ["7", "5", "9", "10", "2"] and numbers["h100"][:2] == ["9", "0"]


@pytest.mark.parametrize(("memory", "learners"), [(64e9, 0), (26.5e9, 2), (1e6, 33)])
def test_learners_fit_by_their_step_and_by_their_cuda_context(memory, learners):
    assert learners_that_fit(int(memory), GPUS["h100"]) == learners
