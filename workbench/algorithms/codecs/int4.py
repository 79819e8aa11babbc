"""Differences in 4 bits, with an error of at most 1/14 of the largest one in their block."""

from __future__ import annotations

from typing import Any

import numpy as np

from workbench.algorithms.custom_codecs import in_blocks


def int4(*, block: int = 64, feedback: bool = False) -> Any:
    """Round each difference to a seventh of the largest in its block: 0.56 bytes a parameter with blocks of 64."""
    if block < 2 or block % 2:
        raise ValueError(f"block = {block}; allowed: an even number from 2")

    def encode(rows: np.ndarray, size: int) -> bytes:
        scales = np.abs(rows).max(axis=1) / np.float32(7)
        steps = np.rint(rows / np.where(scales > 0, scales, 1)[:, None]).astype(np.int8)
        halves = (steps + 8).astype(np.uint8).reshape(-1, 2)
        return scales.tobytes() + (halves[:, 0] | halves[:, 1] << 4).tobytes()

    def decode(data: np.ndarray, blocks: int) -> np.ndarray:
        scales, packed = data[: 4 * blocks].view(np.float32), data[4 * blocks :]
        steps = np.stack([packed & 15, packed >> 4], axis=1).astype(np.float32) - 8
        return steps.reshape(blocks, block) * scales[:, None]

    return in_blocks(block, 4 + block // 2, encode, decode, feedback=feedback)
