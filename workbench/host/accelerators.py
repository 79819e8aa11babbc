"""GPUs, MIG instances and TPU chips of this host, found without loading their runtime, which forks do not survive."""

from __future__ import annotations

import importlib.util
import re
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import cache
from importlib.metadata import PackageNotFoundError, version
from pathlib import Path
from typing import NamedTuple

from workbench.utils.environ import user_environment
from workbench.utils.formatting import byte_size

CUDA, ROCM, TPU = "cuda", "rocm", "tpu"
SYSFS = Path("/sys")
QUERY_LIMIT_S = 20.0
CUDA_DRIVER_MIN = 525
"""Oldest NVIDIA driver that runs JAX's CUDA 12 plugin."""

PLUGINS = {
    CUDA: ("jax_cuda13_plugin", "jax_cuda12_plugin"),
    ROCM: ("jax_rocm7_plugin", "jax_rocm60_plugin"),
    TPU: ("libtpu", "libtpu_nightly"),
}
"""Packages with which JAX uses each platform."""
CUDA_LIBRARIES = ("nvidia_cublas", "nvidia_cublas_cu12", "nvidia_cudnn_cu12", "nvidia_cudnn_cu13")
INSTALL = {CUDA: "pip install 'jax[cuda12]'", ROCM: "pip install 'jax[rocm7-local]'", TPU: "pip install 'jax[tpu]'"}
SELECTED_BY = {
    CUDA: ("CUDA_VISIBLE_DEVICES",),
    ROCM: ("HIP_VISIBLE_DEVICES", "CUDA_VISIBLE_DEVICES"),
    TPU: ("TPU_VISIBLE_CHIPS",),
}
"""Variables that choose among a platform's devices; the first one that is set counts."""

GOOGLE = "0x1ae0"
TPU_CHIPS = {
    "0x0027": ("TPU v2 or v3", 2),
    "0x005e": ("TPU v4", 1),
    "0x0062": ("TPU v5p", 1),
    "0x0063": ("TPU v5e", 1),
    "0x006f": ("TPU v6e", 1),
    "0x0076": ("TPU7x", 2),
}
"""Name and JAX devices of a chip, by its PCI device id."""
MIG_LINE = re.compile(r"\s+MIG (\S+)\s+Device\s+(\d+): \(UUID: (MIG-[^)]+)\)")


class Accelerator(NamedTuple):
    """A GPU, a MIG instance or a TPU chip.

    ``number`` is for people, ``id`` for the platform's variable in `SELECTED_BY`. ``memory`` [bytes] is 0 if unknown.
    JAX sees it as ``devices`` devices.
    """

    platform: str
    number: str
    id: str
    name: str
    memory: int = 0
    driver: str = ""
    devices: int = 1

    @property
    def kind(self) -> str:
        if self.platform == TPU:
            return "TPU chip"
        return "MIG instance" if self.id.startswith("MIG-") else "GPU"

    @property
    def description(self) -> str:
        return f"{self.name}, {byte_size(self.memory, 'GB', '.0f')}" if self.memory else self.name


@cache
def installed() -> tuple[Accelerator, ...]:
    """Return the accelerators of this host; with several platforms, those of one that has its plugin."""
    platforms = [tuple(devices) for devices in (_nvidia(), _amd(), _tpu_chips()) if devices]
    return max(platforms, key=lambda devices: has_plugin(devices[0].platform), default=())


def visible() -> tuple[Accelerator, ...]:
    """Return the accelerators that the user's or the scheduler's variables leave, in their order."""
    devices, environment = installed(), user_environment()
    if not devices:
        return ()
    platform = devices[0].platform
    if platform == ROCM and "ROCR_VISIBLE_DEVICES" in environment:  # HIP counts among those that ROCr leaves
        count = len(_listed(environment["ROCR_VISIBLE_DEVICES"]))
        devices = tuple(gpu._replace(number=str(n), id=str(n)) for n, gpu in enumerate(devices[:count]))
    chosen = next((environment[name] for name in SELECTED_BY[platform] if name in environment), None)
    return devices if chosen is None else tuple(_selected(devices, _listed(chosen)))


def usable() -> tuple[Accelerator, ...]:
    """Return the accelerators that JAX will use."""
    return () if why_unused() else visible()


def why_unused() -> str:
    """Return why JAX leaves the visible accelerators idle, and the remedy; "" if it uses them, or there are none."""
    if not (devices := visible()):
        return ""
    platform, platforms = devices[0].platform, user_environment().get("JAX_PLATFORMS", "")
    if platforms and platforms.split(",")[0] not in (platform, TPU if platform == TPU else "gpu"):
        return f"JAX_PLATFORMS={platforms} says so; unset it"
    return "" if has_plugin(platform) else f"JAX has no plugin for it; type {INSTALL[platform]}"


def has_plugin(platform: str) -> bool:
    if platform == TPU and "TPU_LIBRARY_PATH" in user_environment():
        return True
    return any(importlib.util.find_spec(name) or _version(name) for name in PLUGINS[platform])


@cache
def plugin_versions() -> str:
    """Return the versions of the installed plugins and of the libraries with their kernels."""
    names = [*(name for names in PLUGINS.values() for name in names), *CUDA_LIBRARIES]
    return ", ".join(f"{name} {number}" for name in names if (number := _version(name)))


def missing_extra() -> str:
    """Return the extra of this package that would put the accelerators to use, "" if none would."""
    devices = visible()
    if not devices or has_plugin(devices[0].platform) or user_environment().get("JAX_PLATFORMS") == "cpu":
        return ""
    platform, driver = devices[0].platform, devices[0].driver.partition(".")[0]
    too_old = driver.isdecimal() and int(driver) < CUDA_DRIVER_MIN
    return "" if platform == ROCM or too_old else platform  # ROCm's plugin must match the system's ROCm


def _version(package: str) -> str:
    try:
        return version(package)
    except PackageNotFoundError:
        return ""


def _listed(text: str) -> list[str]:
    return [word.strip() for word in text.split(",") if word.strip()]


def _selected(devices: Sequence[Accelerator], words: Sequence[str]) -> Iterator[Accelerator]:
    """Yield the devices that a list names, up to its first invalid entry, as CUDA does."""
    for word in words:
        is_uuid = word[0].isalpha()
        named = [device for device in devices if (device.id.startswith(word) if is_uuid else device.number == word)]
        instances = [device for device in devices if device.number.startswith(f"{word}:")]
        if named:
            yield named[0]._replace(id=word)  # CUDA may number the GPUs in another order than nvidia-smi
        elif instances:
            yield from instances
        elif word.startswith("MIG-"):  # older drivers spell it MIG-GPU-UUID/1/0
            yield devices[0]._replace(number=word, id=word, memory=0)
        else:
            return


def _nvidia_smi(*flags: str) -> list[str]:
    try:
        done = subprocess.run(["nvidia-smi", *flags], capture_output=True, text=True, timeout=QUERY_LIMIT_S, check=True)
    except (OSError, subprocess.SubprocessError):
        return []
    return done.stdout.splitlines()


def _nvidia() -> list[Accelerator]:
    """Return the NVIDIA GPUs, and in place of a partitioned one its MIG instances."""
    lines = _nvidia_smi("--query-gpu=index,uuid,name,memory.total,driver_version", "--format=csv,noheader,nounits")
    rows = [[word.strip() for word in line.split(",")] for line in lines if line.count(",") == 4]
    gpus = {
        number: Accelerator(CUDA, number, uuid, name, int(mib) << 20 if mib.isdecimal() else 0, driver)
        for number, uuid, name, mib, driver in rows  # unified memory and containers with MIG give no number
    }
    instances: dict[str, list[Accelerator]] = {number: [] for number in gpus}
    parent = ""
    for line in _nvidia_smi("-L") if gpus else ():
        if heading := re.match(r"GPU (\d+):", line):
            parent = heading[1]
        elif (mig := MIG_LINE.match(line)) and parent in gpus:
            name = f"{gpus[parent].name} MIG {mig[1]}"
            instances[parent].append(gpus[parent]._replace(number=f"{parent}:{mig[2]}", id=mig[3], name=name, memory=0))
    return [device for number, gpu in gpus.items() for device in instances[number] or [gpu]]


def _amd() -> list[Accelerator]:
    """Return the AMD GPUs: the nodes of the kernel driver's topology that have SIMD units and may be read."""
    gpus: list[Accelerator] = []
    for node in sorted(SYSFS.glob("class/kfd/kfd/topology/nodes/[0-9]*"), key=lambda node: int(node.name)):
        with suppress(OSError):
            properties = dict(re.findall(r"(\w+) (\d+)", (node / "properties").read_text(encoding="ascii")))
            if int(properties.get("simd_count", 0)):
                gpus.append(Accelerator(ROCM, str(len(gpus)), str(len(gpus)), "AMD GPU"))
    return gpus


def _tpu_chips() -> list[Accelerator]:
    chips: list[Accelerator] = []
    for function in sorted(SYSFS.glob("bus/pci/devices/*.0")):
        with suppress(OSError, KeyError):
            if (function / "vendor").read_text(encoding="ascii").strip() == GOOGLE:
                name, devices = TPU_CHIPS[(function / "device").read_text(encoding="ascii").strip()]
                chips.append(Accelerator(TPU, str(len(chips)), str(len(chips)), name, devices=devices))
    return chips
