"""Choice of the attention kernel: which one a device has, and which models each can take."""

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
        if self.kind in OLD_TPUS:
            return XLA
        if self.kind.startswith("TPU"):
            return SPLASH
        if self.compute_capability >= AMPERE:
            return CUDNN
        return XLA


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
    if not _has_kernel(model):
        return KernelChoice(XLA)
    if model.dtype == "bf16" and 0 < device.compute_capability < AMPERE:
        return KernelChoice(
            PLAIN,
            f"attention falls back to plain products, which keep all scores in memory: the {device.kind} has compute "
            f"capability {device.compute_capability:.1f}, and below {AMPERE:.1f} XLA computes all bf16 products in "
            "float32",
        )

    kernel = model.attention
    if kernel == AUTO:
        kernel = device.kernel
    if need := _find_unmet_need(kernel, model, device):
        return KernelChoice(XLA, fallback_note(kernel, need))
    return KernelChoice(kernel)


def fallback_note(kernel: str, need: str) -> str:
    return f"attention falls back to XLA's kernel, which keeps all scores in memory: {kernel} needs {need}"


def _find_unmet_need(kernel: str, model: ModelConfig, device: DeviceFacts) -> str | None:
    """Return what a kernel needs to run a model on a device, in words; None if it can."""
    if kernel == XLA:
        return None
    if kernel != device.kernel:
        return f"another device than {device.kind}"
    if kernel == SPLASH:
        return _find_splash_need(model)
    return _find_cudnn_need(model, device)


def _find_splash_need(model: ModelConfig) -> str | None:
    if model.seq_len % SPLASH_TILE:
        return f"a multiple of {SPLASH_TILE} as model.seq_len, not {model.seq_len}"
    if (head_size := _head_size(model)) not in SPLASH_HEAD_SIZES:
        return f"a head size among {', '.join(map(str, SPLASH_HEAD_SIZES))}, not {head_size}"
    if model.precision != "default":
        return f"model.precision = default, not {model.precision}"
    return None


def _find_cudnn_need(model: ModelConfig, device: DeviceFacts) -> str | None:
    if model.dtype != "bf16":
        return f"model.dtype = bf16, not {model.dtype}"
    is_blackwell = int(device.compute_capability) == BLACKWELL
    if is_blackwell and device.deterministic and device.cudnn_version < DETERMINISTIC_ON_BLACKWELL:
        major, minor = divmod(device.cudnn_version // 100, 100)
        return f"cuDNN 9.18 on the {device.kind}, not {major}.{minor}, or machine.deterministic = false"
    head_size = _head_size(model)
    head_size_max = 128
    if device.compute_capability >= HOPPER:
        head_size_max = 256
    if head_size % 8 or head_size > head_size_max:
        return f"a multiple of 8 up to {head_size_max} as head size, not {head_size}"
    return None


def _head_size(model: ModelConfig) -> int:
    if model.kind != "gpt2":
        return model.head_size
    from workbench.config.hf.pretrained import facts_of

    facts = facts_of(model.origin or model.pretrained)
    return facts["n_embd"] // facts["n_head"]
