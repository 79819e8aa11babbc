"""A learner's step, compiled by XLA for a GPU that is not here. It needs JAX's CUDA plugin, but no driver."""

from collections.abc import Sequence
from typing import Any, NamedTuple

import jax
import numpy as np
from jax.experimental import topologies
from jax.sharding import Mesh, NamedSharding, PartitionSpec, make_single_device_sharding

from workbench.accelerator_cost.gpu_facts import Gpu, target_config
from workbench.config import RunConfig
from workbench.config.attention import DeviceFacts, KernelChoice, choose_kernel
from workbench.config.capabilities import knows_step_cost
from workbench.errors import ConfigError
from workbench.host.accelerators import CUDA
from workbench.host.cores import DATA, parse_mesh, size_of
from workbench.host.jax_internals import assume_compute_capability, read_cudnn_version
from workbench.training.devices.concurrency import device_bytes, state_bytes
from workbench.training.devices.process_setup import MEMORY_SHARE
from workbench.training.devices.scheduler import CONTEXT_BYTES
from workbench.training.inner_step.attention import check_kernel
from workbench.training.inner_step.stages import plan_stage_layers
from workbench.training.inner_step.step import TrainStep, peak_bytes
from workbench.training.optim.optimizer_context import ZERO_INPUTS
from workbench.training.tensors.initial_weights import fragmentation_of

WITHOUT_DEVICE = {
    "xla_gpu_autotune_level": 0,
    "xla_gpu_enable_triton_gemm": False,
    "xla_gpu_enable_cub_radix_sort": False,
    "xla_gpu_experimental_disable_binary_libraries": True,
}
"""Options that turn off what XLA would have to ask a device: timings of kernels, and the workspaces of CUB and cuDNN.

XLA has a mode that builds cuDNN's graphs without a device, but cuDNN 9.30 refuses its description of the device.
"""


class CompiledStep(NamedTuple):
    """One GPU's part of a step: ``state`` is params and opt_state, ``memory`` the compiler's peak with them [bytes]."""

    attention: KernelChoice
    state: int
    memory: int


def compile_step(config: RunConfig, gpu: Gpu) -> CompiledStep:
    """Compile the step of a learner on such GPUs; JAX's platform in this process must be the CPU.

    It raises `ConfigError` for a script, for custom parts, and for a kernel that such a learner would refuse.
    """
    attention = kernel_on(config, gpu)
    devices = _absent_devices(config, gpu)
    options = WITHOUT_DEVICE | {"xla_gpu_deterministic_ops": config.machine.deterministic}
    compiled = lower_step(config, gpu, devices).compile(options)
    return CompiledStep(attention, state_bytes(_step_on(config, devices)), peak_bytes(compiled))


def fits_alone(config: RunConfig, gpu: Gpu) -> bool:
    """Return whether a learner fits on GPUs of its own; it compiles only if the step's inputs and outputs do."""
    step = _step_on(config, _absent_devices(config, gpu))
    limit = usable_bytes(gpu)
    new_params = device_bytes(step.shapes[0], step.shardings[0])
    return state_bytes(step) + new_params <= limit and compile_step(config, gpu).memory <= limit


def usable_bytes(gpu: Gpu) -> int:
    """Return the memory that the learners on a GPU have together."""
    return int(MEMORY_SHARE * gpu.memory)


def learners_that_fit(memory: int, gpu: Gpu) -> int:
    """Return the learners that can share a GPU, if each needs so many bytes; their CUDA contexts take of the rest."""
    return int(min(usable_bytes(gpu) // memory, (gpu.memory - usable_bytes(gpu)) // CONTEXT_BYTES))


def _absent_devices(config: RunConfig, gpu: Gpu) -> list[Any]:
    jax.devices()  # loads the plugin and its libraries
    shape = f"1x1x{size_of(config.inner.mesh)}"
    description = target_config(gpu, read_cudnn_version())
    return topologies.get_topology_desc(platform=CUDA, topology=shape, target_config=description).devices


def kernel_on(config: RunConfig, gpu: Gpu) -> KernelChoice:
    """Return the attention kernel of a learner on this GPU; `ConfigError` if its step cannot be compiled here."""
    if not knows_step_cost(config) or config.model.kind == "vit":
        line = "only built-in language models on a corpus can be compiled for a target"
        raise ConfigError(line, code="conflict", key="model.kind")
    device = DeviceFacts(gpu.kind, gpu.compute_capability)
    check_kernel(config.model, device)
    return choose_kernel(config.model, device)


def _step_on(config: RunConfig, devices: Sequence[Any]) -> TrainStep:
    """Return the step with ``inner.mesh`` on these devices."""
    axes = parse_mesh(config.inner.mesh)
    mesh = Mesh(np.reshape(devices, tuple(axes.values())), tuple(axes)) if len(devices) > 1 else None
    tensors = fragmentation_of(config).tensors
    return TrainStep(config.model, config.inner, tensors, mesh, stage_layers=plan_stage_layers(config, tensors))


def lower_step(config: RunConfig, gpu: Gpu, devices: Sequence[Any]) -> jax.stages.Lowered:
    """Return the step as a learner on such GPUs gives it to XLA; ``devices`` stand for them, and may be CPUs."""
    step = _step_on(config, devices)
    inner = config.inner
    micro_batches = (inner.gradient_accumulation_steps,) if inner.gradient_accumulation_steps > 1 else ()
    batch = jax.ShapeDtypeStruct((*micro_batches, inner.batch_size, config.model.seq_len + 1), np.int32)
    options: dict[str, Any] = {"donate_argnums": 1} if step.donates_on("gpu") else {}
    if step.mesh is None:
        options["in_shardings"] = make_single_device_sharding(devices[0])
    else:
        by_sequence = PartitionSpec(*[None for _ in micro_batches], DATA if DATA in step.mesh.shape else None)
        options["in_shardings"] = (*step.shardings, NamedSharding(step.mesh, by_sequence), None, step.frozen_shardings)
        options["out_shardings"] = (*step.shardings, None, None)
    jitted = jax.jit(step.get_function(kernel_on(config, gpu).kernel), **options)

    with assume_compute_capability(gpu.compute_capability):
        traced = jitted.trace(*step.shapes, batch, ZERO_INPUTS, step.frozen_shapes)
        return traced.lower(lowering_platforms=(CUDA,))
