"""Encoding and decoding of a long vector in pieces that fit the cache, with the bytes of doing it at once."""

from __future__ import annotations

from collections.abc import Iterator

import numpy as np

from workbench.algorithms.codecs import bf16
from workbench.algorithms.custom_codecs import FINITE, BlockCodec, find_block_codec
from workbench.algorithms.jit import flush_to_zero

PIECE = 1 << 16
"""Elements that are coded at a time; no bit depends on it."""


def payload_bytes(codec: str, size: int) -> int | None:
    """Return the length of the payload of ``size`` finite values; None if the codec needs all of them at once."""
    if codec == "bf16":
        return size * bf16.DTYPE.itemsize
    block_codec = find_block_codec(codec)
    return None if block_codec is None else block_codec.max_bytes(size) + 1


def round_trip(codec: str, values: np.ndarray, base: np.ndarray, payload: np.ndarray, decoded: np.ndarray) -> bool:
    """Write the payload of ``values`` on ``base``, and what it decodes to; return False if the codec cannot.

    ``payload`` is uint8 (`payload_bytes`,), and the others are float32 (size,). A codec with blocks cannot encode
    differences that are not finite.
    """
    if codec == "bf16":
        bf16.encode_into(values, base, payload.view(bf16.DTYPE))
        bf16.decode_into(payload.view(bf16.DTYPE), base, decoded)
        return True
    block_codec = find_block_codec(codec)
    assert block_codec is not None
    piece_size = block_codec.blocks(PIECE) * block_codec.block
    sections = list(_sections(block_codec, payload, base.size))
    with flush_to_zero(), np.errstate(all="ignore"):
        for low in range(0, base.size, piece_size):
            piece = slice(low, low + piece_size)
            differences = base[piece] - values[piece]
            if not np.isfinite(differences).all():
                return False
            data = np.frombuffer(block_codec.encode_without_feedback(differences), np.uint8)
            np.subtract(base[piece], block_codec.decode(data, differences.size), out=decoded[piece])
            first = low // block_codec.block
            for section, rows in zip(sections, _sections(block_codec, data, differences.size), strict=True):
                section[first : first + len(rows)] = rows
    payload[-1] = FINITE
    return True


def _sections(codec: BlockCodec, data: np.ndarray, size: int) -> Iterator[np.ndarray]:
    """Yield views (block, bytes) of the sections in the encoding of ``size`` values."""
    blocks = codec.blocks(size)
    for nbytes in codec.section_bytes:
        yield data[: blocks * nbytes].reshape(blocks, nbytes)
        data = data[blocks * nbytes :]
