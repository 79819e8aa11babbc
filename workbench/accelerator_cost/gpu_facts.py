"""NVIDIA GPUs for which a step can be compiled without a device, and their description for XLA."""

from typing import NamedTuple

KIB = 2**10
MIB = 2**20


class Gpu(NamedTuple):
    """A GPU as CUDA reports it.

    ``kind`` is JAX's ``device_kind``. ``memory`` and ``l2_cache`` are in bytes, ``bandwidth`` in bytes/s. Each of the
    ``multiprocessors`` has ``cuda_cores`` for float32, holds up to ``threads``, and has ``shared_memory`` [bytes].
    """

    kind: str
    compute_capability: float
    memory: float
    bandwidth: float
    l2_cache: int
    clock_ghz: float
    multiprocessors: int
    cuda_cores: int
    threads: int
    shared_memory: int


GPUS = {
    "t4": Gpu("Tesla T4", 7.5, 15.8e9, 0.32e12, 4 * MIB, 1.59, 40, 64, 1024, 64 * KIB),
    "a100": Gpu("NVIDIA A100-SXM4-40GB", 8.0, 42.3e9, 1.555e12, 40 * MIB, 1.41, 108, 64, 2048, 164 * KIB),
    "h100": Gpu("NVIDIA H100 80GB HBM3", 9.0, 84.9e9, 3.35e12, 50 * MIB, 1.98, 132, 128, 2048, 228 * KIB),
}
COMMON_LIMITS = {
    "threads_per_warp": 32,
    "threads_per_block_limit": 1024,
    "registers_per_core_limit": 64 * KIB,
    "registers_per_block_limit": 64 * KIB,
    "shared_memory_per_block": 48 * KIB,
    "block_dim_limit_x": 2**31 - 1,
    "block_dim_limit_y": 2**16 - 1,
    "block_dim_limit_z": 2**16 - 1,
}
"""CUDA's limits that are the same for all of `GPUS`, under XLA's names."""


def target_config(gpu: Gpu, cudnn_version: int) -> str:
    """Return a GPU as XLA's ``GpuTargetConfigProto`` in text format; ``cudnn_version`` is 91002 for 9.10.2."""
    major, minor = divmod(round(10 * gpu.compute_capability), 10)
    # XLA compiles for Hopper as sm_90a. From Ampere on, CUDA reserves 1 KiB of the shared memory for each block.
    extension = "feature_extension: ACCELERATED_FEATURES" if major >= 9 else ""
    reserved = KIB if major >= 8 else 0
    device = COMMON_LIMITS | {
        "cuda_compute_capability": f"{{ major: {major} minor: {minor} {extension} }}",
        "device_memory_size": int(gpu.memory),
        "memory_bandwidth": int(gpu.bandwidth),
        "l2_cache_size": gpu.l2_cache,
        "clock_rate_ghz": gpu.clock_ghz,
        "core_count": gpu.multiprocessors,
        "fpus_per_core": gpu.cuda_cores,
        "threads_per_core_limit": gpu.threads,
        "shared_memory_per_core": gpu.shared_memory,
        "shared_memory_per_block_optin": gpu.shared_memory - reserved,
    }
    fields = " ".join(f"{name}: {value}" for name, value in device.items())
    cudnn = f"major: {cudnn_version // 10_000} minor: {cudnn_version // 100 % 100} patch: {cudnn_version % 100}"
    lines = [
        'platform_name: "CUDA"',
        f'device_description_str: "{gpu.kind}"',
        f"gpu_device_info {{ {fields} }}",
        f"dnn_version_info {{ {cudnn} }}",
    ]
    return "\n".join(lines)
