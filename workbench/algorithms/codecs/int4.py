"""Differences in 4 bits, with an error of at most 1/14 of the largest one in their block."""

from typing import Any

import numpy as np

from workbench.algorithms.custom_codecs import make_block_codec
from workbench.algorithms.jit import kernel

_LEVEL_MAX = 7
_ZERO_POINT = 8
"""Offset with which the levels -7 to 7 are stored as 1 to 15."""
_MAGNITUDE_MASK = np.uint32(0x7FFFFFFF)
_SCALE_BYTES = 4


@kernel
def _quantize_blocks(blocks, scales, levels):  # type: ignore[no-untyped-def]
    """Write max |v| / 7 of each block v to ``scales``, and round(v / scale) + 8 to ``levels`` (block, element)."""
    bits = blocks.view(np.uint32)
    for i in range(len(blocks)):
        # Magnitudes are compared by their bits, because a maximum of floats is not vectorised.
        largest_bits = np.uint32(0)
        for j in range(blocks.shape[1]):
            magnitude_bits = np.uint32(bits[i, j] & _MAGNITUDE_MASK)
            largest_bits = max(largest_bits, magnitude_bits)
        largest_magnitude = np.uint32(largest_bits).view(np.float32)
        scales[i] = largest_magnitude / np.float32(_LEVEL_MAX)

        divisor = scales[i] if scales[i] > 0 else np.float32(1)
        for j in range(blocks.shape[1]):
            levels[i, j] = np.int32(np.rint(blocks[i, j] / divisor)) + _ZERO_POINT


@kernel
def _pack_nibbles(levels, packed):  # type: ignore[no-untyped-def]
    """Write two 4-bit levels to each byte of ``packed``, the first in its low half."""
    for j in range(len(packed)):
        packed[j] = levels[2 * j] | (levels[2 * j + 1] << 4)


@kernel
def _dequantize_blocks(scales, packed, blocks):  # type: ignore[no-untyped-def]
    """Write (level - 8) * scale to ``blocks`` (block, element), for the two 4-bit levels in each byte of ``packed``."""
    zero_point = np.float32(_ZERO_POINT)
    for i in range(len(blocks)):
        scale = scales[i]
        for j in range(packed.shape[1]):
            pair = packed[i, j]
            first_level = np.int32(pair & 0x0F)
            blocks[i, 2 * j] = (np.float32(first_level) - zero_point) * scale
            second_level = np.int32(pair >> 4)
            blocks[i, 2 * j + 1] = (np.float32(second_level) - zero_point) * scale


def int4(*, block: int = 64, feedback: bool = False) -> Any:
    """Return a codec that sends round(v / scale) in 4 bits, with scale = max |v| / 7 for each block of differences v.

    That is 0.56 bytes a parameter with blocks of 64. Decoupled DiLoCo has int4 as an ablation (arXiv 2604.21428,
    Appendix D.3).

    Parameters
    ----------
    block : int
        Elements in a block.
    feedback : bool
        Whether the rounding error is added to the next differences (error feedback).
    """
    if block < 2 or block % 2:
        raise ValueError(f"block = {block}; allowed: an even number from 2")

    def encode(blocks: np.ndarray, size: int) -> bytes:
        scales = np.empty(len(blocks), np.float32)
        levels = np.empty(blocks.shape, np.uint8)
        _quantize_blocks(np.ascontiguousarray(blocks), scales, levels)

        packed = np.empty(blocks.size // 2, np.uint8)
        _pack_nibbles(levels.reshape(-1), packed)
        return scales.tobytes() + packed.tobytes()

    def decode(data: np.ndarray, num_blocks: int) -> np.ndarray:
        data = data.copy()  # aligned and writable: another kind of array would have the kernel compiled again
        scales_end = _SCALE_BYTES * num_blocks
        packed = data[scales_end:].reshape(num_blocks, block // 2)  # refuses a wrong length, which the kernel would not
        scales = data[:scales_end].view(np.float32)

        blocks = np.empty((num_blocks, block), np.float32)
        _dequantize_blocks(scales, packed, blocks)
        return blocks

    section_bytes = (_SCALE_BYTES, block // 2)
    return make_block_codec(block, section_bytes, encode, decode, feedback=feedback)
