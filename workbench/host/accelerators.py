"""GPUs, MIG instances and TPU chips of this host, found without loading their runtime, which forks do not survive.

GPUs are listed by ``nvidia-smi``, which is also looked for where GKE and WSL put it, and TPU chips by their PCI ids. If
``nvidia-smi`` ends with an error, the GPUs that it lists are used. If it lists none, each node ``/dev/nvidiaN`` counts
as a GPU, whose MIG instances and memory are unknown. With only the driver, or a TPU of an unknown kind, learners train
on the CPU, or with ``JAX_PLATFORMS=cuda,cpu`` or ``tpu,cpu`` on whatever JAX finds, without placement.

``nvidia-smi`` numbers GPUs by their PCI bus id. CUDA puts the fastest first, unless ``CUDA_DEVICE_ORDER=PCI_BUS_ID``.
So a process gets its GPUs by UUID, or else with `listed_order`.
"""

import importlib.util
import math
import os
import re
import shutil
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import NamedTuple

from workbench.host.plugins import (
    cuda_plugin_packages,
    has_other_plugin,
    mismatch_line,
    mismatched_plugins,
    package_version,
    surplus_packages,
)
from workbench.utils.environ import user_environment
from workbench.utils.formatting import byte_size

CUDA = "cuda"
ROCM = "rocm"
TPU = "tpu"
SYSFS = Path("/sys")
DEV = Path("/dev")
NVIDIA_TOOL_FOLDERS = ("/usr/local/nvidia/bin", "/usr/lib/wsl/lib")
"""Folders of ``nvidia-smi`` on GKE and WSL, which are often off the path."""
NVIDIA_CONTROL_NODES = ("nvidiactl", "dxg")
"""Device nodes at which JAX tries CUDA, although they prove no GPU."""
GPU_QUERY = ("--query-gpu=index,uuid,name,memory.total,driver_version", "--format=csv,noheader,nounits")
GPU_ROW = re.compile(r"(\d+), *([^,\[ ]+), *([^,]*), *([^,]*), *([^,]*)")
"""A GPU in the answer to `GPU_QUERY`; a lost one has an error in brackets for its UUID."""
QUERY_LIMIT_S = 20.0
MPS_FOLDER = "/tmp/nvidia-mps"
"""Folder of the sockets of CUDA's Multi-Process Service, unless ``CUDA_MPS_PIPE_DIRECTORY`` is set."""
CUDA_DRIVER_MIN = 525
"""Oldest NVIDIA driver that runs JAX's CUDA 12 plugin."""
CUDA13_DRIVER_MIN = 580
CUDA13_COMPUTE_CAPABILITY_MIN = 7.5

PLUGINS = {
    CUDA: ("jax_cuda13_plugin", "jax_cuda12_plugin"),
    ROCM: ("jax_rocm10_plugin", "jax_rocm7_plugin", "jax_rocm60_plugin"),
    TPU: ("libtpu", "libtpu_nightly"),
}
"""Packages with which JAX uses each platform."""
OTHER_PLATFORMS = ("gpu", "proxy")
"""Further names that JAX knows without a plugin."""
PLUGIN_OF_EXTRA = {
    "cuda12": "jax-cuda12-plugin",
    "cuda13": "jax-cuda13-plugin",
    CUDA: "jax-cuda12-plugin",
    TPU: "libtpu",
}
"""Plugin that each extra of this package installs."""
CUDA_LIBRARIES = ("nvidia_cublas", "nvidia_cublas_cu12", "nvidia_cudnn_cu12", "nvidia_cudnn_cu13")
INSTALL = {CUDA: "pip install 'jax[cuda12]'", ROCM: "pip install 'jax[rocm7-local]'", TPU: "pip install 'jax[tpu]'"}
SELECTED_BY = {
    CUDA: ("CUDA_VISIBLE_DEVICES",),
    ROCM: ("HIP_VISIBLE_DEVICES", "CUDA_VISIBLE_DEVICES"),
    TPU: ("TPU_VISIBLE_CHIPS",),
}
"""Variables that choose among a platform's devices; the first one that is set counts."""
DEVICE_ORDER = "CUDA_DEVICE_ORDER"
PCI_ORDER = "PCI_BUS_ID"

GOOGLE = "0x1ae0"
TPU_CHIPS = {
    "0x0027": ("TPU v2 or v3", 2),
    "0x005e": ("TPU v4", 1),
    "0x0062": ("TPU v5p", 1),
    "0x0063": ("TPU v5e", 1),
    "0x006f": ("TPU v6e", 1),
    "0x0076": ("TPU7x", 2),
    "0x007c": ("TPU8t", 1),
    "0x0083": ("TPU8i", 2),
}
"""Name and JAX devices of a chip, by its PCI device id."""
ACCELERATOR_CLASSES = ("0xff", "0x12")
"""PCI classes "unassigned" and "processing accelerator", which tell a TPU from Google's disks and network cards."""
SLICE_VARIABLES = ("TPU_PROCESS_BOUNDS", "TPU_PROCESS_ADDRESSES", "TPU_HOST_BOUNDS", "TPU_WORKER_HOSTNAMES")
"""Variables that tell the size of a TPU slice: first those that a user sets, then those of GKE."""
MIG_LINE = re.compile(r"\s+MIG (\S+)\s+Device\s+(\d+): \(UUID: (MIG-[^)]+)\)")


class Accelerator(NamedTuple):
    """A GPU, a MIG instance or a TPU chip.

    ``number`` is for people, ``id`` for the platform's variable in `SELECTED_BY`. ``memory`` [bytes] is 0 if unknown.
    JAX sees it as ``devices`` devices. ``trouble`` says what went wrong when it was listed. If it
    ``is_exclusive``, it serves one process at a time: a TPU chip, or a GPU in compute mode ``EXCLUSIVE_PROCESS``.
    """

    platform: str
    number: str
    id: str
    name: str
    memory: int = 0
    driver: str = ""
    devices: int = 1
    trouble: str = ""
    is_exclusive: bool = False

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
    devices = installed()
    if not devices:
        return ()
    environment = user_environment()
    platform = devices[0].platform
    if platform == ROCM and "ROCR_VISIBLE_DEVICES" in environment:  # HIP counts among those that ROCr leaves
        count = len(_listed(environment["ROCR_VISIBLE_DEVICES"]))
        devices = tuple(gpu._replace(number=str(n), id=str(n)) for n, gpu in enumerate(devices[:count]))
    chosen = next((environment[name] for name in SELECTED_BY[platform] if name in environment), None)
    return devices if chosen is None else tuple(_selected(devices, _listed(chosen)))


def usable() -> tuple[Accelerator, ...]:
    """Return the accelerators that JAX will use."""
    return () if why_unused() else visible()


def listed_order() -> dict[str, str]:
    """Return the variable with which CUDA numbers all GPUs as `visible` does; none if the user orders or selects them.

    The numbers in a user's ``CUDA_VISIBLE_DEVICES`` count in CUDA's order, so another order would select other GPUs.
    """
    has_cuda = any(device.platform == CUDA for device in installed())
    is_chosen = not user_environment().keys().isdisjoint([DEVICE_ORDER, *SELECTED_BY[CUDA]])
    return {DEVICE_ORDER: PCI_ORDER} if has_cuda and not is_chosen else {}


def numbering_trouble() -> str:
    """Return a warning if the user's numbers may mean other GPUs to CUDA than to ``nvidia-smi``, else ""."""
    models = {device.name for device in installed() if device.platform == CUDA and device.kind == "GPU"}
    has_numbers = any(device.id.isdecimal() for device in visible())
    if len(models) < 2 or not has_numbers or user_environment().get(DEVICE_ORDER) == PCI_ORDER:
        return ""
    return (
        "this host has unequal GPUs, so the numbers in CUDA_VISIBLE_DEVICES may select others than nvidia-smi lists "
        f"under them, and names and memory may be wrong; set {DEVICE_ORDER}={PCI_ORDER}, or select them by UUID"
    )


def are_exclusive(devices: Sequence[Accelerator]) -> bool:
    """Return whether processes must not share these accelerators; on a host with both kinds none is shared."""
    return any(device.is_exclusive for device in devices)


def why_unused(with_install: bool = True) -> str:
    """Return why JAX leaves the visible accelerators idle, and the remedy; "" if it uses them, or there are none."""
    if not (devices := visible()):
        return ""
    platform = devices[0].platform
    platforms = user_environment().get("JAX_PLATFORMS", "")
    if platforms and platforms.split(",")[0] not in (platform, TPU if platform == TPU else "gpu"):
        return f"JAX_PLATFORMS={platforms} says so; unset it"
    if has_plugin(platform):
        return ""
    remedy = f"; type {plugin_install_command(platform)}" if with_install else ""
    return f"JAX has no plugin for it{remedy}"


def why_platforms_fail() -> str:
    """Return why JAX cannot start on this host with the user's ``JAX_PLATFORMS``; "" if it may.

    JAX needs every platform in that list, except that it passes over CUDA without a GPU.
    """
    platforms = user_environment().get("JAX_PLATFORMS", "")
    names = set(platforms.split(",")) - {"cpu"}
    if not platforms or not names:
        return ""
    if (unknown := names - {*PLUGINS, *OTHER_PLATFORMS}) and not has_other_plugin():
        return f"JAX knows no platform {min(unknown)!r}; allowed: cpu, {', '.join(PLUGINS)}"
    if installed() or why_unlisted() or any((DEV / node).exists() for node in NVIDIA_CONTROL_NODES):
        return ""
    if platforms == CUDA:
        return "this host has no NVIDIA GPU"
    if TPU in names and not has_plugin(TPU):
        return "this host has no TPU"
    return "this host has no GPU" if names & {"gpu", ROCM} and not has_other_plugin() else ""


@cache
def why_unlisted() -> str:
    """Return why no accelerator is listed on a host that shows signs of one, else ""."""
    if installed():
        return ""
    if unknown := sorted({device for device, kind in _google_devices() if kind.startswith(ACCELERATOR_CLASSES)}):
        return f"this host has a TPU of a kind that the workbench does not know (PCI device {', '.join(unknown)})"
    has_driver = _nvidia_tool() or any((DEV / node).exists() for node in NVIDIA_CONTROL_NODES)
    if has_driver and has_plugin(CUDA):
        return f"no NVIDIA GPU could be listed: {_nvidia_smi(*GPU_QUERY)[1] or 'nvidia-smi names none'}"
    return ""


def identity_of(device: Accelerator) -> str:
    """Return a name that a device has in all processes, however their variables spell or number it."""
    if device.platform == ROCM and (chosen := _listed(user_environment().get("ROCR_VISIBLE_DEVICES", ""))):
        return chosen[int(device.number)]
    return next((listed.id for listed in installed() if listed.number == device.number), device.id)


def free_device_memory() -> dict[str, int]:
    """Return the memory that no process of any user has taken, by `identity_of`; only NVIDIA's GPUs tell [bytes]."""
    if not any(device.platform == CUDA and device.memory for device in installed()):
        return {}
    lines, _ = _nvidia_smi("--query-gpu=uuid,memory.free", "--format=csv,noheader,nounits")
    return {row[1]: int(row[2]) << 20 for line in lines if (row := re.fullmatch(r"([\w-]+), *(\d+)", line.strip()))}


def slice_hosts() -> tuple[int, str]:
    """Return the hosts for which the TPU runtime will wait, and the variable that says so; 0 if none does."""
    environment = user_environment()
    slices = environment.get("MEGASCALE_NUM_SLICES", "")
    for name in SLICE_VARIABLES:
        words = _listed(environment.get(name, ""))
        is_shape = name.endswith("BOUNDS")
        if words and (not is_shape or all(map(str.isdecimal, words))):
            hosts = math.prod(map(int, words)) if is_shape else len(words)
            return hosts * (int(slices) if slices.isdecimal() else 1), name
    return 0, ""


def has_plugin(platform: str) -> bool:
    if platform == TPU and "TPU_LIBRARY_PATH" in user_environment():
        return True
    return any(importlib.util.find_spec(name) or package_version(name) for name in PLUGINS[platform])


@cache
def plugin_versions() -> str:
    """Return the versions of the installed plugins and of the libraries with their kernels."""
    names = [*(name for names in PLUGINS.values() for name in names), *CUDA_LIBRARIES]
    return ", ".join(f"{name} {number}" for name in names if (number := package_version(name)))


def cuda_version() -> int:
    """Return the major version of CUDA to use: 13 if JAX or PyTorch has it already and the GPUs run it, else 12."""
    has_only_libraries = package_version("nvidia-cudnn-cu13") and not cuda_plugin_packages(12)
    has_cuda13 = cuda_plugin_packages(13) or has_only_libraries
    return 13 if has_cuda13 and not _why_only_cuda12() else 12


def cuda_conflicts() -> dict[str, str]:
    """Return why the plugin of a CUDA other than `cuda_version` must go, by its package."""
    cuda = cuda_version()
    if not (surplus := surplus_packages(cuda)):
        return {}
    if cuda_plugin_packages(cuda):
        return {surplus[0]: f"is installed beside the plugin for CUDA {cuda}, and JAX loads either by chance"}
    return {surplus[0]: _why_only_cuda12()}


def plugin_trouble(platform: str) -> str:
    """Return what is wrong with the installed plugin of a platform, and the remedy; "" if nothing is."""
    if platform == CUDA and (conflicts := cuda_conflicts()):
        package, problem = conflicts.popitem()
        return f"{package} {problem}; `workbench doctor` prints the command that mends it"
    return mismatch_line(platform)


def plugin_install_command(platform: str) -> str:
    """Return the shell command for an environment that has no plugin for a platform."""
    return f"pip install 'jax[cuda{cuda_version()}]'" if platform == CUDA else INSTALL[platform]


def missing_extra() -> str:
    """Return the extra of this package that would put the accelerators to use, "" if none would."""
    devices = visible()
    if not devices or user_environment().get("JAX_PLATFORMS") == "cpu":
        return ""
    platform = devices[0].platform
    driver = devices[0].driver.partition(".")[0]
    if platform == CUDA and cuda_conflicts():  # an extra removes nothing, so it would leave two plugins
        return ""
    extra = f"cuda{cuda_version()}" if platform == CUDA else platform
    if has_plugin(platform) and PLUGIN_OF_EXTRA.get(extra) not in mismatched_plugins():
        return ""
    too_old = driver.isdecimal() and int(driver) < CUDA_DRIVER_MIN
    return "" if platform == ROCM or too_old else extra  # ROCm's plugin must match the system's ROCm


def _why_only_cuda12() -> str:
    """Return what CUDA 13 needs and this host's GPUs lack; "" without GPUs, as on a login node."""
    driver = next((device.driver for device in installed()), "")
    branch = driver.partition(".")[0]
    if not branch.isdecimal():
        return ""
    if CUDA_DRIVER_MIN <= int(branch) < CUDA13_DRIVER_MIN:
        return f"needs driver {CUDA13_DRIVER_MIN} or later, and this host has {driver}"
    lines, _ = _nvidia_smi("--query-gpu=compute_cap", "--format=csv,noheader")
    capability = max((float(line) for line in lines if re.fullmatch(r"\d+\.\d+", line.strip())), default=math.inf)
    if capability < CUDA13_COMPUTE_CAPABILITY_MIN:
        return f"needs compute capability {CUDA13_COMPUTE_CAPABILITY_MIN} or more, and this host has {capability}"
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
        elif word.startswith("MIG-") or (word.startswith("GPU-") and devices[0].trouble):
            # Older drivers spell it MIG-GPU-UUID/1/0, and device nodes tell no UUID.
            yield devices[0]._replace(number=word, id=word, memory=0)
        else:
            return


def _nvidia_tool() -> str | None:
    return shutil.which("nvidia-smi") or shutil.which("nvidia-smi", path=os.pathsep.join(NVIDIA_TOOL_FOLDERS))


def _nvidia_smi(*flags: str) -> tuple[list[str], str]:
    """Return the lines that ``nvidia-smi`` prints, and what went wrong; it lists healthy GPUs beside a broken one."""
    if (tool := _nvidia_tool()) is None:
        return [], "nvidia-smi is not on PATH"
    try:
        done = subprocess.run([tool, *flags], capture_output=True, text=True, errors="replace", timeout=QUERY_LIMIT_S)
    except subprocess.TimeoutExpired:
        return [], f"nvidia-smi gave no answer within {QUERY_LIMIT_S:g} s"
    except OSError as error:
        return [], f"{tool} cannot be started: {error.strerror}"
    lines = done.stdout.splitlines()
    if not done.returncode:
        return lines, ""
    complaints = [line.strip() for line in (*lines, *done.stderr.splitlines()) if not GPU_ROW.fullmatch(line)]
    cause = next((f" ({complaint:.200})" for complaint in complaints if complaint), "")
    return lines, f"nvidia-smi ended with exit code {done.returncode}{cause}"


def _nvidia() -> list[Accelerator]:
    """Return the NVIDIA GPUs, and in place of a partitioned one its MIG instances."""
    lines, trouble = _nvidia_smi(*GPU_QUERY)
    rows = [row.groups() for line in lines if (row := GPU_ROW.fullmatch(line.strip()))]
    if not rows:
        return _nvidia_nodes(trouble or "nvidia-smi names none")
    gpus = {
        number: Accelerator(CUDA, number, uuid, name, int(mib) << 20 if mib.isdecimal() else 0, driver, trouble=trouble)
        for number, uuid, name, mib, driver in rows  # unified memory and containers with MIG give no number
    }
    instances: dict[str, list[Accelerator]] = {number: [] for number in gpus}
    parent = ""
    for line in _nvidia_smi("-L")[0]:
        if heading := re.match(r"GPU (\d+):", line):
            parent = heading[1]
        elif (mig := MIG_LINE.match(line)) and parent in gpus:
            name = f"{gpus[parent].name} MIG {mig[1]}"
            instances[parent].append(gpus[parent]._replace(number=f"{parent}:{mig[2]}", id=mig[3], name=name, memory=0))
    exclusive = _exclusive_gpus()
    devices = [device for number, gpu in gpus.items() for device in instances[number] or [gpu]]
    return [device._replace(is_exclusive=device.id in exclusive) for device in devices]


def _exclusive_gpus() -> set[str]:
    """Return the UUIDs of the GPUs that refuse a second process."""
    mps_folder = user_environment().get("CUDA_MPS_PIPE_DIRECTORY", MPS_FOLDER)
    if os.path.exists(os.path.join(mps_folder, "control")):  # its server is the one process, and has many clients
        return set()
    lines, _ = _nvidia_smi("--query-gpu=uuid,compute_mode", "--format=csv,noheader")
    return {row[1] for line in lines if (row := re.fullmatch(r"([\w-]+), *Exclusive_Process", line.strip()))}


def _nvidia_nodes(trouble: str) -> list[Accelerator]:
    """Return a GPU for each device node that this process may use; CUDA numbers those from 0."""
    count = sum(os.access(node, os.R_OK | os.W_OK) for node in DEV.glob("nvidia[0-9]*"))
    trouble = f"the GPUs were counted in {DEV}, since {trouble}"
    return [Accelerator(CUDA, str(n), str(n), "NVIDIA GPU", trouble=trouble) for n in range(count)]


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
    kinds = [TPU_CHIPS[device] for device, _ in _google_devices() if device in TPU_CHIPS]
    return [
        Accelerator(TPU, str(n), str(n), name, devices=devices, is_exclusive=True)
        for n, (name, devices) in enumerate(kinds)
    ]


def _google_devices() -> list[tuple[str, str]]:
    """Return id and class of Google's PCI devices."""
    functions = sorted(SYSFS.glob("bus/pci/devices/*.0"))
    googles = [function for function in functions if _attribute(function / "vendor") == GOOGLE]
    return [(_attribute(function / "device"), _attribute(function / "class")) for function in googles]


def _attribute(path: Path) -> str:
    try:
        return path.read_text(encoding="ascii").strip()
    except OSError:
        return ""
