"""Seeds and random numbers that depend only on the run's seed and names, not on the order of drawing."""

import math
from hashlib import blake2b
from struct import pack, unpack


def uniform(seed: int, *names: int) -> float:
    """Return a uniform number in (0, 1) that depends only on the seed and on the integers that name the draw."""
    first, _second = uniform_pair(seed, *names)
    return first


def uniform_pair(seed: int, *names: int) -> tuple[float, float]:
    """Return two independent uniform numbers in (0, 1), from a hash of the seed and the integers that name the draw."""
    int64_seed = seed & 0x7FFFFFFFFFFFFFFF
    key = pack(f"<{len(names) + 1}q", int64_seed, *names)
    random_bytes = blake2b(key, digest_size=16).digest()
    first, second = unpack("<QQ", random_bytes)
    return (first + 0.5) / 2.0**64, (second + 0.5) / 2.0**64


def gaussian(seed: int, *names: int) -> float:
    """Return a standard normal number that depends only on the seed and the names, by the Box-Muller transform."""
    first, second = uniform_pair(seed, *names)
    radius = math.sqrt(-2.0 * math.log(first))
    angle = 2.0 * math.pi * second
    return radius * math.cos(angle)


def exponential(mean: float, seed: int, *names: int) -> float:
    """Return a draw from the exponential distribution with this mean, decided by the seed and the names."""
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
    hasher = blake2b(digest_size=8)
    for name in (seed, *names):
        hasher.update(_encode_name(name))
    return int.from_bytes(hasher.digest(), "little")


def _encode_name(name: str | int) -> bytes:
    """Return the bytes to hash for one name of a seed: a tag for its type, its length, and its text."""
    if isinstance(name, str):
        type_tag = b"s"
        text = name.encode()
    elif isinstance(name, int) and not isinstance(name, bool):
        type_tag = b"i"
        text = str(name).encode()
    else:
        raise TypeError(f"{name!r} cannot name a seed; expected text or a whole number, not {type(name).__name__}")
    return type_tag + len(text).to_bytes(8, "little") + text
