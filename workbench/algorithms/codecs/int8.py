"""Differences in 8 bits, with an error of at most 1/254 of the largest one in their block."""

from __future__ import annotations

from typing import Any

import numpy as np

from workbench.algorithms.custom_codecs import check_block, make_block_codec


def int8(*, block: int = 64, feedback: bool = True) -> Any:
    """Round each difference to a 127th of the largest in its block: 1.06 bytes a parameter with blocks of 64."""
    check_block(block)

    def encode(rows: np.ndarray, size: int) -> bytes:
        scales = np.abs(rows).max(axis=1) / np.float32(127)
        steps = np.rint(rows / np.where(scales > 0, scales, 1)[:, None])
        return scales.tobytes() + steps.astype(np.int8).tobytes()

    def decode(data: np.ndarray, blocks: int) -> np.ndarray:
        scales = data[: 4 * blocks].view(np.float32)
        steps = data[4 * blocks :].view(np.int8)
        return steps.reshape(blocks, block) * scales[:, None]

    return make_block_codec(block, (4, block), encode, decode, feedback=feedback)
