"""Differences in 8 bits, with an error of at most 1/254 of the largest one in their block."""

from typing import Any

import numpy as np

from workbench.algorithms.custom_codecs import check_block, make_block_codec

_LEVEL_MAX = 127
_SCALE_BYTES = 4


def int8(*, block: int = 64, feedback: bool = True) -> Any:
    """Return a codec that sends round(v / scale) in 8 bits, with scale = max |v| / 127 for each block of differences v.

    This is absmax quantisation, and takes 1.06 bytes a parameter with blocks of 64.

    Parameters
    ----------
    block : int
        Elements in a block.
    feedback : bool
        Whether the rounding error is added to the next differences (error feedback).
    """
    check_block(block)

    def encode(blocks: np.ndarray, size: int) -> bytes:
        scales = np.abs(blocks).max(axis=1) / np.float32(_LEVEL_MAX)
        divisors = np.where(scales > 0, scales, 1)
        levels = np.rint(blocks / divisors[:, None])
        return scales.tobytes() + levels.astype(np.int8).tobytes()

    def decode(data: np.ndarray, num_blocks: int) -> np.ndarray:
        scales_end = _SCALE_BYTES * num_blocks
        scales = data[:scales_end].view(np.float32)
        levels = data[scales_end:].view(np.int8)
        return levels.reshape(num_blocks, block) * scales[:, None]

    section_bytes = (_SCALE_BYTES, block)
    return make_block_codec(block, section_bytes, encode, decode, feedback=feedback)
