"""The attention kernel on the device of this process.

Only learners refuse an explicitly named kernel that their device does not support. The syncer, the evaluator and a
replay accept the setting.

On an accelerator, the fingerprint records the kernel as ``attention``. A replay with another kernel reports this as the
first possible reason why its bits differ.
"""

from copy import replace

import jax

from workbench.config import ModelConfig
from workbench.config.attention import AUTO, CUDNN, XLA, DeviceFacts, KernelChoice, choose_kernel
from workbench.errors import ConfigError
from workbench.host.jax_internals import read_cudnn_version
from workbench.training.devices.environment import is_deterministic
from workbench.utils.call_scope import work_devices, work_variable


def device_here() -> DeviceFacts:
    """Return the facts of the device that this process computes on; this creates JAX's backend."""
    device = work_devices()[0]
    if "cuda" not in device.client.platform_version:
        return DeviceFacts(device.device_kind)
    deterministic = is_deterministic(work_variable("XLA_FLAGS"))
    return DeviceFacts(device.device_kind, float(device.compute_capability), read_cudnn_version(), deterministic)


def _choice_here(model: ModelConfig) -> KernelChoice:
    if model.precision == "default" and jax.config.jax_default_matmul_precision:  # it would reach the kernel too
        model = replace(model, precision=str(jax.config.jax_default_matmul_precision))
    return choose_kernel(model, device_here())


def kernel_here(model: ModelConfig) -> str:
    return _choice_here(model).kernel


def kernel_note(model: ModelConfig) -> str:
    """Return why a model's attention falls back to a slower kernel here; "" if it does not."""
    return _choice_here(model).note


def with_kernel(model: ModelConfig, kernel: str) -> ModelConfig:
    """Return the model that computes attention by a kernel. For the layers, ``auto`` is XLA's."""
    is_same = model.custom or (model.attention, kernel) == (AUTO, XLA)
    return model if is_same else replace(model, attention=kernel)


def check_kernel(model: ModelConfig, device: DeviceFacts | None = None) -> None:
    """Raise `ConfigError` if ``model.attention`` names a kernel that a device lacks; by default, this process's."""
    device = device or device_here()
    if model.attention not in (AUTO, XLA, device.kernel):
        needed = "an NVIDIA GPU from Ampere on" if model.attention == CUDNN else "a TPU from v4 on"
        line = f"model.attention = {model.attention} needs {needed}, and this learner has {device.kind}"
        raise ConfigError(f"{line}; try model.attention=auto", code="conflict", key="model.attention")
