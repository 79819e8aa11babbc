"""Signs of the differences, with two sizes for each block: one for small and one for large differences."""

from __future__ import annotations

from typing import Any

import numpy as np

from workbench.algorithms.custom_codecs import check_block, make_block_codec


def two_bit(*, block: int = 256, feedback: bool = True) -> Any:
    """Send 2 bits for each parameter: its sign, and whether it is larger than the mean size of its block.

    Both sizes are means, so the error is never larger than that of `one_bit`.
    """
    check_block(block)

    def encode(rows: np.ndarray, size: int) -> bytes:
        filled = np.minimum(block, size - block * np.arange(len(rows))).astype(np.float32)
        sizes = np.abs(rows)
        large = sizes > (sizes.sum(axis=1) / filled)[:, None]
        many = large.sum(axis=1, dtype=np.float32)
        high = np.where(large, sizes, 0).sum(axis=1) / np.maximum(many, 1)
        low = np.where(large, 0, sizes).sum(axis=1) / np.maximum(filled - many, 1)
        return np.stack([low, high]).tobytes() + np.packbits([rows > 0, large]).tobytes()

    def decode(data: np.ndarray, blocks: int) -> np.ndarray:
        low, high = data[: 8 * blocks].view(np.float32).reshape(2, blocks, 1)
        above, large = np.unpackbits(data[8 * blocks :]).reshape(2, blocks, block)
        sizes = np.where(large, high, low)
        return np.where(above, sizes, -sizes)

    return make_block_codec(block, (4, 4, block // 8, block // 8), encode, decode, feedback=feedback)
