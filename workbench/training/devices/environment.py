"""Environment of a run: everything that its bits depend on besides its inputs, and the best settings for a learner."""

import os
import platform
import sys
from collections.abc import Mapping
from functools import lru_cache
from pathlib import Path

import numpy as np
import xxhash

from workbench.config import ModelConfig
from workbench.errors import ConfigError
from workbench.host.accelerators import are_exclusive, plugin_versions, usable
from workbench.host.apple import chip_name
from workbench.host.cores import visible_cores
from workbench.host.jax_internals import has_backends
from workbench.host.libraries import LIBRARIES, library_versions
from workbench.host.plugins import package_version
from workbench.utils.call_scope import call_setup, work_variable

DETERMINISTIC = "--xla_gpu_deterministic_ops=true"
"""Flag of XLA without which sums on a GPU differ in their last bits from one time to the next."""

DEVICE_ENTRIES = ("device_kind", "plugin", "matmul_precision", "xla_flags", "attention", "jax_enable_x64")
"""Entries of the fingerprint that matter only where learners compute."""

MESH_ENTRY = "mesh"
"""Entry of a learner's fingerprint with the mesh of its process. A replay lays that mesh, so it is no difference."""

CODE_LAYERS = ("algorithms", "models", "datasets", "training")
"""Layers whose source decides the bits of weights."""
VARIABLE = "PJRT_NPROC"
FLAGS = "XLA_FLAGS"
PLATFORMS = "JAX_PLATFORMS"
PRECISION = "JAX_DEFAULT_MATMUL_PRECISION"
PREALLOCATE = "XLA_PYTHON_CLIENT_PREALLOCATE"
ON_DEMAND = {PREALLOCATE: "false"}


def fingerprint(*, device: bool = True, model: ModelConfig | None = None) -> dict[str, str]:
    """Return everything that two machines must share for bit-identical weights.

    Without ``device`` JAX is not asked for one, in processes that must not touch it. ``cpu_features`` is the xxh3-64 of
    the CPU's sorted flags, or on a Mac of the chip's name.
    ``nproc``, ``xla_flags`` and ``openblas_coretype`` are environment variables, empty if unset.
    ``flush_to_zero`` says whether numpy flushes denormals here; ``code`` is version and xxh3-64 of the source.
    ``plugin`` has the versions of an accelerator's runtime; ``matmul_precision`` is JAX's default, if one is set.
    With a ``model``, an accelerator adds ``attention``, its kernel; on a CPU that is always XLA's.
    ``jax_enable_x64`` is there only if that option is on.
    """
    device_kind = _work_device_kind() if device else ""
    entries = {
        **library_versions(),
        "device_kind": device_kind,
        "plugin": "" if device_kind in ("", "cpu") else plugin_versions(),
        "matmul_precision": _matmul_precision() if device else "",
        "machine": platform.machine(),
        "cpu_features": _cpu_features(),
        "visible_cores": str(visible_cores()),
        "nproc": thread_variable(),
        "xla_flags": work_variable(FLAGS),
        "openblas_coretype": os.environ.get("OPENBLAS_CORETYPE", ""),
        "flush_to_zero": str(_flushes_to_zero()).lower(),
        "code": code_version(),
    }
    if device and _uses_x64():
        entries["jax_enable_x64"] = "true"
    if model is not None and device_kind not in ("", "cpu"):
        from workbench.training.inner_step.attention import kernel_here  # loads JAX

        entries["attention"] = kernel_here(model)
    return entries


def differing_entries(there: Mapping[str, str], here: Mapping[str, str]) -> list[str]:
    """Return the names of the entries in which two fingerprints differ, sorted.

    Releases up to 0.13 did not record jax, flax and optax, so a library counts only if both have its version. Any other
    entry that is missing counts as empty.
    """
    unrecorded = {name for name in LIBRARIES if name not in there or name not in here}
    names = sorted({*there, *here} - unrecorded - {MESH_ENTRY})
    return [name for name in names if there.get(name, "") != here.get(name, "")]


@lru_cache(maxsize=1)
def code_version() -> str:
    """Return the version of the package and the xxh3-64 of the source that decides the bits of weights."""
    root = Path(__file__).parents[2]
    state = xxhash.xxh3_64()
    for layer in CODE_LAYERS:
        for path in sorted((root / layer).rglob("*.py")):
            state.update(path.relative_to(root).as_posix().encode())
            state.update(path.read_bytes())
    return f"{package_version('workbench')}+{state.hexdigest()}"


def _device_kind() -> str:
    import jax

    return jax.devices()[0].device_kind


def _work_device_kind() -> str:
    """Return the kind of device on which this thread computes, which a call may have chosen for itself."""
    devices = call_setup().devices
    return str(devices[0].device_kind) if devices else _device_kind()


def _matmul_precision() -> str:
    import jax

    return str(jax.config.jax_default_matmul_precision or "")


def _uses_x64() -> bool:
    import jax

    return bool(jax.config.jax_enable_x64)


def is_deterministic(xla_flags: str) -> bool:
    """Return whether XLA's flags ask for deterministic GPU kernels; the last mention counts."""
    mentions = [flag.partition("=") for flag in xla_flags.split()]
    values = [value for name, _, value in mentions if name == DETERMINISTIC.partition("=")[0]]
    return bool(values) and values[-1].lower() in ("", "true", "1")


def _cpu_features() -> str:
    try:
        text = Path("/proc/cpuinfo").read_text(errors="replace")
    except OSError:
        name = chip_name() or platform.processor()  # the latter is "arm" for all Apple chips
        return xxhash.xxh3_64_hexdigest(name.encode())
    for line in text.splitlines():
        if line.lower().startswith(("flags", "features")):
            return xxhash.xxh3_64_hexdigest(" ".join(sorted(line.partition(":")[2].split())).encode())
    return ""


def _flushes_to_zero() -> bool:
    denormal = np.array([1e-40], dtype=np.float32)
    return bool((denormal * np.float32(0.5))[0] == 0)


def thread_variables(threads: int | None) -> dict[str, str]:
    """Return the environment for a device with this many threads; empty if JAX decides."""
    return {} if threads is None else {VARIABLE: str(threads)}


def thread_variable() -> str:
    """Return the number of CPU threads that is set for this call or process, "" if there is none."""
    return work_variable(VARIABLE) or work_variable("NPROC")


def use_threads(threads: int | None) -> None:
    """Give the device of this process this many threads; None changes nothing.

    `ConfigError` if the device has been used before, with another number.
    """
    if threads is None or os.environ.get(VARIABLE) == str(threads):
        return
    if device_used():
        raise ConfigError(
            f"machine.threads = {threads} comes too late: this process has used its device, with {VARIABLE} "
            f"{os.environ.get(VARIABLE) or 'unset'}; allowed: a new process, or machine.threads = none"
        )
    os.environ.update(thread_variables(threads))


def device_used() -> bool:
    """Return whether JAX has looked for its devices in this process, so that their threads exist."""
    return "jax" in sys.modules and has_backends()


def holds_accelerator() -> bool:
    """Return whether this process has made its backend on accelerators, which it keeps until it ends."""
    return device_used() and _device_kind() != "cpu"


def holds_exclusive_devices() -> bool:
    """Return whether this process computes on accelerators that no other process can use then."""
    kind = _work_device_kind()
    return kind.startswith("TPU") or (kind != "cpu" and are_exclusive(usable()))
