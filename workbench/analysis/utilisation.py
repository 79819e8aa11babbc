"""Model FLOPs utilisation (MFU): the FLOPs that a step needs, over those that its device can do."""

import re
import time

from workbench.config import ModelConfig
from workbench.utils.call_scope import work_platform

PEAK_BF16 = {
    "A100": 312e12,
    "H100 PCIe": 756e12,
    "H100 NVL": 835e12,
    "H100": 989e12,
    "H200 NVL": 835e12,
    "H200": 989e12,
    "GH200": 989e12,
    "TPU v4": 275e12,
    "TPU v5 lite": 197e12,
    "TPU v5e": 197e12,
    "TPU v5": 459e12,
    "TPU v5p": 459e12,
    "TPU v6 lite": 918e12,
    "TPU v6e": 918e12,
}
"""Dense bf16 peak of the data sheet [FLOP/s], by whole words of JAX's ``device_kind``; the first match counts."""
PRODUCTS = 8


def flops_per_token(model: ModelConfig) -> int:
    """Return the FLOPs of a decoder's forward and backward pass for one token.

    They are 6 for each weight of a matrix, and 12 x layers x heads x head size x context for attention.
    Rematerialisation does not count (Chowdhery et al., "PaLM", arXiv 2204.02311, appendix B).
    """
    query_width = model.heads * model.head_size
    kv_width = model.kv_heads * model.head_size
    layer = model.width * (2 * query_width + 2 * kv_width + 3 * model.mlp)
    return 6 * (model.layers * layer + model.vocab * model.width) + 12 * model.layers * query_width * model.seq_len


def datasheet_peak(device_kind: str, dtype: str) -> float | None:
    """Return a device's peak [FLOP/s], None if it is not in `PEAK_BF16`, or only a part of a card.

    >>> datasheet_peak("NVIDIA H100 80GB HBM3", "bf16"), datasheet_peak("TPU v5 lite", "bf16")
    (989000000000000.0, 197000000000000.0)
    """
    if dtype != "bf16" or "MIG" in device_kind:
        return None
    return next((peak for name, peak in PEAK_BF16.items() if re.search(rf"\b{name}\b", device_kind)), None)


def matmul_rate(dtype: str) -> float:
    """Return the speed of the fastest of some large matrix products on this process's device [FLOP/s]."""
    import jax

    from workbench.models.layers import DTYPES

    side = 1024 if work_platform() == "cpu" else 8192
    matrix = jax.random.normal(jax.random.key(0), (side, side), DTYPES[dtype])
    product = jax.jit(jax.numpy.matmul)
    seconds = []
    for _ in range(1 + PRODUCTS):
        began = time.perf_counter()
        product(matrix, matrix).block_until_ready()
        seconds.append(time.perf_counter() - began)
    return 2 * side**3 / min(seconds)
