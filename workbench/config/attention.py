"""Choice of the attention kernel: which one a device has, and which models each can take."""

from __future__ import annotations

from typing import NamedTuple

from workbench.config.groups import ModelConfig

AUTO = "auto"
XLA = "xla"
SPLASH = "splash"
CUDNN = "cudnn"
PLAIN = "plain"
"""Attention in float32, for a model in bf16 on a GPU before Ampere; it is no value of ``model.attention``."""
SPLASH_TILE = 128
"""Lanes of a TPU's vector registers; a block of splash attention is a multiple of them [tokens]."""
SPLASH_HEAD_SIZES = (64, 128, 192, 256)
OLD_TPUS = ("TPU v2", "TPU v3")
AMPERE = 8.0
"""Compute capability from which cuDNN has flash attention."""
HOPPER = 9.0
"""Compute capability from which it supports heads of up to 256 features."""
BLACKWELL = 10
"""Major compute capability of the B200 and its kin."""
DETERMINISTIC_ON_BLACKWELL = 91800
"""Version 9.18 of cuDNN, before which it refuses the deterministic backward pass of attention on those GPUs."""


class DeviceFacts(NamedTuple):
    """A device as JAX describes it.

    Only an NVIDIA GPU has a ``compute_capability``, and a ``cudnn_version`` as cuDNN counts it: 91002 is 9.10.2.
    ``deterministic`` is whether XLA must take deterministic kernels.
    """

    kind: str
    compute_capability: float = 0.0
    cudnn_version: int = 0
    deterministic: bool = False

    @property
    def kernel(self) -> str:
        """Its fastest attention kernel."""
        if self.kind.startswith("TPU"):
            return XLA if self.kind in OLD_TPUS else SPLASH
        return CUDNN if self.compute_capability >= AMPERE else XLA


class KernelChoice(NamedTuple):
    """The kernel that computes attention; ``note`` says why it is not the one that was meant, or is empty."""

    kernel: str
    note: str = ""


def depends_on_device(model: ModelConfig) -> bool:
    """Return whether ``model.attention = auto`` could mean another kernel than XLA's on some device."""
    return _has_kernel(model) and (model.dtype == "bf16" or model.seq_len % SPLASH_TILE == 0)


def _has_kernel(model: ModelConfig) -> bool:
    return not model.custom and model.numerics > 1


def choose_kernel(model: ModelConfig, device: DeviceFacts) -> KernelChoice:
    """Return the kernel of a model on a device: that of ``model.attention`` if it can run there, else XLA's.

    >>> model = ModelConfig(width=256, context=256)
    >>> [choose_kernel(model, DeviceFacts(kind)).kernel for kind in ("TPU v6 lite", "cpu")]
    ['splash', 'xla']
    """
    if _has_kernel(model) and model.dtype == "bf16" and 0 < device.compute_capability < AMPERE:
        return KernelChoice(PLAIN, _old_gpu_note(device))
    wanted = device.kernel if model.attention == AUTO else model.attention
    if wanted == XLA or not _has_kernel(model):
        return KernelChoice(XLA)
    if wanted != device.kernel:
        need = f"another device than {device.kind}"
    elif wanted == SPLASH:
        need = _splash_needs(model)
    else:
        need = _cudnn_needs(model, device)
    return KernelChoice(XLA, fallback_note(wanted, need)) if need else KernelChoice(wanted)


def fallback_note(kernel: str, need: str) -> str:
    return f"attention falls back to XLA's kernel, which keeps all scores in memory: {kernel} needs {need}"


def _old_gpu_note(device: DeviceFacts) -> str:
    return (
        f"attention falls back to plain products, which keep all scores in memory: the {device.kind} has compute "
        f"capability {device.compute_capability:.1f}, and below {AMPERE:.1f} XLA computes all bf16 products in float32"
    )


def _splash_needs(model: ModelConfig) -> str:
    if model.seq_len % SPLASH_TILE:
        return f"a multiple of {SPLASH_TILE} as model.seq_len, not {model.seq_len}"
    if (size := _head_size(model)) not in SPLASH_HEAD_SIZES:
        return f"a head size among {', '.join(map(str, SPLASH_HEAD_SIZES))}, not {size}"
    return "" if model.precision == "default" else f"model.precision = default, not {model.precision}"


def _cudnn_needs(model: ModelConfig, device: DeviceFacts) -> str:
    if model.dtype != "bf16":
        return f"model.dtype = bf16, not {model.dtype}"
    is_blackwell = int(device.compute_capability) == BLACKWELL
    if is_blackwell and device.deterministic and device.cudnn_version < DETERMINISTIC_ON_BLACKWELL:
        major, minor = divmod(device.cudnn_version // 100, 100)
        return f"cuDNN 9.18 on the {device.kind}, not {major}.{minor}, or machine.deterministic = false"
    size = _head_size(model)
    largest = 256 if device.compute_capability >= HOPPER else 128
    return f"a multiple of 8 up to {largest} as head size, not {size}" if size % 8 or size > largest else ""


def _head_size(model: ModelConfig) -> int:
    if model.kind != "gpt2":
        return model.head_size
    from workbench.config.hf.pretrained import facts_of

    facts = facts_of(model.origin or model.pretrained)
    return facts["n_embd"] // facts["n_head"]
