"""Digests of arrays, by which a difference can be located: at a learner, on the wire or in the merge."""

from collections.abc import Iterable
from typing import Any

import numpy as np
import xxhash

UNLOCKED_BYTES = 1 << 20
"""Length from which an array is hashed without the GIL."""


def digest(buffer: Any) -> int:
    """Return the xxh3-64 of the bytes of a buffer, or of an array in C order; shape and dtype do not enter it.

    Examples
    --------
    >>> digest(b"")
    3244421341483603138
    """
    if not isinstance(buffer, np.ndarray):
        return xxhash.xxh3_64_intdigest(buffer)

    flat = np.ascontiguousarray(buffer).reshape(-1)
    buffer = flat.view(np.uint8)
    if buffer.nbytes < UNLOCKED_BYTES:
        return xxhash.xxh3_64_intdigest(buffer)

    hasher = xxhash.xxh3_64()
    hasher.update(buffer)  # the only call in which xxhash 3 releases the GIL
    return hasher.intdigest()


def combine(digests: Iterable[int]) -> int:
    """Return the digest of a sequence of 64-bit digests; their order matters."""
    encoded_digests = [value.to_bytes(8, "little") for value in digests]
    return digest(b"".join(encoded_digests))


def digest_of_weights(flats: Iterable[np.ndarray]) -> str:
    """Return the xxh3-64 of a model's flat fragments end to end, in hexadecimal, as ``workbench train`` prints it."""
    hasher = xxhash.xxh3_64()
    for flat in flats:
        hasher.update(flat.data)
    return hasher.hexdigest()
