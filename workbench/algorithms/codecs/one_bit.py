"""Signs of the differences, with the mean size of each block; the error's norm is below that of the differences."""

from typing import Any

import numpy as np

from workbench.algorithms.custom_codecs import check_block, make_block_codec

_SCALE_BYTES = 4


def one_bit(*, block: int = 256, feedback: bool = True) -> Any:
    """Return a codec that sends v' = sign(v) mean |v| for each block of differences v (signSGD, arXiv 1802.04434).

    This scale gives the least possible error with signs: ||v - v'||^2 = ||v||^2 - ||v'||^2. Zero counts as negative.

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
        scales = np.abs(blocks).sum(axis=1) / unpadded_sizes
        sign_bits = np.packbits(blocks > 0)
        return scales.tobytes() + sign_bits.tobytes()

    def decode(data: np.ndarray, num_blocks: int) -> np.ndarray:
        scales_end = _SCALE_BYTES * num_blocks
        scales = data[:scales_end].view(np.float32)[:, None]
        is_positive = np.unpackbits(data[scales_end:]).reshape(num_blocks, block)
        return np.where(is_positive, scales, -scales)

    section_bytes = (_SCALE_BYTES, block // 8)
    return make_block_codec(block, section_bytes, encode, decode, feedback=feedback)
