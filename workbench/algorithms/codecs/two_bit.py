"""Signs of the differences, with two sizes for each block: one for small and one for large differences."""

from typing import Any

import numpy as np

from workbench.algorithms.custom_codecs import check_block, make_block_codec

_SCALE_BYTES = 4


def two_bit(*, block: int = 256, feedback: bool = True) -> Any:
    """Return a codec that sends 2 bits for each difference v: its sign, and whether |v| is above its block's mean.

    It decodes to sign(v) times the mean |v| of the block's large differences, or of its small ones. Both scales are
    means, so the error is never larger than that of `one_bit`, which this scheme of ours extends.

    Parameters
    ----------
    block : int
        Elements in a block.
    feedback : bool
        Whether the rounding error is added to the next differences (error feedback).
    """
    check_block(block)

    def encode(blocks: np.ndarray, size: int) -> bytes:
        starts = block * np.arange(len(blocks))
        unpadded_sizes = np.minimum(block, size - starts).astype(np.float32)
        magnitudes = np.abs(blocks)
        mean_magnitudes = magnitudes.sum(axis=1) / unpadded_sizes
        is_large = magnitudes > mean_magnitudes[:, None]

        num_large = is_large.sum(axis=1, dtype=np.float32)
        num_small = unpadded_sizes - num_large
        large_scales = np.where(is_large, magnitudes, 0).sum(axis=1) / np.maximum(num_large, 1)
        small_scales = np.where(is_large, 0, magnitudes).sum(axis=1) / np.maximum(num_small, 1)

        scales = np.stack([small_scales, large_scales])
        bits = np.packbits([blocks > 0, is_large])
        return scales.tobytes() + bits.tobytes()

    def decode(data: np.ndarray, num_blocks: int) -> np.ndarray:
        scales_end = 2 * _SCALE_BYTES * num_blocks
        scales = data[:scales_end].view(np.float32)
        small_scales, large_scales = scales.reshape(2, num_blocks, 1)
        bits = np.unpackbits(data[scales_end:])
        is_positive, is_large = bits.reshape(2, num_blocks, block)

        magnitudes = np.where(is_large, large_scales, small_scales)
        return np.where(is_positive, magnitudes, -magnitudes)

    section_bytes = (_SCALE_BYTES, _SCALE_BYTES, block // 8, block // 8)
    return make_block_codec(block, section_bytes, encode, decode, feedback=feedback)
