"""Signs of the differences, with the mean size of each block; the error's norm is below that of the differences."""

from __future__ import annotations

from typing import Any

import numpy as np

from workbench.algorithms.custom_codecs import check_block, make_block_codec


def one_bit(*, block: int = 256, feedback: bool = True) -> Any:
    """Send 1 bit for each parameter and a size for each block (arXiv 1802.04434).

    This size gives the least possible error with signs: ||v - v'||^2 = ||v||^2 - ||v'||^2.
    """
    check_block(block)

    def encode(rows: np.ndarray, size: int) -> bytes:
        filled = np.minimum(block, size - block * np.arange(len(rows)))
        sizes = np.abs(rows).sum(axis=1) / filled.astype(np.float32)
        return sizes.tobytes() + np.packbits(rows > 0).tobytes()

    def decode(data: np.ndarray, blocks: int) -> np.ndarray:
        sizes = data[: 4 * blocks].view(np.float32)[:, None]
        return np.where(np.unpackbits(data[4 * blocks :]).reshape(blocks, block), sizes, -sizes)

    return make_block_codec(block, (4, block // 8), encode, decode, feedback=feedback)
