"""Hosts with accelerators that are not there: ``nvidia-smi``, sysfs, a plugin's metadata, and a backend on the CPU.

No plugin is ever loaded. The backend logs the set-up of each process, and lets one process at a time hold a TPU chip
or an exclusive GPU.
"""

import fcntl
import json
import os
import re
import threading
from importlib.metadata import requires, version
from pathlib import Path

import psutil

from workbench.host import accelerators

HOST = "STAND_IN_HOST"
PLUGIN = {"cuda": "jax_cuda12_plugin", "mig": "jax_cuda12_plugin", "rocm": "jax_rocm7_plugin", "tpu": "libtpu"}
CLEARED = ("JAX_PLATFORMS", "XLA_", "CUDA_VISIBLE", "CUDA_DEVICE_ORDER", "HIP_VISIBLE", "ROCR_VISIBLE", "TPU_")
NVIDIA_SMI = "#!/bin/sh\ncase $1 in -L) echo '{}';; *compute_mode) echo '{}';; *) echo '{}';; esac\n"
SITE = """import runpy
from tests import fake_accelerators
runpy.run_path({paced!r})
fake_accelerators.install()
"""


def write(path, text):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)


def write_metadata(folder, package, number):
    write(folder / f"{package}-{number}.dist-info/METADATA", f"Name: {package}\nVersion: {number}\n")


def matching_version(kind):
    """Return the version of a plugin that the installed JAX asks for."""
    if kind == "tpu":
        return re.search(r"libtpu==(\d+(\.\d+)*)", " ".join(requires("jax")))[1]
    return version("jaxlib")


def make_host(
    folder, kind, count, plugin=True, memory="81559", driver="580.65.06", chip="0x0063", compute_mode="Default"
):
    """Write the files of a host with ``count`` accelerators of a kind."""
    rows = []
    listing = []
    for n in range(count if kind == "cuda" else int(kind == "mig")):
        rows.append(f"{n}, GPU-{n}abc, NVIDIA H100 80GB HBM3, {memory}, {driver}")
        listing.append(f"GPU {n}: NVIDIA H100 80GB HBM3 (UUID: GPU-{n}abc)")
    for n in range(count):
        if kind == "mig":
            listing.append(f"  MIG 1g.10gb     Device  {n}: (UUID: MIG-{n}abc)")
        elif kind == "rocm":
            write(folder / "sys/class/kfd/kfd/topology/nodes/0/properties", "cpu_cores_count 64\nsimd_count 0\n")
            write(folder / f"sys/class/kfd/kfd/topology/nodes/{n + 1}/properties", "simd_count 1216\n")
        elif kind == "tpu":
            for slot, *values in ((n + 4, chip, "0xff0000"), (0, "0x0042", "0x020000")):  # and Google's network card
                for name, value in zip(("vendor", "device", "class"), ("0x1ae0", *values), strict=True):
                    write(folder / f"sys/bus/pci/devices/0000:00:{slot:02x}.0/{name}", f"{value}\n")
    modes = [f"GPU-{n}abc, {compute_mode}" for n in range(len(rows))]
    write(folder / "nvidia-smi", NVIDIA_SMI.format(*("\n".join(lines) for lines in (listing, modes, rows))))
    (folder / "nvidia-smi").chmod(0o755)
    if plugin and kind in PLUGIN:
        write_metadata(folder, PLUGIN[kind], matching_version(kind))
    write(folder / "sitecustomize.py", SITE.format(paced=str(Path(__file__).parent / "paced" / "sitecustomize.py")))


def environment_of(folder):
    """Return the environment of a new process on that host."""
    kept = {name: value for name, value in os.environ.items() if not name.startswith(CLEARED)}
    paths = {name: f"{folder}{os.pathsep}{os.environ[name]}" for name in ("PATH", "PYTHONPATH")}
    return kept | paths | {HOST: str(folder), "TMPDIR": str(folder)}


def backends_of(folder):
    """Return the log of the processes that made a backend, and empty it."""
    log = folder / "backends.jsonl"
    entries = [json.loads(line) for line in log.read_text().splitlines()]
    log.unlink()
    return entries


def install():
    """Put this process, and its forks, on the host that the environment names."""
    import jax
    from jax._src import config, xla_bridge

    from workbench.training.devices import environment

    folder = Path(os.environ[HOST])
    platforms = {}
    accelerators.SYSFS = folder / "sys"
    accelerators.DEV = folder / "dev"

    starting = threading.RLock()
    real_backends = xla_bridge.backends

    def backends():
        with starting:
            if not xla_bridge.backends_are_initialized():
                log_backend()
            with config.jax_platforms("cpu"):
                return real_backends()

    def log_backend():
        devices = accelerators.installed()
        asked = (jax.config.jax_platforms or "").partition(",")[0]
        platform = asked or (devices[0].platform if devices else "cpu")
        if platform == "tpu":
            hold(folder, os.environ.get("TPU_VISIBLE_CHIPS") or ",".join(chip.id for chip in devices))
        elif platform == "cuda" and "Exclusive_Process" in (folder / "nvidia-smi").read_text():
            hold(folder, os.environ.get("CUDA_VISIBLE_DEVICES") or ",".join(gpu.id for gpu in devices))
        platforms[os.getpid()] = platform
        entry = {name: value for name, value in os.environ.items() if name.startswith(CLEARED)}
        with (folder / "backends.jsonl").open("a") as log:
            print(json.dumps(entry | {"process": psutil.Process().name(), "platform": platform}), file=log)

    def device_kind():
        jax.devices()
        return "cpu" if platforms[os.getpid()] == "cpu" else accelerators.installed()[0].name

    xla_bridge._discover_and_register_pjrt_plugins = lambda: None
    xla_bridge.backends = backends
    environment._device_kind = device_kind


def hold(folder, chips):
    for chip in chips.split(","):
        try:
            fcntl.flock(os.open(folder / f"chip-{chip}", os.O_RDWR | os.O_CREAT), fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise RuntimeError(f"Unable to initialize backend: device {chip} is in use") from None
