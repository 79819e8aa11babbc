"""Seeds and random numbers that depend only on the run's seed and names, not on the order of drawing."""

from __future__ import annotations

import hashlib
import math
from hashlib import blake2b
from struct import pack, unpack


def uniform(seed: int, *names: int) -> float:
    """Return a number in (0, 1): a pure function of the seed and the names."""
    return uniform_pair(seed, *names)[0]


def uniform_pair(seed: int, *names: int) -> tuple[float, float]:
    """Return two independent numbers in (0, 1)."""
    packed = pack(f"<{len(names) + 1}q", seed & 0x7FFFFFFFFFFFFFFF, *names)
    a, b = unpack("<QQ", blake2b(packed, digest_size=16).digest())
    return (a + 0.5) / 2.0**64, (b + 0.5) / 2.0**64


def gaussian(seed: int, *names: int) -> float:
    """Return a standard normal number (Box and Muller)."""
    a, b = uniform_pair(seed, *names)
    return math.sqrt(-2.0 * math.log(a)) * math.cos(2.0 * math.pi * b)


def exponential(mean: float, seed: int, *names: int) -> float:
    return -mean * math.log(uniform(seed, *names))


def sub_seed(seed: int, *names: str | int) -> int:
    """Return a seed (64 bits) for a purpose, equal in every process and version: ``sub_seed(0, "data", learner)``.

    The names are encoded with type and length before hashing. So ``("a", "bc")`` and ``("ab", "c")``, or ``1`` and
    ``"1"``, differ.

    Examples
    --------
    >>> sub_seed(0, "data", 3) == sub_seed(0, "data", 3), sub_seed(0, "data", 3) == sub_seed(0, "data", 4)
    (True, False)
    """
    state = hashlib.blake2b(digest_size=8)
    for part in (seed, *names):
        state.update(_encoded(part))
    return int.from_bytes(state.digest(), "little")


def _encoded(part: str | int) -> bytes:
    if isinstance(part, bool) or not isinstance(part, str | int):
        raise TypeError(f"{part!r} cannot name a seed; expected text or a whole number, not {type(part).__name__}")
    text = part.encode() if isinstance(part, str) else str(part).encode()
    return (b"s" if isinstance(part, str) else b"i") + len(text).to_bytes(8, "little") + text
