"""Encoding and decoding of a long vector in pieces that fit the cache, with the bytes of doing it at once."""

from collections.abc import Iterator

import numpy as np

from workbench.algorithms.codecs import bf16
from workbench.algorithms.custom_codecs import FINITE, BlockCodec, find_block_codec
from workbench.algorithms.jit import flush_to_zero

PIECE = 1 << 16
"""Elements that are coded at a time; no bit depends on it."""


def payload_bytes(codec: str, size: int) -> int | None:
    """Return the length of the payload of ``size`` finite values; None if the codec cannot work in pieces."""
    if codec == "bf16":
        return size * bf16.DTYPE.itemsize

    block_codec = find_block_codec(codec)
    if block_codec is None:
        return None
    return block_codec.max_bytes(size) + 1  # the last byte is the mark `FINITE`


def round_trip(codec: str, values: np.ndarray, base: np.ndarray, payload: np.ndarray, decoded: np.ndarray) -> bool:
    """Encode base - values without error feedback, and decode it again, both into given arrays.

    Parameters
    ----------
    codec : str
        A codec for which `payload_bytes` gives a length.
    values, base : ndarray, float32 (size,)
        The params, and the version against which they are encoded.
    payload : ndarray, uint8 (`payload_bytes`,)
        Receives the payload.
    decoded : ndarray, float32 (size,)
        Receives the params that the payload decodes to.

    Returns
    -------
    bool
        False if a codec with blocks met a difference that is not finite. The outputs are then incomplete.
    """
    if codec == "bf16":
        rounded_differences = payload.view(bf16.DTYPE)
        bf16.encode_into(values, base, out=rounded_differences)
        bf16.decode_into(rounded_differences, base, out=decoded)
        return True

    block_codec = find_block_codec(codec)
    assert block_codec is not None
    piece_size = block_codec.blocks(PIECE) * block_codec.block  # rounded up to whole blocks
    sections = list(_split_sections(block_codec, payload, base.size))

    with flush_to_zero(), np.errstate(all="ignore"):
        for start in range(0, base.size, piece_size):
            piece = slice(start, start + piece_size)
            differences = base[piece] - values[piece]
            if not np.isfinite(differences).all():
                return False

            piece_data = np.frombuffer(block_codec.encode_without_feedback(differences), np.uint8)
            np.subtract(base[piece], block_codec.decode(piece_data, differences.size), out=decoded[piece])

            # A payload is ordered by section, so the bytes of a piece go to several places.
            first_block = start // block_codec.block
            piece_sections = _split_sections(block_codec, piece_data, differences.size)
            for section, piece_section in zip(sections, piece_sections, strict=True):
                section[first_block : first_block + len(piece_section)] = piece_section

    payload[-1] = FINITE
    return True


def _split_sections(codec: BlockCodec, data: np.ndarray, size: int) -> Iterator[np.ndarray]:
    """Yield a view (block, bytes) of each section of ``size`` encoded values, such as the scales and the levels."""
    num_blocks = codec.blocks(size)
    start = 0
    for bytes_per_block in codec.section_bytes:
        end = start + num_blocks * bytes_per_block
        yield data[start:end].reshape(num_blocks, bytes_per_block)
        start = end
