"""Differences in 4 bits, with an error of at most 1/14 of the largest one in their block."""

from __future__ import annotations

from typing import Any

import numpy as np

from workbench.algorithms.custom_codecs import make_block_codec
from workbench.algorithms.jit import kernel


@kernel
def _quantize(rows, scales, steps):  # type: ignore[no-untyped-def]
    """Write the scale of each row, and its values as multiples of that, plus 8."""
    bits = rows.view(np.uint32)
    for i in range(len(rows)):
        largest = np.uint32(0)  # as bits, because a maximum of floats is not vectorised
        for j in range(rows.shape[1]):
            largest = max(largest, np.uint32(bits[i, j] & np.uint32(0x7FFFFFFF)))
        scales[i] = np.uint32(largest).view(np.float32) / np.float32(7)
        scale = scales[i] if scales[i] > 0 else np.float32(1)
        for j in range(rows.shape[1]):
            steps[i, j] = np.int32(np.rint(rows[i, j] / scale)) + 8


@kernel
def _pack(steps, packed):  # type: ignore[no-untyped-def]
    for j in range(len(packed)):
        packed[j] = steps[2 * j] | steps[2 * j + 1] << 4


@kernel
def _dequantize(scales, packed, rows):  # type: ignore[no-untyped-def]
    for i in range(len(rows)):
        scale = scales[i]
        for j in range(packed.shape[1]):
            pair = packed[i, j]
            rows[i, 2 * j] = (np.float32(np.int32(pair & 15)) - np.float32(8)) * scale
            rows[i, 2 * j + 1] = (np.float32(np.int32(pair >> 4)) - np.float32(8)) * scale


def int4(*, block: int = 64, feedback: bool = False) -> Any:
    """Round each difference to a seventh of the largest in its block: 0.56 bytes a parameter with blocks of 64."""
    if block < 2 or block % 2:
        raise ValueError(f"block = {block}; allowed: an even number from 2")

    def encode(rows: np.ndarray, size: int) -> bytes:
        scales = np.empty(len(rows), np.float32)
        steps = np.empty(rows.shape, np.uint8)
        packed = np.empty(rows.size // 2, np.uint8)
        _quantize(np.ascontiguousarray(rows), scales, steps)
        _pack(steps.reshape(-1), packed)
        return scales.tobytes() + packed.tobytes()

    def decode(data: np.ndarray, blocks: int) -> np.ndarray:
        data = data.copy()  # aligned and writable: another kind of array would have the kernel compiled again
        packed = data[4 * blocks :].reshape(blocks, block // 2)  # refuses another length, which the kernel would not
        rows = np.empty((blocks, block), np.float32)
        _dequantize(data[: 4 * blocks].view(np.float32), packed, rows)
        return rows

    return make_block_codec(block, (4, block // 2), encode, decode, feedback=feedback)
